//! One transactional id at its coordinator: its requests, its timers, and the calls that wait for
//! its markers (rules Y1, Y2, Y4).
//!
//! A request checks its producer, stores the next row, and waits until the participants have
//! confirmed that row's marker. Producers repeat requests, so each handler writes only if the row
//! does not already show its effect.
//!
//! While a transaction is ending, no request changes the row: it is the only record of the
//! participants that need the outcome. Requests for the next transaction wait, and run afterwards.
//!
//! # Y8. From `EndTxn` 5, each transaction has its own epoch
//!
//! The write that decides the outcome raises the epoch. A repeat of the request gets the same reply
//! until the next transaction begins. Such producers add no participants: their node does so before
//! it passes on a batch or an offset.
//!
//! *Without it:* a delayed commit request commits half of the next transaction.

use std::collections::BTreeSet;
use std::time::Duration;

use super::markers::{Markers, PendingMarker};
use super::protocol::{
    InitProducer, Outcome, PARTICIPANTS_MAX, Participant, TransactionAction, TransactionError,
    TransactionReply,
};
use super::row::{TransactionRow, TransactionState};
use crate::broker::event::Freshness;
use crate::error::Refused;
use crate::ids::{KafkaProducer, SubscriptionId};
use crate::marks::rare_branch;
use crate::tasks::runtime::{CallId, LimitExceeded, ROW_BYTES_MAX, TaskContext};
use crate::time::Time;
use crate::wire;
use crate::zoo::is_planted;

/// The longest time for which a call waits for markers. It is well below the life of a forwarded
/// call.
const CALL_WAIT: Duration = Duration::from_secs(3);
/// The maximum number of waiting calls per transactional id. Further calls do not wait.
const WAITING_CALLS_MAX: usize = 16;
/// The maximum encoded size of the participants. The row's other fields grow when it ends.
const PARTICIPANTS_BYTES_MAX: usize = ROW_BYTES_MAX - (1 << 10);
/// The time after which a write that exceeded a limit is tried again.
const WRITE_BACKOFF: Duration = Duration::from_millis(10);

/// The error for a call whose write does not fit in the table.
pub(super) const TABLE_FULL: Refused =
    Refused::Overloaded("the transaction coordinator has too many transactions; retry later");

const BUSY: TransactionReply = TransactionReply::Refused(TransactionError::Busy);

/// A transactional id and its latest transaction.
#[derive(Debug)]
pub(super) struct Transaction {
    pub(super) id: SubscriptionId,
    row: TransactionRow,
    /// The time of the timeout, or of the next attempt at a failed write.
    deadline: Time,
    /// The participants that have not confirmed the row's marker to this coordinator.
    unconfirmed: BTreeSet<Participant>,
    /// The calls that wait for `unconfirmed` to become empty, oldest first.
    waiting: Vec<WaitingCall>,
}

#[derive(Debug)]
struct WaitingCall {
    call: CallId,
    deadline: Time,
    wait: Wait,
}

/// The event that a call waits for.
#[derive(Debug)]
enum Wait {
    /// The end of an earlier transaction, after which the action is executed.
    Predecessor(TransactionAction),
    /// The start of the transaction with this number in these participants.
    Begin(u64, BTreeSet<Participant>),
    /// The delivery of the outcome that the call asked for, after which it gets this reply.
    End(TransactionReply),
}

/// The result of executing an action.
enum Progress {
    Replied(TransactionReply),
    Waiting(Wait),
}

impl From<TransactionError> for Progress {
    fn from(error: TransactionError) -> Self {
        Self::Replied(TransactionReply::Refused(error))
    }
}

impl Transaction {
    /// Continues from a stored row. Confirmations are not stored, so all markers are sent again.
    pub(super) fn resume(
        id: SubscriptionId,
        mut row: TransactionRow,
        markers: &mut Markers,
        ctx: &TaskContext<'_>,
    ) -> Self {
        if matches!(row.state, TransactionState::Ending(_)) {
            rare_branch("ending-transaction-loaded", None);
        }
        if row.state == TransactionState::Ending(Outcome::Commit)
            && is_planted("decision-forgotten")
        {
            row.state = TransactionState::Ending(Outcome::Abort);
        }
        let mut transaction =
            Self { id, row, deadline: Time(0), unconfirmed: BTreeSet::new(), waiting: Vec::new() };
        transaction.enter_state(markers, ctx);
        transaction
    }

    pub(super) fn wakeup(&self) -> Time {
        self.waiting.iter().map(|waiting| waiting.deadline).fold(self.deadline, Time::min)
    }

