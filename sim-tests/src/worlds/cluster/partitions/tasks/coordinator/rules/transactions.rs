//! TransactionFollowsProtocol: epochs, participants, outcomes and timeouts of a transactional id.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sprawl_core::ids::KafkaProducer;
use sprawl_core::tasks::transactions::TransactionError::{
    Busy, Fenced, InvalidState, InvalidTimeout, UnknownProducer,
};
use sprawl_core::tasks::transactions::TransactionReply::{Done, Producer, Refused};
use sprawl_core::tasks::transactions::{
    InitProducer, Outcome, TransactionAction, TransactionSummary,
};

use super::calls::TransactionCall;
use super::{Cluster, Verdict, blame, check_each, ensure, ensure_equal};
use crate::limits::Limit;

/// Room for the difference between true time and a node's estimate of cluster time.
const CLOCK_TOLERANCE_MS: u64 = 250;

struct TransactionRules<'a> {
    calls: &'a [TransactionCall],
    cluster: &'a Cluster,
    /// The cause of each epoch whose start was observed.
    causes: BTreeMap<KafkaProducer, Cause>,
}

/// The reason for a new epoch, which decides who else may get it.
#[derive(Clone, Copy, PartialEq)]
struct Cause {
    /// The nonce of an InitProducerId. `None` for the end of a transaction.
    nonce: Option<u64>,
    /// The identity whose owner may go on with the new epoch.
    heir: Option<KafkaProducer>,
}

/// Whether the coordinator has so little room that it evicts transactional ids.
pub(crate) fn forgets_idle_ids() -> bool {
    Limit::TransactionalIds.get(u64::MAX) < u64::MAX
}

pub(crate) fn check_transactions(calls: &[TransactionCall], cluster: &Cluster) -> Verdict {
    let mut owners = BTreeMap::new();
    for call in calls {
        let cause = match &call.action {
            TransactionAction::Init(init) => Cause::of_init(init),
            TransactionAction::EndEpoch(producer, ..) => Cause::of_end(*producer),
            _ => continue,
        };
        if let Some(Producer(producer)) = call.reply
            && !owners.entry(producer).or_insert(cause).admits(cause)
        {
            return Err(blame(call, "two producers have got the same epoch", cluster));
        }
    }
    let mut rules = TransactionRules { calls, cluster, causes: BTreeMap::new() };
    check_each(calls, cluster, |previous, call| {
        if let Some(previous) = previous {
            rules.check_time_between(previous, call)?;
        }
        if let Some(open) = call.before.as_ref().filter(|it| is_open(it) && call.is_punctual) {
            let is_in_time = wall_ms(call.at) <= deadline_ms(open) + CLOCK_TOLERANCE_MS;
            ensure(is_in_time, "a transaction has outlived its timeout")?;
        }
        if call.is_refused() { Ok(()) } else { rules.check_call(call) }
    })
}

impl Cause {
    fn of_init(init: &InitProducer) -> Self {
        Self { nonce: Some(init.nonce), heir: init.current }
    }

    fn of_end(producer: KafkaProducer) -> Self {
        Self { nonce: None, heir: Some(producer) }
    }

    /// Whether another request comes from the same producer.
    fn admits(self, other: Self) -> bool {
        self == other || (self.heir.is_some() && self.heir == other.heir)
    }
}

