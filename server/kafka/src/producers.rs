//! The state that a connection keeps about its idempotent producers.
//!
//! A partition that does not know a producer cannot tell which sequence number comes next. If it
//! started with a batch that had overtaken a refused one, the retry of the refused batch could no
//! longer be stored in order. The connection sees the order in which the client sent them, so it
//! tracks the *unsettled* batches, which are in flight or will be retried. Only the oldest of them
//! may start a sequence (rule Q9).
//!
//! # Q9. An unknown producer resumes only with its oldest unsettled batch
//!
//! A partition that does not know a producer takes any sequence number, if the batch's connection
//! has no earlier batch in flight or waiting for a retry. Otherwise the batch gets a retriable
//! error. A sequence number below the five remembered batches is reported as out of order, and
//! never as a duplicate.
//!
//! If more than 4,096 partitions wait for a retry, the connection answers the requests that it has
//! read, and closes. The client reconnects, and sends its oldest batches first.
//!
//! *Without it:* the second batch overtakes a first one that was refused, whose retry then passes
//! for a duplicate and is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::ids::KafkaProducer;
use sprawl_core::small_limits::Limit;
use sprawl_core::tasks::transactions::Participant;
use sprawl_core::zoo::is_planted;
use tokio::time::Instant;
use uuid::Uuid;

/// The number of sequences that wait for a retry, above which a connection is closed.
const SEQUENCES_MAX: Limit<usize> = Limit::new(4_096, "kafka-sequences", &[2, 8]);
/// The time after which a failed batch that was not sent again counts as abandoned.
const RETRY_WAIT: Duration = Duration::from_secs(30);

/// A producer, the name or id of a topic, and a partition.
pub(crate) type SequenceKey = (KafkaProducer, (String, Uuid), i32);

/// The state that both halves of a connection share.
#[derive(Default)]
pub(crate) struct Producers(Mutex<State>);

#[derive(Default)]
struct State {
    sequences: BTreeMap<SequenceKey, UnsettledBatches>,
    /// The latest transactional epoch, and the partitions that are in its transaction.
    added: Option<(KafkaProducer, BTreeSet<Participant>)>,
}

/// The batches of a sequence that may yet be stored.
#[derive(Default)]
struct UnsettledBatches {
    in_flight: usize,
    /// The lowest sequence number that the client will retry, and the time of its failure.
    failed: Option<(u32, Instant)>,
}

impl Producers {
    /// Registers a batch. Returns whether no earlier one is unsettled, so that a partition which
    /// does not know the producer may start with this one (rule Q9).
    pub(crate) fn begin(&self, key: &SequenceKey, sequence: u32) -> bool {
        let sequences = &mut self.lock().sequences;
        let own = sequences.entry(key.clone()).or_default();
        own.failed.take_if(|(first, at)| sequence <= *first || at.elapsed() >= RETRY_WAIT);
        own.in_flight += 1;
        own.in_flight == 1 && own.failed.is_none() || is_planted("later-batch-resumes")
    }

    /// Records the outcome of a batch. Outcomes arrive in the order of [`Self::begin`].
    pub(crate) fn end(&self, key: &SequenceKey, sequence: u32, is_retried: bool) {
        let sequences = &mut self.lock().sequences;
        let Some(own) = sequences.get_mut(key) else { return };
        own.in_flight -= 1;
        if own.failed.is_none_or(|(first, _)| sequence <= first) {
            own.failed = is_retried.then(|| (sequence, Instant::now()));
        }
        if own.in_flight == 0 && own.failed.is_none() {
            sequences.remove(key);
        }
    }

    /// Drops abandoned sequences if there are too many. Returns whether the rest fit the limit.
    ///
    /// If not, the connection must end, because forgetting a failed batch would let a later one
    /// overtake it. On its next connection, the client starts with its oldest batches.
    pub(crate) fn make_room(&self) -> bool {
        let sequences = &mut self.lock().sequences;
        let sequences_max = SEQUENCES_MAX.applied_to(sequences.len());
        if sequences.len() <= sequences_max {
            return true;
        }
        sequences.retain(|_, one| {
            one.in_flight > 0 || one.failed.is_some_and(|(_, at)| at.elapsed() < RETRY_WAIT)
        });
        sequences.values().filter(|one| one.in_flight == 0).count() <= sequences_max
    }

    /// Returns whether a partition is known to be in the transaction of this epoch.
    pub(crate) fn has_added(&self, producer: KafkaProducer, partition: &Participant) -> bool {
        self.lock()
            .added
            .as_ref()
            .is_some_and(|(own, all)| *own == producer && all.contains(partition))
    }

    /// Records partitions that the coordinator has added. It limits their number.
    pub(crate) fn on_added(&self, producer: KafkaProducer, partitions: BTreeSet<Participant>) {
        match &mut self.lock().added {
            Some((own, all)) if *own == producer => all.extend(partitions),
            added => *added = Some((producer, partitions)),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn batch_does_not_resume_ahead_of_one_that_is_retried() {
        let producers = Producers::default();
        let key = &(KafkaProducer { id: 1, epoch: 0 }, Default::default(), 0);
        assert!(producers.begin(key, 10));
        assert!(!producers.begin(key, 11), "10 is in flight");
        producers.end(key, 10, true);
        producers.end(key, 11, true);
        assert!(!producers.begin(key, 12), "10 will be retried");
        producers.end(key, 12, true);
        assert!(producers.begin(key, 10));
        producers.end(key, 10, false);
        assert!(producers.begin(key, 11));
    }

    #[test]
    fn failed_batches_are_remembered_beyond_the_limit() {
        let producers = Producers::default();
        let producer = KafkaProducer { id: 1, epoch: 0 };
        let keys: Vec<SequenceKey> = (0..=SEQUENCES_MAX.normal())
            .map(|index| (producer, Default::default(), index as i32))
            .collect();
        for key in &keys {
            assert!(producers.begin(key, 10));
            assert!(producers.make_room(), "a batch in flight does not count");
            producers.end(key, 10, true);
        }
        assert!(!producers.make_room());
        for key in &keys {
            assert!(!producers.begin(key, 11), "10 will be retried");
        }
    }
}