    /// Whether the id has no transaction in progress, and no waiting call.
    pub(super) fn is_idle(&self) -> bool {
        self.row.marker().is_none() && self.waiting.is_empty()
    }

    /// Executes the action of a call, and answers or holds the call.
    pub(super) fn on_call(
        &mut self,
        call: CallId,
        action: TransactionAction,
        markers: &mut Markers,
        ctx: &mut TaskContext<'_>,
    ) {
        match self.execute(action, markers, ctx) {
            Ok(progress) => self.proceed(call, ctx.now.since_start + CALL_WAIT, progress, ctx),
            Err(error) => ctx.refuse(call, error),
        }
    }

    /// Whether the participant has yet to confirm this marker, and no later one has replaced it.
    pub(super) fn awaits(&self, pending: &PendingMarker) -> bool {
        (self.row.marker() == Some(pending.marker) || is_planted("stale-marker-confirms-next"))
            && self.unconfirmed.contains(&pending.participant)
    }

    /// Records that a participant has its marker, or no longer exists.
    pub(super) fn on_confirmed(
        &mut self,
        pending: &PendingMarker,
        markers: &mut Markers,
        ctx: &mut TaskContext<'_>,
    ) {
        if self.awaits(pending) {
            self.unconfirmed.remove(&pending.participant);
            self.complete_if_confirmed(markers, ctx);
        }
    }

    /// Handles the deadlines that have passed.
    pub(super) fn on_timer(&mut self, markers: &mut Markers, ctx: &mut TaskContext<'_>) {
        let now = ctx.now.since_start;
        let overdue: Vec<_> =
            self.waiting.extract_if(.., |waiting| waiting.deadline <= now).collect();
        for WaitingCall { call, wait, .. } in overdue {
            let reply = self.final_reply(&wait, ctx);
            ctx.reply(call, &reply);
        }

        if self.deadline > now {
            return;
        }
        // A successful write replaces this deadline.
        self.deadline = now + WRITE_BACKOFF;
        match self.row.state {
            TransactionState::Open => {
                // The timeout also raises the epoch. Otherwise the producer could go on, and commit
                // the rest of its writes as a new transaction.
                self.store(self.row.fenced(ctx.now.wall), markers, ctx).ok();
            }
            TransactionState::Ending(_) if self.unconfirmed.is_empty() => {
                self.complete_if_confirmed(markers, ctx);
            }
            TransactionState::Ending(_) | TransactionState::Empty | TransactionState::Ended(_) => {
                self.deadline = Time(u64::MAX);
            }
        }
    }

    /// Executes an action. An error means that nothing was written.
    fn execute(
        &mut self,
        action: TransactionAction,
        markers: &mut Markers,
        ctx: &mut TaskContext<'_>,
    ) -> Result<Progress, Refused> {
        match action {
            TransactionAction::Init(init) => self.init(init, markers, ctx),
            TransactionAction::Add(producer, added) => self.add(producer, added, markers, ctx),
            TransactionAction::End(producer, outcome) => self.end(producer, outcome, markers, ctx),
            TransactionAction::EndEpoch(producer, outcome, fresh_id) => {
                self.end_epoch(producer, outcome, fresh_id, markers, ctx)
            }
            TransactionAction::Describe | TransactionAction::List(_) => {
                unreachable!("the coordinator answers queries")
            }
        }
    }

    fn init(
        &mut self,
        init: InitProducer,
        markers: &mut Markers,
        ctx: &mut TaskContext<'_>,
    ) -> Result<Progress, Refused> {
        // A repeated request must not raise the epoch again, which would fence its own sender.
        let is_raised = self.row.is_raised_for(&init);
        if !is_raised && init.current.is_some_and(|current| current != self.row.producer) {
            return Ok(TransactionError::Fenced.into());
        }
        if !self.is_ending() && (!is_raised || self.row.is_exhausted()) {
            self.store_for_call(self.row.raised(&init, ctx.now.wall), markers, ctx)?;
        }

        // Raising the epoch may just have aborted an open transaction.
        if self.is_ending() {
            return Ok(Progress::Waiting(Wait::Predecessor(TransactionAction::Init(init))));
        }
        Ok(Progress::Replied(TransactionReply::Producer(self.row.producer)))
    }

