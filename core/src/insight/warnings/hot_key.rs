//! Detects a key that makes one partition much busier than the others of its topic.

use std::collections::{BTreeMap, VecDeque};

/// The messages per second below which a partition is not examined.
const RATE_MIN: f64 = 100.0;
/// The factor by which a partition must exceed the mean of the others.
const SKEW_MIN: f64 = 2.0;
/// The number of samples that are judged together. One alone may be a single producer's batch.
const SAMPLES: usize = 6;

/// Returns whether a partition's message rate stands out from that of its whole topic.
#[must_use]
pub fn is_skewed(rate: f64, topic_rate: f64, partitions: usize) -> bool {
    partitions > 1
        && rate >= RATE_MIN
        && rate >= SKEW_MIN * (topic_rate - rate) / (partitions - 1) as f64
}

/// The keys of some recent messages of one partition.
#[derive(Debug, Default)]
pub struct KeySamples(VecDeque<Vec<(u64, Option<u64>)>>);

impl KeySamples {
    /// Records the offset of each message, and the hash of its key if it has one.
    pub fn observe(&mut self, messages: Vec<(u64, Option<u64>)>) {
        self.0.push_front(messages);
        self.0.truncate(SAMPLES);
    }

    /// Returns the share of the key that most messages have, and its latest offset.
    #[must_use]
    pub fn hot_key(&self) -> Option<(f64, u64)> {
        let mut keys: BTreeMap<u64, (usize, u64)> = BTreeMap::new();
        for (offset, key) in self.0.iter().flatten().filter_map(|one| Some((one.0, one.1?))) {
            let (count, latest) = keys.entry(key).or_default();
            *count += 1;
            *latest = offset.max(*latest);
        }
        let total: usize = self.0.iter().map(Vec::len).sum();
        let (count, offset) = keys.into_values().max()?;
        let is_hot = self.0.len() == SAMPLES && count * 2 > total;
        is_hot.then_some((count as f64 / total as f64, offset))
    }
}
