//! The transaction coordinator as a task: its start, and the dispatch of its events.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use super::markers::{Markers, PendingMarker};
use super::protocol::{
    InitProducer, TransactionAction, TransactionError, TransactionReply, TransactionRequest,
    TransactionSummary,
};
use super::row::TransactionRow;
use super::transaction::{TABLE_FULL, Transaction};
use crate::broker::command::TaskReply;
use crate::error::Refused;
use crate::fair_share::FairShare;
use crate::health::Occupancy;
use crate::ids::SubscriptionId;
use crate::small_limits::Limit;
use crate::state_machine::InvariantViolation;
use crate::tasks::runtime::{CallId, Holder, TableLayout, Task, TaskContext, TaskEvent};
use crate::time::Time;
use crate::wire;
use crate::zoo::{Bug, planted};

/// The maximum number of transactional ids with one first level, per coordinator. Their rows leave
/// space in the table for a reserve of other ids, and for the participants of open transactions.
pub const TRANSACTIONAL_IDS_MAX: usize = 100_000;

/// The longest timeout that Kafka's protocol can express.
const TIMEOUT_MAX: Duration = Duration::from_millis(i32::MAX as u64);
/// The maximum number of ids in one page of a listing.
const PAGE_IDS_MAX: usize = 2_000;
/// The maximum number of idle ids that are evicted for one request.
const EVICTIONS_MAX: usize = 64;

/// The maximum number of timers that one step handles.
const STEP_TIMERS_MAX: usize = 256;
/// The maximum number of markers that one step sends or postpones.
const STEP_MARKERS_MAX: usize = 1_024;

/// The coordinator of the transactional ids that map to one partition of `_sys.transactions`.
#[derive(Debug, Default)]
pub struct TransactionCoordinator {
    by_id: BTreeMap<SubscriptionId, Transaction>,
    /// The wakeup of each entry of `by_id`.
    timers: BTreeSet<(Time, SubscriptionId)>,
    namespaces: BTreeMap<String, Namespace>,
    markers: Markers,
}

/// The ids with one first level.
#[derive(Debug, Default)]
struct Namespace {
    count: usize,
    /// The idle ids, by their expiry.
    idle: BTreeSet<(Time, SubscriptionId)>,
}

