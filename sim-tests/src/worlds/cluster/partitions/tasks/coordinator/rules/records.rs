//! The records of committed readers, compared with the outcomes of the transactions.

use std::collections::{BTreeMap, BTreeSet};

use sprawl_core::broker::log::{MarkerKind, TransactionMarker};
use sprawl_core::ids::{Offset, PartitionId};
use sprawl_core::tasks::transactions::Outcome;

use super::Cluster;
use crate::invariants::groups::Position;

#[derive(Default)]
pub(crate) struct ProducedRecords {
    /// The acknowledged records, each with the `Begin` that must have allowed it.
    pub(crate) stored: BTreeMap<Position, TransactionMarker>,
    /// The transactions whose end was acknowledged to their producers.
    pub(crate) ended: Vec<(TransactionMarker, Outcome)>,
    /// The records that any committed reader has got, and those that the last one has got.
    pub(crate) seen: BTreeSet<Position>,
    pub(crate) read_back: BTreeSet<Position>,
}

impl ProducedRecords {
    /// Returns the offset after the last acknowledged record of a partition.
    pub(crate) fn end(&self, partition: PartitionId) -> Offset {
        let last = self.stored.keys().rfind(|(id, _)| *id == partition);
        Offset(last.map_or(0, |(_, offset)| offset.0 + 1))
    }

    /// Checks the records against all markers that were sent, once every transaction has ended.
    pub(crate) fn check(&self, markers: &[TransactionMarker], cluster: &Cluster) {
        let mut outcomes = BTreeMap::new();
        for marker in markers {
            let outcome = match marker.kind {
                MarkerKind::Begin => continue,
                MarkerKind::Commit => Outcome::Commit,
                MarkerKind::Abort => Outcome::Abort,
            };
            if *outcomes.entry(name(marker)).or_insert(outcome) != outcome {
                cluster
                    .violated("TransactionIsAtomic", format!("{} has two outcomes", name(marker)));
            }
        }
        for (begin, outcome) in &self.ended {
            if outcomes.get(&name(begin)) != Some(outcome) {
                let detail = format!("{} has not ended as its producer was told", name(begin));
                cluster.violated("TransactionIsAtomic", detail);
            }
        }
        for (position @ (partition, offset), begin) in &self.stored {
            let record =
                || format!("offset {offset} of partition {partition}, in {},", name(begin));
            let is_committed = outcomes.get(&name(begin)) == Some(&Outcome::Commit);
            cluster.count(if is_committed { "committed record" } else { "aborted record" });
            if !markers.contains(begin) {
                cluster
                    .violated("FencedProducerIsRefused", format!("{} has a wrong epoch", record()));
            } else if is_committed && !self.read_back.contains(position) {
                cluster.violated("TransactionIsAtomic", format!("{} is not read back", record()));
            } else if !is_committed && self.seen.contains(position) {
                cluster.violated(
                    "ReadsOnlyCommitted",
                    format!("{} was read without a commit", record()),
                );
            }
        }
    }
}

fn name(marker: &TransactionMarker) -> String {
    format!("transaction {} of producer {}", marker.number, marker.producer.id)
}
