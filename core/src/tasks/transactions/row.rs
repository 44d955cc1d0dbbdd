//! The stored state of a transactional id, and its transitions (rule Y4).
//!
//! ```text
//! Empty or Ended --Add--> Open --End, Init or timeout--> Ending --all confirmed--> Ended
//! ```
//!
//! `Init` turns `Ended` into `Empty`, and `EndEpoch` may also abort when no transaction is open.
//! Each transition returns a new row, so that the old one stays in force if the write is refused.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::protocol::{InitProducer, Outcome, Participant, TransactionError, TransactionSummary};
use crate::broker::log::{MarkerKind, TransactionMarker};
use crate::ids::{KafkaProducer, PartitionId, SubscriptionId};
use crate::marks::rare_branch;
use crate::time::WallTime;
use crate::wire;
use crate::zoo::is_planted;

/// The time without a transaction or a new epoch after which a transactional id is forgotten.
pub const ID_EXPIRY: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The highest epoch that a producer gets. The one above it is left for the abort that fences it.
const EPOCH_MAX: u16 = i16::MAX as u16 - 1;

/// The value of a row. This is a stored form, with tagged fields from feature level 11.
#[derive(Debug, Serialize, Deserialize)]
enum Value {
    Transaction(TransactionRow),
}

/// The row of a transactional id, which is its key. This is a stored form.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct TransactionRow {
    pub(super) producer: KafkaProducer,
    /// The identity that `producer` replaced, if the same client may continue with the new one.
    previous: Option<KafkaProducer>,
    /// The nonce of the request that `producer` is meant for.
    nonce: Option<u64>,
    timeout: Duration,
    /// The number of the latest transaction; 0 before the first.
    pub(super) number: u64,
    pub(super) state: TransactionState,
    /// The time at which `state` was entered.
    pub(super) since: WallTime,
    /// The participants of a transaction that is open or ending.
    #[serde(with = "wire::tagged::compact")]
    pub(super) participants: BTreeSet<Participant>,
}

/// The state of the latest transaction. This is a stored form: append new variants at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum TransactionState {
    /// The epoch has had no transaction.
    Empty,
    Open,
    /// The outcome is decided, and some participant may not know it.
    Ending(Outcome),
    Ended(Outcome),
}