impl Task for TransactionCoordinator {
    fn handle(&mut self, event: TaskEvent<'_>, ctx: &mut TaskContext<'_>) {
        match event {
            TaskEvent::Loaded => self.load(ctx),
            TaskEvent::ViewChanged | TaskEvent::Consumed { .. } | TaskEvent::Abandoned { .. } => {}
            TaskEvent::Called { call, request } => match wire::decode(request) {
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
        // The coordinator keeps each id's state in memory, so the table's limit still applies.
        let holder_of = |id: &[u8]| Some(Holder::namespace(id));
        TableLayout { paged: &[b""], has_own_limits: false, holder_of: Some(holder_of) }
    }

    fn occupancy(&self, _: &TaskContext<'_>) -> Vec<Occupancy> {
        let in_use = self.namespaces.values().map(|one| one.count - one.idle.len()).sum::<usize>();
        vec![Occupancy::new("transactional ids", in_use, TRANSACTIONAL_IDS_MAX)]
    }

    fn wakeup(&self) -> Option<Time> {
        self.timers.first().map(|(at, _)| *at).into_iter().chain(self.markers.wakeup()).min()
    }

    fn check(&self) -> Result<(), InvariantViolation> {
        let (ids, timers) = (self.by_id.len(), self.timers.len());
        if ids != timers || ids > id_pool().capacity() {
            let detail = format!("{ids} transactional ids have {timers} timers");
            return Err(InvariantViolation { invariant: "BoundsHold", detail });
        }
        Ok(())
    }
}

impl TransactionCoordinator {
    fn load(&mut self, ctx: &TaskContext<'_>) {
        for (key, value) in ctx.scan_paged(&[], &[]) {
            let id = std::str::from_utf8(&key).ok().and_then(|id| id.parse().ok());
            if let Some((id, row)) = id.zip(TransactionRow::decode(&value)) {
                self.resume(id, row, ctx);
            }
        }
    }

    fn on_call(&mut self, call: CallId, request: TransactionRequest, ctx: &mut TaskContext<'_>) {
        let TransactionRequest { id, action } = request;
        if let Some(summaries) = self.query(&id, &action) {
            return ctx.reply(call, TaskReply(wire::encode(&summaries).into()));
        }
        if matches!(action, TransactionAction::Add(..)) && self.by_id.contains_key(&id) {
            self.make_room(&id, 0, ctx);
        }
        let result = if let TransactionAction::Init(init) = &action
            && (init.timeout.is_zero() || init.timeout > TIMEOUT_MAX)
        {
            Ok(TransactionReply::Refused(TransactionError::InvalidTimeout))
        } else if let Some(mut transaction) = self.take(&id) {
            transaction.on_call(call, action, &mut self.markers, ctx);
            return self.insert(transaction);
        } else if let TransactionAction::Init(init) = &action {
            self.create(id, init, ctx)
        } else {
            Ok(TransactionReply::Refused(TransactionError::UnknownProducer))
        };
        match result {
            Ok(reply) => ctx.reply(call, reply.encode()),
            Err(error) => ctx.refuse(call, error),
        }
    }

    /// Registers a new transactional id.
    fn create(
        &mut self,
        id: SubscriptionId,
        init: &InitProducer,
        ctx: &mut TaskContext<'_>,
    ) -> Result<TransactionReply, Refused> {
        ctx.check_writable()?;
        if !self.make_room(&id, 1, ctx) {
            return Err(TABLE_FULL);
        }
        let row = TransactionRow::new(init, ctx.now.wall);
        ctx.put(id.as_str().as_bytes(), row.encode()).map_err(|_| TABLE_FULL)?;
        let reply = TransactionReply::Producer(row.producer);
        self.resume(id, row, ctx);
        Ok(reply)
    }

    fn query(
        &self,
        id: &SubscriptionId,
        action: &TransactionAction,
    ) -> Option<Vec<TransactionSummary>> {
        if let TransactionAction::List(after) = action {
            let start = after.clone().map_or(Bound::Unbounded, Bound::Excluded);
            let page = self.by_id.range((start, Bound::Unbounded)).take(PAGE_IDS_MAX);
            return Some(page.map(|(_, one)| one.summary(false)).collect());
        }
        let found = || Vec::from_iter(self.by_id.get(id).map(|one| one.summary(true)));
        (*action == TransactionAction::Describe).then(found)
    }

    /// Evicts idle ids until the namespace of `id` may write, and add `new` ids. Returns whether it
    /// may (rule Y9).
    fn make_room(&mut self, id: &SubscriptionId, new: usize, ctx: &mut TaskContext<'_>) -> bool {
        for _ in 0..EVICTIONS_MAX {
            let held = || self.namespaces.get(namespace(id)).map_or(0, |own| own.count);
            if ctx.has_room_for(id.as_str(), 1)
                && (new == 0 || id_pool().admits(self.by_id.len(), new, held))
            {
                return true;
            }
            // The largest namespace pays, so that one team's churn spares the ids of the others.
            let candidates = self.namespaces.values().filter(|one| one.count >= held());
            let oldest = candidates.filter_map(|one| {
                let (expiry, idle) = one.idle.iter().find(|(_, idle)| idle != id)?;
                Some((Reverse(one.count), expiry, idle))
            });
            let Some(evicted) = oldest.min().map(|(.., id)| id.clone()) else { break };
            if ctx.check_writable().is_err() || ctx.delete(evicted.as_str().as_bytes()).is_err() {
                break;
            }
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
        let due = self
            .timers
            .iter()
            .take_while(|(at, _)| *at <= now)
            .take(Limit::TransactionTimers.get(STEP_TIMERS_MAX));
        for id in due.map(|(_, id)| id.clone()).collect::<Vec<_>>() {
            if let Some(transaction) = self.take(&id)
                && let Some(transaction) = transaction.on_timer(&mut self.markers, ctx)
            {
                self.insert(transaction);
            }
        }
    }

    fn send_markers(&mut self, ctx: &mut TaskContext<'_>) {
        for _ in 0..Limit::TransactionMarkers.get(STEP_MARKERS_MAX) {
            let Some(pending) = self.markers.pop_due(ctx.now.since_start) else { return };
            if !self.by_id.get(&pending.id).is_some_and(|found| found.awaits(&pending)) {
                continue;
            }
            match pending.has_receiver(ctx.view) {
                true => self.markers.send(pending, ctx),
                false => self.on_confirmed(&pending, ctx),
            }
        }
    }

    fn resume(&mut self, id: SubscriptionId, row: TransactionRow, ctx: &TaskContext<'_>) {
        let transaction = Transaction::resume(id, row, &mut self.markers, ctx);
        self.insert(transaction);
    }

    /// Removes an entry with its timer, for a change that may move the timer.
    fn take(&mut self, id: &SubscriptionId) -> Option<Transaction> {
        let (id, transaction) = self.by_id.remove_entry(id)?;
        let timer = (transaction.wakeup(), id);
        self.timers.remove(&timer);
        let own = self.namespaces.get_mut(namespace(&timer.1)).expect("every id is counted");
        own.idle.remove(&timer);
        own.count -= 1;
        if own.count == 0 {
            self.namespaces.remove(namespace(&timer.1));
        }
        Some(transaction)
    }

    fn insert(&mut self, transaction: Transaction) {
        let timer = (transaction.wakeup(), transaction.id.clone());
        let own = self.namespaces.entry(namespace(&transaction.id).to_owned()).or_default();
        own.count += 1;
        let is_idle = transaction.is_idle() || planted(Bug::BusyIdEvicted);
        own.idle.extend(is_idle.then(|| timer.clone()));
        self.timers.insert(timer);
        self.by_id.insert(transaction.id.clone(), transaction);
    }
}

fn id_pool() -> FairShare {
    FairShare::above(Limit::TransactionalIds.get(TRANSACTIONAL_IDS_MAX))
}

/// Returns the first of an id's levels, if it has several. The coordinator knows no principals, but
/// grants separate teams by that level.
fn namespace(id: &SubscriptionId) -> &str {
    id.as_str().split_once('.').map_or("", |(first, _)| first)
}
