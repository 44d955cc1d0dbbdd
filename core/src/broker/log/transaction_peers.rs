//! The other partitions in which a partition's transactions have committed. A restore compares them
//! with the archives of those partitions (rule O15).
//!
//! A commit names one *peer*. For each peer and producer, the partition keeps a few runs of
//! transaction numbers. It merges neighbouring runs so that their length grows with their age:
//! recent transactions, which a peer may not have archived yet, stay exact.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{PartitionId, ProducerId};
use crate::time::WallTime;

/// The maximum number of pairs of a peer and a producer. The least recently used one is evicted.
const PAIRS_MAX: usize = 4_096;
/// The maximum number of runs per pair.
const RUNS_MAX: usize = 16;

/// A range of one producer's transactions. This is a stored form: it cannot gain fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct TransactionRun {
    /// The numbers of the first and the last transaction.
    pub(super) first: u64,
    pub(super) last: u64,
    /// The times of those two transactions.
    pub(super) from: WallTime,
    pub(super) to: WallTime,
}

/// The runs that include every transaction with a peer, oldest first. This is a stored form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct TransactionPeers(BTreeMap<(PartitionId, ProducerId), Vec<TransactionRun>>);

impl TransactionPeers {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Forgets all peers. In a restored partition, their ids would name other partitions.
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// Records that a transaction commits here at `time`, and in `peer`.
    pub(super) fn add(
        &mut self,
        peer: PartitionId,
        producer: ProducerId,
        number: u64,
        time: WallTime,
    ) {
        let runs = self.0.entry((peer, producer)).or_default();
        // The record is repeated if a leader fails before the marker that follows it.
        if runs.last().is_some_and(|newest| number <= newest.last) {
            return;
        }
        runs.push(TransactionRun { first: number, last: number, from: time, to: time });
        if runs.len() > RUNS_MAX {
            merge_two(runs, time);
        }
        if self.0.len() > PAIRS_MAX {
            let oldest = self.0.iter().min_by_key(|(_, runs)| runs.last().map(|run| run.to));
            if let Some(pair) = oldest.map(|(pair, _)| pair.clone()) {
                self.0.remove(&pair);
            }
        }
    }

    /// Every run, with its peer and its producer.
    pub(super) fn runs(&self) -> impl Iterator<Item = (PartitionId, &ProducerId, TransactionRun)> {
        let pairs = self.0.iter();
        pairs.flat_map(|((peer, id), runs)| runs.iter().map(move |run| (*peer, id, *run)))
    }
}

/// Merges the two neighbours whose combined run is shortest in relation to its age.
fn merge_two(runs: &mut Vec<TransactionRun>, now: WallTime) {
    let relative_length = |at: &usize| {
        let length = runs[*at].to.0.saturating_sub(runs[at - 1].from.0);
        let age = now.0.saturating_sub(runs[*at].to.0);
        length.saturating_mul(1_000) / (age + 1)
    };
    let Some(at) = (1..runs.len()).min_by_key(relative_length) else { return };
    let newer = runs.remove(at);
    runs[at - 1].last = newer.last;
    runs[at - 1].to = newer.to;
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: PartitionId = PartitionId(2);

    fn producer(number: usize) -> ProducerId {
        format!("kafka.{number}").parse().expect("a valid id")
    }

    #[test]
    fn runs_cover_every_transaction_and_recent_ones_are_short() {
        const COMMITS: u64 = 100_000;
        let mut peers = TransactionPeers::default();
        for number in 1..=COMMITS {
            peers.add(PEER, producer(1), number, WallTime(100 * number));
        }
        let runs: Vec<_> = peers.runs().map(|(.., run)| run).collect();
        assert_eq!((runs.len(), runs[0].first, runs[RUNS_MAX - 1].last), (RUNS_MAX, 1, COMMITS));
        assert!(runs.windows(2).all(|pair| pair[0].last + 1 == pair[1].first));
        for run in runs {
            assert!(run.last - run.first <= 5 * (COMMITS - run.last), "{run:?}");
        }
    }

    #[test]
    fn long_pause_is_not_merged_into_a_recent_run() {
        let mut peers = TransactionPeers::default();
        peers.add(PEER, producer(1), 5, WallTime(1));
        for number in 1_000..2_000 {
            peers.add(PEER, producer(1), number, WallTime(86_400_000 + 100 * number));
        }
        let starts: Vec<_> = peers.runs().map(|(.., run)| run.first).take(2).collect();
        assert_eq!(starts, [5, 1_000]);
    }

    #[test]
    fn least_recently_used_pair_is_evicted() {
        let mut peers = TransactionPeers::default();
        for number in 0..PAIRS_MAX {
            peers.add(PEER, producer(number), 1, WallTime(number as u64));
        }
        peers.add(PEER, producer(0), 2, WallTime(10_000));
        peers.add(PEER, producer(PAIRS_MAX), 1, WallTime(10_001));
        let has = |number| peers.0.contains_key(&(PEER, producer(number)));
        assert_eq!((peers.0.len(), has(0), has(1)), (PAIRS_MAX, true, false));
    }
}
