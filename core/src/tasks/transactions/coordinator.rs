//! The transaction coordinator as a task: its start, and the dispatch of its events.
//!
//! Only active ids are in memory. An event takes its id out of `by_id`, or reads it from the table,
//! lets the [`Transaction`] handle the event, and puts it back unless it is idle. This keeps each
//! entry's timer current. Every step ends by sending the markers that are due.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::ids::{self, StoredIds};
use super::markers::{Markers, PendingMarker};
use super::protocol::{
    InitProducer, TransactionAction, TransactionError, TransactionReply, TransactionRequest,
    TransactionSummary,
};
use super::row::TransactionRow;
use super::transaction::{TABLE_FULL, Transaction};
use crate::error::Refused;
use crate::fair_share::FairShare;
use crate::health::Occupancy;
use crate::ids::SubscriptionId;
use crate::small_limits::Limit;
use crate::state_machine::InvariantViolation;
use crate::tasks::runtime::{CallId, Holder, TableLayout, Task, TaskContext, TaskEvent};
use crate::time::Time;
use crate::wire;

/// The maximum number of transactional ids with one first level, per coordinator. Their rows leave
/// space in the table for a reserve of other ids, and for the participants of open transactions.
pub const TRANSACTIONAL_IDS_MAX: Limit<usize> = Limit::new(100_000, "transactional-ids", &[8]);

/// The longest timeout that Kafka's protocol can express.
const TIMEOUT_MAX: Duration = Duration::from_millis(i32::MAX as u64);
/// The maximum number of ids in one page of a listing.
const PAGE_IDS_MAX: Limit<usize> = Limit::new(2_000, "transaction-page", &[1, 3]);
/// The maximum number of idle ids that are evicted for one request.
// For the small values: only the second turn finds the room that the first has made.
const EVICTIONS_MAX: Limit<usize> = Limit::new(64, "id-evictions", &[2, 4]);

/// The maximum number of timers that one step handles.
const STEP_TIMERS_MAX: Limit<usize> = Limit::new(256, "transaction-timers", &[1]);
/// The maximum number of markers that one step sends or postpones.
const STEP_MARKERS_MAX: Limit<usize> = Limit::new(1_024, "transaction-markers", &[1, 2]);

/// The coordinator of the transactional ids that map to one partition of `_sys.transactions`.
#[derive(Debug, Default)]
pub struct TransactionCoordinator {
    /// The ids with a transaction in progress or a waiting call.
    by_id: BTreeMap<SubscriptionId, Transaction>,
    /// The wakeup of each entry of `by_id`.
    timers: BTreeSet<(Time, SubscriptionId)>,
    stored: StoredIds,
    markers: Markers,
}

impl Task for TransactionCoordinator {
    fn handle(&mut self, event: TaskEvent<'_>, ctx: &mut TaskContext<'_>) {
        match event {
            TaskEvent::Loaded => self.load(ctx),
            TaskEvent::ViewChanged | TaskEvent::Consumed { .. } | TaskEvent::Abandoned { .. } => {}
            TaskEvent::Called { call, request } => match wire::decode_any(request) {
                Ok(request) => self.on_call(call, request, ctx),
                // Only nodes build these requests, so a malformed one comes from a newer version.
                Err(_) => ctx.refuse(call, Refused::NotReady),
            },
            TaskEvent::Responded { id, response } => {
                if let Some(marker) = self.markers.on_response(id, &response, ctx.now.since_start) {
                    self.on_confirmed(&marker, ctx);
                }
            }
            TaskEvent::Woke => self.on_timer(ctx),
        }
        self.send_markers(ctx);
    }

    fn layout(&self) -> TableLayout {
        // Any id may have a transaction in progress, which is in memory, so the limit applies.
        let holder_of = |id: &[u8]| Some(Holder::namespace(id));
        TableLayout { paged: &[b""], has_own_limits: false, holder_of: Some(holder_of) }
    }

    fn occupancy(&self, _: &TaskContext<'_>) -> Vec<Occupancy> {
        vec![Occupancy::new("transactional ids", self.by_id.len(), TRANSACTIONAL_IDS_MAX.normal())]
    }

    fn wakeup(&self) -> Option<Time> {
        let timer = self.timers.first().map(|(at, _)| *at);
        [timer, self.markers.wakeup(), self.stored.wakeup()].into_iter().flatten().min()
    }

    fn check(&self) -> Result<(), InvariantViolation> {
        let ids = self.by_id.len();
        let timers = self.timers.len();
        if ids != timers || !(ids..=id_pool().capacity()).contains(&self.stored.count) {
            let detail =
                format!("{ids} of {} transactional ids have {timers} timers", self.stored.count);
            return Err(InvariantViolation { invariant: "BoundsHold", detail });
        }
        Ok(())
    }
}

impl TransactionCoordinator {
    fn load(&mut self, ctx: &TaskContext<'_>) {
        for (id, row) in ids::scan(None, ctx) {
            self.stored.add(&id);
            let transaction = Transaction::resume(id, row, &mut self.markers, ctx);
            self.insert(transaction);
        }
    }