    fn add(
        &mut self,
        producer: KafkaProducer,
        added: BTreeSet<Participant>,
        markers: &mut Markers,
        ctx: &mut TaskContext<'_>,
    ) -> Result<Progress, Refused> {
        if let Err(error) = self.row.check_producer(producer) {
            return Ok(error.into());
        }
        if self.is_ending() {
            let action = TransactionAction::Add(producer, added);
            return Ok(Progress::Waiting(Wait::Predecessor(action)));
        }

        let new = added.difference(&self.row.participants).count();
        if self.row.participants.len() + new > PARTICIPANTS_MAX {
            return Ok(TransactionError::TooManyParticipants.into());
        }
        if new > 0 || self.row.state != TransactionState::Open {
            let row = self.row.extended(&added, ctx.now.wall);
            if wire::length(&row.participants) > PARTICIPANTS_BYTES_MAX {
                return Ok(TransactionError::TooManyParticipants.into());
            }
            if !ctx.has_room_for(self.id.as_str(), 1) {
                return Err(TABLE_FULL);
            }
            self.store_for_call(row, markers, ctx)?;
        }

        // A participant accepts the producer's writes only after its `Begin` (rule Y2).
        let is_confirmed = added.is_disjoint(&self.unconfirmed);
        let wait = Wait::Begin(self.row.number, added);
        if !is_confirmed {
            return Ok(Progress::Waiting(wait));
        }
        Ok(Progress::Replied(self.final_reply(&wait, ctx)))
    }

    fn end(
        &mut self,
        producer: KafkaProducer,
        outcome: Outcome,
        markers: &mut Markers,
        ctx: &mut TaskContext<'_>,
    ) -> Result<Progress, Refused> {
        if let Err(error) = self.row.check_producer(producer) {
            return Ok(error.into());
        }
        if self.row.state == TransactionState::Open {
            self.store_for_call(self.row.decided(outcome, ctx.now.wall), markers, ctx)?;
        }

        // The reply depends only on the row, so a repeated request gets the same one.
        Ok(if self.row.state == TransactionState::Ending(outcome) {
            Progress::Waiting(Wait::End(TransactionReply::Done))
        } else if self.row.state == TransactionState::Ended(outcome) {
            Progress::Replied(TransactionReply::Done)
        } else {
            TransactionError::InvalidState.into()
        })
    }

    fn end_epoch(
        &mut self,
        mut producer: KafkaProducer,
        outcome: Outcome,
        fresh_id: u64,
        markers: &mut Markers,
        ctx: &mut TaskContext<'_>,
    ) -> Result<Progress, Refused> {
        let again = Wait::Predecessor(TransactionAction::EndEpoch(producer, outcome, fresh_id));

        // A repeated request names the epoch that it has ended, and must not count as fenced.
        if !self.row.has_ended_epoch(producer) {
            if self.row.state == TransactionState::Open && is_planted("late-end-applied") {
                producer = self.row.producer;
            }
            if let Err(error) = self.row.check_producer(producer) {
                return Ok(error.into());
            }
            if self.is_ending() {
                return Ok(Progress::Waiting(again));
            }
            // A producer cannot know if its failed writes began a transaction, so it may abort.
            if self.row.state != TransactionState::Open && outcome == Outcome::Commit {
                return Ok(TransactionError::InvalidState.into());
            }
            self.store_for_call(self.row.decided_with_epoch(outcome, ctx.now.wall), markers, ctx)?;
        }

        // A timeout may have aborted the transaction that the producer wants to commit.
        if self.row.outcome() != Some(outcome) {
            return Ok(TransactionError::InvalidState.into());
        }
        if self.row.is_exhausted() {
            // The markers name the old producer id.
            if self.is_ending() {
                return Ok(Progress::Waiting(again));
            }
            self.store_for_call(self.row.renewed(fresh_id), markers, ctx)?;
        }

        let reply = TransactionReply::Producer(self.row.producer);
        Ok(if self.is_ending() {
            Progress::Waiting(Wait::End(reply))
        } else {
            Progress::Replied(reply)
        })
    }

    /// Answers a call, or holds it until `deadline`.
    fn proceed(
        &mut self,
        call: CallId,
        deadline: Time,
        progress: Progress,
        ctx: &mut TaskContext<'_>,
    ) {
        let reply = match progress {
            Progress::Replied(reply) => reply,
            Progress::Waiting(Wait::End(reply)) if is_planted("end-confirmed-early") => {
                return ctx.reply_from(&[], call, &reply, Freshness::Recent);
            }
            Progress::Waiting(wait) if self.waiting.len() < WAITING_CALLS_MAX => {
                return self.waiting.push(WaitingCall { call, deadline, wait });
            }
            Progress::Waiting(wait) => self.final_reply(&wait, ctx),
        };
        ctx.reply(call, &reply);
    }

