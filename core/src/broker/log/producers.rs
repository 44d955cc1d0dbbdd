//! The latest sequence number of each producer, derived from the partition's entries alone.
//!
//! The dedup window covers only two minutes or a million messages. Sequence numbers need no window:
//! one number per producer detects duplicates at any rate, for as long as the producer is among the
//! most recently active.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{Offset, ProducerId, Sequence};

/// Maximum number of producers that a partition remembers. Beyond it, the least recently active one
/// is dropped.
pub const PRODUCERS_MAX: usize = 10_000;

/// The sequence number and offset of a producer's latest message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct LatestSequence {
    pub(crate) number: u64,
    pub(crate) offset: Offset,
}

/// The latest message of each producer.
///
/// Invariant, checked by [`Producers::check`]: `order` and `newest` hold the same producers, each
/// once. A state holds at most [`PRODUCERS_MAX`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Producers {
    newest: BTreeMap<ProducerId, LatestSequence>,
    order: BTreeMap<Offset, ProducerId>,
}

impl Producers {
    /// Rebuilds the table from its checkpoint form.
    pub(crate) fn from_stored(newest: BTreeMap<ProducerId, LatestSequence>) -> Self {
        let of =
            |(producer, newest): (&ProducerId, &LatestSequence)| (newest.offset, producer.clone());
        let order = newest.iter().map(of).collect();
        Self { newest, order }
    }

    /// Returns the table in the form that a checkpoint stores.
    pub(crate) fn to_stored(&self) -> BTreeMap<ProducerId, LatestSequence> {
        self.newest.clone()
    }

    /// A producer's latest message.
    pub(crate) fn find(&self, producer: &ProducerId) -> Option<LatestSequence> {
        self.newest.get(producer).copied()
    }

    /// All producers with their latest messages, the least recently active first.
    pub(crate) fn least_recent_first(&self) -> impl Iterator<Item = (&ProducerId, LatestSequence)> {
        self.order.values().filter_map(|producer| Some((producer, self.find(producer)?)))
    }

    /// Records a producer's sequence number and its message's offset, if the number is above the
    /// producer's latest.
    pub(crate) fn insert(&mut self, sequence: &Sequence, offset: Offset) {
        let Sequence { producer, number } = sequence;
        let before = self.newest.get(producer);
        if before.is_some_and(|before| before.number >= *number) {
            return;
        }
        if let Some(before) = before {
            self.order.remove(&before.offset);
        }
        self.newest.insert(producer.clone(), LatestSequence { number: *number, offset });
        self.order.insert(offset, producer.clone());
    }

    /// Drops the least recently active producers beyond [`PRODUCERS_MAX`].
    pub(crate) fn evict_excess(&mut self) {
        while self.newest.len() > PRODUCERS_MAX
            && let Some((_, oldest)) = self.order.pop_first()
        {
            self.newest.remove(&oldest);
        }
    }

    /// Removes a producer if this message is its latest.
    pub(crate) fn remove(&mut self, sequence: &Sequence, offset: Offset) {
        if self.order.remove(&offset).is_some() {
            self.newest.remove(&sequence.producer);
        }
    }

    /// Removes the producers whose latest message is at or above `end`.
    pub(crate) fn truncate(&mut self, end: Offset) {
        for producer in self.order.split_off(&end).into_values() {
            self.newest.remove(&producer);
        }
    }

    /// The number of producers.
    pub(crate) fn len(&self) -> usize {
        self.newest.len()
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        if self.newest.len() != self.order.len() {
            return Err(format!(
                "the producer table has {} entries, but its eviction order has {}",
                self.newest.len(),
                self.order.len()
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sequence(producer: usize, number: u64) -> Sequence {
        Sequence { producer: format!("p{producer}").parse().expect("a name"), number }
    }

    #[test]
    fn only_the_highest_sequence_number_is_kept() {
        let mut producers = Producers::default();
        producers.insert(&sequence(1, 5), Offset(0));
        producers.insert(&sequence(1, 9), Offset(1));
        producers.insert(&sequence(1, 7), Offset(2));
        let found = producers.find(&sequence(1, 0).producer);
        assert_eq!(found, Some(LatestSequence { number: 9, offset: Offset(1) }));
        producers.remove(&sequence(1, 7), Offset(2));
        assert_eq!(producers.len(), 1);
        assert_eq!(producers.check(), Ok(()));
    }

    #[test]
    fn least_recently_active_producer_is_evicted() {
        let mut producers = Producers::default();
        for number in 0..PRODUCERS_MAX {
            producers.insert(&sequence(number, 1), Offset(number as u64));
            producers.evict_excess();
        }
        producers.insert(&sequence(0, 2), Offset(PRODUCERS_MAX as u64));
        producers.insert(&sequence(PRODUCERS_MAX, 1), Offset(PRODUCERS_MAX as u64 + 1));
        producers.evict_excess();
        assert_eq!(producers.find(&sequence(1, 0).producer), None);
        assert!(producers.find(&sequence(0, 0).producer).is_some());
        assert_eq!(producers.check(), Ok(()));
        let again = Producers::from_stored(producers.to_stored());
        assert_eq!((again.len(), again.check()), (PRODUCERS_MAX, Ok(())));
    }
}