impl TransactionRow {
    /// Creates the row of a new transactional id.
    pub(super) fn new(init: &InitProducer, now: WallTime) -> Self {
        Self {
            producer: KafkaProducer { id: init.fresh_id, epoch: 0 },
            previous: init.current,
            nonce: Some(init.nonce),
            timeout: init.timeout,
            number: 0,
            state: TransactionState::Empty,
            since: now,
            participants: BTreeSet::new(),
        }
    }

    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        wire::decode_any(value).ok().map(|Value::Transaction(row)| row)
    }

    pub(super) fn encode(&self, level: u32) -> Vec<u8> {
        wire::encode_at(level, &Value::Transaction(self.clone()))
    }

    /// The marker that every participant must get in the current state.
    pub(super) fn marker(&self) -> Option<TransactionMarker> {
        let kind = match self.state {
            TransactionState::Open => MarkerKind::Begin,
            TransactionState::Ending(Outcome::Commit) => MarkerKind::Commit,
            TransactionState::Ending(Outcome::Abort) => MarkerKind::Abort,
            TransactionState::Empty | TransactionState::Ended(_) => return None,
        };
        Some(TransactionMarker { producer: self.producer, number: self.number, kind })
    }

    /// The partition after `participant` in the ring of a committing transaction's partitions, if
    /// there are several (rule O15).
    pub(super) fn peer_of(&self, participant: &Participant) -> Option<PartitionId> {
        if self.state != TransactionState::Ending(Outcome::Commit)
            || is_planted("commit-names-no-peer")
        {
            return None;
        }
        let partition = |participant: &Participant| match participant {
            Participant::Partition { id, .. } => Some(*id),
            Participant::Group { .. } => None,
        };
        let own = partition(participant)?;
        let later = self.participants.range((Bound::Excluded(participant), Bound::Unbounded));
        let next = later.chain(&self.participants).find_map(partition)?;
        (next != own).then_some(next)
    }

    /// The time until the open transaction times out, or else until the id expires.
    pub(super) fn time_left(&self, now: WallTime) -> Duration {
        let limit = if self.state == TransactionState::Open { self.timeout } else { ID_EXPIRY };
        let limit = if is_planted("transaction-outlives-timeout") { limit * 10 } else { limit };
        limit.saturating_sub(Duration::from_millis(now.0.saturating_sub(self.since.0)))
    }

    /// Checks that a request comes from the current producer.
    pub(super) fn check_producer(&self, producer: KafkaProducer) -> Result<(), TransactionError> {
        if producer.id != self.producer.id {
            Err(TransactionError::UnknownProducer)
        } else if producer.epoch != self.producer.epoch || self.is_exhausted() {
            Err(TransactionError::Fenced)
        } else {
            Ok(())
        }
    }

    /// Whether the epoch has already been raised for the sender of `init`.
    pub(super) fn is_raised_for(&self, init: &InitProducer) -> bool {
        self.nonce == Some(init.nonce) || init.current.is_some() && init.current == self.previous
    }

    /// Whether the epoch is too high to give to a producer.
    pub(super) fn is_exhausted(&self) -> bool {
        self.producer.epoch > EPOCH_MAX
    }

    /// Returns the row with the next epoch, which aborts an open transaction.
    pub(super) fn raised(&self, init: &InitProducer, now: WallTime) -> Self {
        let previous = init.current;
        let nonce = Some(init.nonce);
        let timeout = init.timeout;
        if self.state == TransactionState::Open {
            // The abort must name the old producer id, even if its epochs are exhausted.
            Self { previous, nonce, timeout, ..self.fenced(now) }
        } else if self.producer.epoch >= EPOCH_MAX {
            Self::new(init, now)
        } else {
            Self { producer: self.next_epoch(), number: self.number, ..Self::new(init, now) }
        }
    }

    /// Returns the row that aborts the open transaction with the next epoch. No other producer has
    /// taken over, so the fenced one may ask for that epoch.
    pub(super) fn fenced(&self, now: WallTime) -> Self {
        rare_branch("producer-fenced", None);
        self.decided_with_epoch(Outcome::Abort, now)
    }

    /// Returns the row with more participants. It begins a transaction unless one is open.
    pub(super) fn extended(&self, added: &BTreeSet<Participant>, now: WallTime) -> Self {
        let mut row = self.clone();
        if row.state != TransactionState::Open {
            row.state = TransactionState::Open;
            row.number += 1;
            row.since = now;
        }
        row.participants.extend(added.iter().cloned());
        row
    }

    /// Returns the row that decides the open transaction.
    pub(super) fn decided(&self, outcome: Outcome, now: WallTime) -> Self {
        Self { state: TransactionState::Ending(outcome), since: now, ..self.clone() }
    }

    /// Returns the row of a transaction whose participants all know its outcome.
    pub(super) fn ended(&self, outcome: Outcome, now: WallTime) -> Self {
        Self {
            state: TransactionState::Ended(outcome),
            since: now,
            participants: BTreeSet::new(),
            ..*self
        }
    }

    /// Whether the end of a transaction, by request or by timeout, has replaced this epoch.
    pub(super) fn has_ended_epoch(&self, producer: KafkaProducer) -> bool {
        self.previous == Some(producer) && self.nonce.is_none() && self.outcome().is_some()
    }

    /// Returns the row that decides the transaction, which may be empty, with the next epoch.
    pub(super) fn decided_with_epoch(&self, outcome: Outcome, now: WallTime) -> Self {
        let producer = self.next_epoch();
        let previous = Some(self.producer);
        Self { producer, previous, nonce: None, ..self.decided(outcome, now) }
    }

    /// Returns the row of an ended transaction with a new producer id.
    pub(super) fn renewed(&self, id: u64) -> Self {
        Self { producer: KafkaProducer { id, epoch: 0 }, number: 0, ..self.clone() }
    }

    pub(super) fn outcome(&self) -> Option<Outcome> {
        match self.state {
            TransactionState::Empty | TransactionState::Open => None,
            TransactionState::Ending(outcome) | TransactionState::Ended(outcome) => Some(outcome),
        }
    }

    pub(super) fn summary(&self, id: &SubscriptionId, is_full: bool) -> TransactionSummary {
        TransactionSummary {
            id: id.clone(),
            producer: self.producer,
            timeout: self.timeout,
            outcome: self.outcome(),
            is_active: self.marker().is_some(),
            since: self.since,
            participants: if is_full { self.participants.clone() } else { BTreeSet::new() },
        }
    }

    fn next_epoch(&self) -> KafkaProducer {
        KafkaProducer { epoch: self.producer.epoch.saturating_add(1), ..self.producer }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: WallTime = WallTime(1);

    fn init(fresh_id: u64) -> InitProducer {
        InitProducer { timeout: Duration::from_secs(1), current: None, fresh_id, nonce: fresh_id }
    }

    #[test]
    fn exhausted_epochs_lead_to_a_new_producer_id() {
        let mut row = TransactionRow::new(&init(1), NOW);
        row.producer.epoch = EPOCH_MAX;
        assert_eq!(row.raised(&init(2), NOW).producer, KafkaProducer { id: 2, epoch: 0 });

        // The abort of an open transaction still names the old id.
        let aborting = row.extended(&BTreeSet::new(), NOW).raised(&init(2), NOW);
        assert_eq!(aborting.producer, KafkaProducer { id: 1, epoch: EPOCH_MAX + 1 });
        assert_eq!(aborting.check_producer(aborting.producer), Err(TransactionError::Fenced));
        let next = aborting.ended(Outcome::Abort, NOW).raised(&init(2), NOW);
        assert_eq!(next.producer, KafkaProducer { id: 2, epoch: 0 });
    }
}