    /// Returns the reply to a call that waits no longer.
    fn final_reply(&self, wait: &Wait, ctx: &TaskContext<'_>) -> TransactionReply {
        let is_done = match wait {
            Wait::Predecessor(_) => false,
            Wait::Begin(number, added) => {
                self.row.state == TransactionState::Open
                    && self.row.number == *number
                    && added.is_disjoint(&self.unconfirmed)
                    && !added.iter().any(|participant| participant.is_deleted(ctx.view))
            }
            // The outcome is final, even if some markers are still on their way.
            Wait::End(reply) => return *reply,
        };
        if is_done { TransactionReply::Done } else { BUSY }
    }

    /// Once no marker is outstanding, ends a decided transaction and continues the waiting calls.
    fn complete_if_confirmed(&mut self, markers: &mut Markers, ctx: &mut TaskContext<'_>) {
        if !self.unconfirmed.is_empty() {
            return;
        }
        if let TransactionState::Ending(outcome) = self.row.state
            && self.store(self.row.ended(outcome, ctx.now.wall), markers, ctx).is_err()
        {
            self.deadline = ctx.now.since_start + WRITE_BACKOFF;
            return;
        }

        for WaitingCall { call, deadline, wait } in std::mem::take(&mut self.waiting) {
            let progress = match wait {
                Wait::Predecessor(action) => {
                    self.execute(action, markers, ctx).unwrap_or(Progress::Replied(BUSY))
                }
                // Executed again, these calls could act on the next transaction.
                Wait::Begin(..) | Wait::End(_) => Progress::Replied(self.final_reply(&wait, ctx)),
            };
            self.proceed(call, deadline, progress, ctx);
        }
    }

    fn store_for_call(
        &mut self,
        row: TransactionRow,
        markers: &mut Markers,
        ctx: &mut TaskContext<'_>,
    ) -> Result<(), Refused> {
        ctx.check_writable()?;
        self.store(row, markers, ctx).map_err(|_| TABLE_FULL)
    }

    /// Replaces the row, and queues the markers that it calls for. The runtime sends them only
    /// after the row is committed (rule Y1).
    fn store(
        &mut self,
        row: TransactionRow,
        markers: &mut Markers,
        ctx: &mut TaskContext<'_>,
    ) -> Result<(), LimitExceeded> {
        self.assert_transition(&row);
        ctx.put(self.id.as_str().as_bytes(), row.encode(ctx.view.level))?;
        let old = std::mem::replace(&mut self.row, row);
        if old.state == TransactionState::Open && self.row.state == TransactionState::Open {
            // New participants neither restart the timeout nor void earlier confirmations.
            self.queue_markers(&old.participants, markers, ctx.now.since_start);
        } else {
            self.enter_state(markers, ctx);
        }
        Ok(())
    }

    /// Panics if a new row could leave the participants with different outcomes, or with none.
    fn assert_transition(&self, next: &TransactionRow) {
        match self.row.state {
            TransactionState::Open => {
                assert!(next.marker().is_some(), "an open transaction must end with markers");
                assert_eq!(next.number, self.row.number, "a transaction must keep its number");
                assert_eq!(
                    next.producer.id, self.row.producer.id,
                    "the producer id must not change"
                );
                assert!(next.producer.epoch >= self.row.producer.epoch, "the epoch must not fall");
            }
            TransactionState::Ending(outcome) => {
                assert_eq!(next.state, TransactionState::Ended(outcome), "an outcome is final");
                assert!(self.unconfirmed.is_empty(), "every participant must know the outcome");
            }
            TransactionState::Empty | TransactionState::Ended(_) => {}
        }
    }

    /// Starts the markers and the timer of the row's state.
    fn enter_state(&mut self, markers: &mut Markers, ctx: &TaskContext<'_>) {
        let now = ctx.now.since_start;
        self.unconfirmed.clear();
        self.queue_markers(&BTreeSet::new(), markers, now);

        // Without participants no confirmation arrives, so the timer ends the transaction.
        let is_complete = self.is_ending() && self.unconfirmed.is_empty();
        self.deadline = if is_complete { now } else { now + self.row.time_left(ctx.now.wall) };
    }

    /// Queues the row's marker for the participants other than `known`.
    fn queue_markers(&mut self, known: &BTreeSet<Participant>, markers: &mut Markers, now: Time) {
        let Some(marker) = self.row.marker() else { return };
        for participant in self.row.participants.difference(known) {
            self.unconfirmed.insert(participant.clone());
            let peer = self.row.peer_of(participant);
            markers.push(self.id.clone(), participant.clone(), marker, peer, now);
        }
    }

    fn is_ending(&self) -> bool {
        matches!(self.row.state, TransactionState::Ending(_))
    }
}