impl TransactionRules<'_> {
    /// Checks that only a timeout or the delivery of an outcome has changed the state.
    fn check_time_between(
        &mut self,
        previous: &TransactionCall,
        call: &TransactionCall,
    ) -> Verdict {
        if previous.after == call.before {
            return Ok(());
        }
        let old = previous.after.as_ref().ok_or("the id has appeared without a request")?;
        if is_open(old) {
            self.cluster.count("transaction timed out");
            let is_due = wall_ms(call.at) + CLOCK_TOLERANCE_MS >= deadline_ms(old);
            ensure(is_due, "a transaction has changed or vanished before its timeout")?;
        }
        let Some(new) = &call.before else { return ensure(forgets_idle_ids(), "the id is lost") };
        ensure(old.is_active, "an idle id has changed without a request")?;
        if is_open(old) {
            self.causes.insert(new.producer, Cause::of_end(old.producer));
            return check_decided(old, new, next_epoch(old.producer), Outcome::Abort);
        }
        // A request that has waited for the end of the transaction is executed then.
        let has_waited = |other: &TransactionCall| {
            other.term == previous.term
                && (other.at..=other.answered_at).contains(&previous.at)
                && other.before.as_ref().is_some_and(is_ending)
                && !matches!(other.action, TransactionAction::End(..) | TransactionAction::Describe)
        };
        if self.calls.iter().any(has_waited) {
            return ensure(new.producer >= old.producer, "the epoch has gone back");
        }
        let has_ended =
            !new.is_active && new.outcome == old.outcome && new.producer == old.producer;
        ensure(has_ended, "a decided transaction has not ended with its outcome")
    }

    fn check_call(&mut self, call: &TransactionCall) -> Verdict {
        let producer = match &call.action {
            TransactionAction::Init(init) => return self.check_init(init, call),
            TransactionAction::Describe | TransactionAction::List(_) => {
                return call.changes_nothing();
            }
            TransactionAction::Add(producer, _)
            | TransactionAction::End(producer, _)
            | TransactionAction::EndEpoch(producer, ..) => *producer,
        };
        let Some(old) = &call.before else { return call.only_replies(&Refused(UnknownProducer)) };
        let new = call.after.as_ref().ok_or("a request has removed its own id")?;
        if producer != old.producer {
            return self.check_stale_request(producer, old, call);
        }
        match &call.action {
            TransactionAction::End(_, outcome) if is_open(old) => {
                call.replies(&Done)?;
                check_decided(old, new, producer, *outcome)
            }
            TransactionAction::End(_, outcome) if old.outcome == Some(*outcome) => {
                call.only_replies(&Done)
            }
            TransactionAction::End(..) => call.only_replies(&Refused(InvalidState)),
            _ if is_ending(old) => call.changes_nothing(),
            TransactionAction::Add(_, added) => {
                ensure(is_open(new) && new.producer == producer, "no transaction is open")?;
                let kept = if is_open(old) { old.participants.clone() } else { BTreeSet::new() };
                ensure_equal("the set of participants", &new.participants, &(&kept | added))?;
                let has_start = if is_open(old) {
                    new.since == old.since
                } else {
                    new.since.0.abs_diff(wall_ms(call.at)) <= CLOCK_TOLERANCE_MS
                };
                ensure(has_start && new.timeout == old.timeout, "the deadline is wrong")?;
                ensure(
                    matches!(call.reply, None | Some(Done | Refused(Busy))),
                    "a valid addition was refused",
                )
            }
            TransactionAction::EndEpoch(_, outcome, _)
                if is_open(old) || *outcome == Outcome::Abort =>
            {
                self.causes.insert(new.producer, Cause::of_end(producer));
                call.replies(&Producer(next_epoch(producer)))?;
                check_decided(old, new, next_epoch(producer), *outcome)
            }
            _ => call.only_replies(&Refused(InvalidState)),
        }
    }

    /// Checks that a request with another identity has no effect. Only the repeat of the request
    /// that has ended an epoch may succeed.
    fn check_stale_request(
        &self,
        producer: KafkaProducer,
        state: &TransactionSummary,
        call: &TransactionCall,
    ) -> Verdict {
        let error = if producer.id == state.producer.id { Fenced } else { UnknownProducer };
        let is_repeat = match self.causes.get(&state.producer) {
            Some(cause) => *cause == Cause::of_end(producer),
            None => next_epoch(producer) == state.producer && call.reply != Some(Refused(error)),
        };
        let reply = match (&call.action, state.outcome) {
            (TransactionAction::EndEpoch(_, wanted, _), Some(outcome)) if is_repeat => {
                if *wanted == outcome { Producer(state.producer) } else { Refused(InvalidState) }
            }
            _ => Refused(error),
        };
        call.only_replies(&reply)
    }

    fn check_init(&mut self, init: &InitProducer, call: &TransactionCall) -> Verdict {
        if init.timeout.is_zero() {
            return call.only_replies(&Refused(InvalidTimeout));
        }
        let new = call.after.as_ref().ok_or("InitProducerId has not stored the id")?;
        let mut expected = KafkaProducer { id: init.fresh_id, epoch: 0 };
        if let Some(old) = &call.before {
            let is_repeat = match self.causes.get(&old.producer) {
                Some(cause) => cause.admits(Cause::of_init(init)),
                None => old == new && call.reply != Some(Refused(Fenced)),
            };
            if !is_repeat && init.current.is_some_and(|current| current != old.producer) {
                return call.only_replies(&Refused(Fenced));
            }
            if is_ending(old) {
                return call.changes_nothing();
            }
            if is_repeat {
                return call.only_replies(&Producer(old.producer));
            }
            expected = next_epoch(old.producer);
        }
        self.causes.insert(expected, Cause::of_init(init));
        ensure_equal("the timeout", new.timeout, init.timeout)?;
        if let Some(open) = call.before.as_ref().filter(|it| is_open(it)) {
            return check_decided(open, new, expected, Outcome::Abort);
        }
        ensure(!new.is_active && new.outcome.is_none(), "a new epoch has a transaction")?;
        ensure_equal("the producer", new.producer, expected)?;
        call.replies(&Producer(expected))
    }
}

fn check_decided(
    old: &TransactionSummary,
    new: &TransactionSummary,
    producer: KafkaProducer,
    outcome: Outcome,
) -> Verdict {
    ensure_equal("the outcome", new.outcome, Some(outcome))?;
    ensure_equal("the producer", new.producer, producer)?;
    ensure(!new.is_active || new.participants == old.participants, "a participant is forgotten")
}

pub(super) fn is_open(state: &TransactionSummary) -> bool {
    state.is_active && state.outcome.is_none()
}

fn is_ending(state: &TransactionSummary) -> bool {
    state.is_active && state.outcome.is_some()
}

fn next_epoch(producer: KafkaProducer) -> KafkaProducer {
    KafkaProducer { epoch: producer.epoch + 1, ..producer }
}

fn deadline_ms(open: &TransactionSummary) -> u64 {
    open.since.0 + open.timeout.as_millis() as u64
}

fn wall_ms(at: Duration) -> u64 {
    crate::env::clock::wall(at.as_millis() as u64).0
}