    fn on_call(&mut self, call: CallId, request: TransactionRequest, ctx: &mut TaskContext<'_>) {
        let TransactionRequest { id, action } = request;
        if let Some(summaries) = query(&id, &action, ctx) {
            return ctx.reply(call, &summaries);
        }

        // New participants grow the row. If eviction frees too little, `Transaction::add` refuses.
        if matches!(action, TransactionAction::Add(..))
            && ctx.read(id.as_str().as_bytes()).is_some()
        {
            self.make_room(&id, 0, ctx);
        }

        let result = if let TransactionAction::Init(init) = &action
            && (init.timeout.is_zero() || init.timeout > TIMEOUT_MAX)
        {
            Ok(TransactionReply::Refused(TransactionError::InvalidTimeout))
        } else if let Some(mut transaction) = self.take_or_read(&id, ctx) {
            transaction.on_call(call, action, &mut self.markers, ctx);
            return self.insert(transaction);
        } else if let TransactionAction::Init(init) = &action {
            self.create(&id, init, ctx)
        } else {
            Ok(TransactionReply::Refused(TransactionError::UnknownProducer))
        };
        match result {
            Ok(reply) => ctx.reply(call, &reply),
            Err(error) => ctx.refuse(call, error),
        }
    }

    /// Registers a new transactional id.
    fn create(
        &mut self,
        id: &SubscriptionId,
        init: &InitProducer,
        ctx: &mut TaskContext<'_>,
    ) -> Result<TransactionReply, Refused> {
        ctx.check_writable()?;
        if !self.make_room(id, 1, ctx) {
            return Err(TABLE_FULL);
        }
        let row = TransactionRow::new(init, ctx.now.wall);
        ctx.put(id.as_str().as_bytes(), row.encode(ctx.view.level)).map_err(|_| TABLE_FULL)?;
        self.stored.add(id);
        Ok(TransactionReply::Producer(row.producer))
    }

    /// Evicts idle ids until the namespace of `id` may write, and add `new` ids. Returns whether it
    /// may (rule Y9).
    fn make_room(&mut self, id: &SubscriptionId, new: usize, ctx: &mut TaskContext<'_>) -> bool {
        for _ in 0..EVICTIONS_MAX.get() {
            let held = || self.stored.namespace_size(id);
            if ctx.has_room_for(id.as_str(), 1)
                && (new == 0 || id_pool().admits(self.stored.count, new, held))
            {
                return true;
            }
            let Some(evicted) = self.stored.evict(id, ctx) else { break };
            self.take(&evicted);
        }
        false
    }

    fn on_confirmed(&mut self, pending: &PendingMarker, ctx: &mut TaskContext<'_>) {
        if let Some(mut transaction) = self.take(&pending.id) {
            transaction.on_confirmed(pending, &mut self.markers, ctx);
            self.insert(transaction);
        }
    }

    fn on_timer(&mut self, ctx: &mut TaskContext<'_>) {
        let now = ctx.now.since_start;
        let due = self.timers.iter().take_while(|(at, _)| *at <= now).take(STEP_TIMERS_MAX.get());
        for id in due.map(|(_, id)| id.clone()).collect::<Vec<_>>() {
            if let Some(mut transaction) = self.take(&id) {
                transaction.on_timer(&mut self.markers, ctx);
                self.insert(transaction);
            }
        }
        self.stored.sweep(ctx);
    }

    fn send_markers(&mut self, ctx: &mut TaskContext<'_>) {
        for _ in 0..STEP_MARKERS_MAX.get() {
            let Some(pending) = self.markers.pop_due(ctx.now.since_start) else { return };
            // The transaction may have moved on while the marker was queued.
            if !self.by_id.get(&pending.id).is_some_and(|found| found.awaits(&pending)) {
                continue;
            }
            if pending.has_receiver(ctx.view) {
                self.markers.send(pending, ctx);
            } else {
                // A deleted participant never answers, and must not block the transaction.
                self.on_confirmed(&pending, ctx);
            }
        }
    }

    fn take_or_read(&mut self, id: &SubscriptionId, ctx: &TaskContext<'_>) -> Option<Transaction> {
        if let Some(transaction) = self.take(id) {
            return Some(transaction);
        }
        let row = ids::read(id, ctx)?;
        Some(Transaction::resume(id.clone(), row, &mut self.markers, ctx))
    }

    /// Removes an entry with its timer, for a change that may move the timer.
    fn take(&mut self, id: &SubscriptionId) -> Option<Transaction> {
        let (id, transaction) = self.by_id.remove_entry(id)?;
        self.timers.remove(&(transaction.wakeup(), id));
        Some(transaction)
    }

    /// Keeps an id in memory, unless its row is all of its state.
    fn insert(&mut self, transaction: Transaction) {
        if !transaction.is_idle() {
            self.timers.insert((transaction.wakeup(), transaction.id.clone()));
            self.by_id.insert(transaction.id.clone(), transaction);
        }
    }
}

/// Answers `List` and `Describe` from the table. Returns `None` for any other action.
fn query(
    id: &SubscriptionId,
    action: &TransactionAction,
    ctx: &TaskContext<'_>,
) -> Option<Vec<TransactionSummary>> {
    if let TransactionAction::List(after) = action {
        let page = ids::scan(after.as_ref(), ctx).take(PAGE_IDS_MAX.get());
        return Some(page.map(|(id, row)| row.summary(&id, false)).collect());
    }
    if *action != TransactionAction::Describe {
        return None;
    }
    Some(Vec::from_iter(ids::read(id, ctx).map(|row| row.summary(id, true))))
}

fn id_pool() -> FairShare {
    FairShare::above(TRANSACTIONAL_IDS_MAX.get())
}
