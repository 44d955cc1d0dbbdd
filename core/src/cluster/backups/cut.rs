//! The coordinator's part of a consistent cut (rules BK1 and BK2).
//!
//! It holds every partition, reads the metadata while all are held, and releases them. The caller
//! performs each step, and starts a new attempt after any failure.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cluster::metadata::{Partition, View};
use crate::ids::{EntryIndex, Epoch, PartitionId, TopicName};

/// The time after which the holds of a first attempt lapse. Later attempts get twice as long.
const HOLD_MIN: Duration = Duration::from_secs(1);
/// The time that each partition adds to it.
const HOLD_PER_PARTITION: Duration = Duration::from_micros(500);
/// The longest hold. It stays below the timeout of a publish.
const HOLD_MAX: Duration = Duration::from_secs(8);

/// Identifies one attempt at a cut. Later attempts sort higher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CutId {
    /// The number of the backup's operation.
    pub operation: u64,
    /// The number of the attempt, from 0.
    pub attempt: u32,
}

impl CutId {
    /// Returns the id of an attempt.
    #[must_use]
    pub fn new(operation: u64, attempt: u32) -> Self {
        Self { operation, attempt }
    }

    /// Returns the time after which this attempt's holds lapse, in a cluster of this size.
    #[must_use]
    pub fn hold_time(self, partitions: usize) -> Duration {
        let partitions = u32::try_from(partitions).unwrap_or(u32::MAX);
        let first = HOLD_MIN + HOLD_PER_PARTITION.saturating_mul(partitions);
        first.saturating_mul(1 << self.attempt.min(2)).min(HOLD_MAX)
    }
}

/// The place at which a leader has cut its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CutPoint {
    /// The partition.
    pub partition: PartitionId,
    /// The leader's epoch.
    pub epoch: Epoch,
    /// The last entry of the backup.
    pub index: EntryIndex,
}

/// The next step of a cut.
#[derive(Debug, PartialEq, Eq)]
pub enum CutStep {
    /// Hold these partitions, and then read the metadata again.
    Hold(Vec<Arc<Partition>>),
    /// Release these partitions. If all confirm their holds, they and the metadata that was read
    /// last are a consistent cut.
    Release(Vec<(Arc<Partition>, CutPoint)>),
}

/// A reason why the cluster cannot be cut now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CutError {
    /// A partition cannot commit.
    #[error("partition {0}/{1} has no leader, or too few in-sync replicas")]
    Unavailable(TopicName, u32),
    /// A split or merge is in progress.
    #[error("a key range of topic '{0}' is moving")]
    Moving(TopicName),
}

/// One attempt at a cut.
#[derive(Debug, Default)]
pub struct Cut {
    held: BTreeMap<PartitionId, CutPoint>,
}

impl Cut {
    /// Returns the next step. `view` must have every change that was committed when the last
    /// partition was held.
    ///
    /// # Errors
    ///
    /// Fails if a partition is unavailable, or a key range is moving.
    pub fn on_view(&self, view: &View) -> Result<CutStep, CutError> {
        let mut partitions = view.partitions.values();
        if let Some(one) = partitions.find(|one| one.frozen || view.is_leaderless(one)) {
            return Err(CutError::Unavailable(one.topic.clone(), one.number));
        }
        if let Some(topic) =
            view.topics.keys().find(|name| !view.settings.range_moves(name).is_empty())
        {
            return Err(CutError::Moving(topic.clone()));
        }
        let mut held = Vec::new();
        let mut missing = Vec::new();
        for partition in view.partitions.values() {
            match self.held.get(&partition.id) {
                Some(point) => held.push((partition.clone(), *point)),
                // A new partition may have entries on which the held ones depend.
                None => missing.push(partition.clone()),
            }
        }
        Ok(if missing.is_empty() { CutStep::Release(held) } else { CutStep::Hold(missing) })
    }

    /// Records that a leader holds its partition.
    pub fn on_held(&mut self, point: CutPoint) {
        self.held.insert(point.partition, point);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::metadata::{Change, single_node_view};
    use crate::cluster::topic::TopicConfig;

    fn create(view: &mut View, name: &str) {
        let name = name.parse().expect("a name");
        view.apply(view.version.next(), &Change::create_topic(name, TopicConfig::default()));
    }

    fn hold(cut: &mut Cut, view: &View) -> Vec<String> {
        let Ok(CutStep::Hold(partitions)) = cut.on_view(view) else { return Vec::new() };
        for one in &partitions {
            cut.on_held(CutPoint { partition: one.id, epoch: one.epoch, index: EntryIndex(1) });
        }
        partitions.iter().map(|one| one.topic.to_string()).collect()
    }

    #[test]
    fn partition_that_appears_during_the_holds_is_held_before_any_release() {
        let mut view = single_node_view();
        let mut cut = Cut::default();
        create(&mut view, "old");
        assert_eq!(hold(&mut cut, &view), ["old"]);
        create(&mut view, "new");
        assert_eq!(hold(&mut cut, &view), ["new"]);
        assert!(matches!(cut.on_view(&view), Ok(CutStep::Release(all)) if all.len() == 2));
    }

    #[test]
    fn holds_stay_below_the_timeout_of_a_publish() {
        assert_eq!(CutId::new(1, 0).hold_time(0), HOLD_MIN);
        assert_eq!(CutId::new(1, 9).hold_time(1_000_000), HOLD_MAX);
    }
}
