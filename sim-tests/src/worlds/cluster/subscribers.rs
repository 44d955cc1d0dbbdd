//! The subscriber plans of a cluster run: topics, start position, and acknowledgement behaviour.

use serde::{Deserialize, Serialize};

use crate::plan::{Filter, SimRng};

/// Range of ack deadlines, in milliseconds.
const ACK_WAIT_MS: (u64, u64) = (200, 8_000);
/// Latest time at which a subscriber starts.
const LATE_MS_MAX: u64 = 20_000;
/// Maximum number of topics per subscription.
const TOPICS_MAX: u64 = 3;

/// A durable subscription and its client, which sends requests to any node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClusterSubscriber {
    pub(crate) at_ms: u64,
    /// The numbers of the subscribed topics.
    pub(crate) topics: Vec<u64>,
    /// Whether the subscription starts at the next message instead of the earliest.
    pub(crate) latest: bool,
    pub(crate) ack_wait_ms: u64,
    /// Maximum number of deliveries per message, or `None` for the default.
    pub(crate) max_deliver: Option<u32>,
    /// Maximum number of messages per pull, and the longest time spent processing them.
    pub(crate) max: u64,
    pub(crate) work_ms: u64,
    /// Percentage of messages that the client nacks, and the longest redelivery delay that it
    /// requests.
    pub(crate) nacks_percent: u64,
    pub(crate) nack_delay_ms: u64,
    /// Percentage of pulls that the client never settles, so that their leases expire.
    pub(crate) forgets_percent: u64,
    /// Percentage of deliveries that the client sends to the dead-letter topic.
    #[serde(default)]
    pub(crate) rejects_percent: u64,
    #[serde(default)]
    pub(crate) filter: Option<Filter>,
    /// Whether the client's pulls prefetch.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) prefetches: bool,
}

/// Samples one to three subscribers over the given number of topics.
pub(super) fn sample(rng: &mut SimRng, topics: u64) -> Vec<ClusterSubscriber> {
    (0..rng.range(1, 3)).map(|_| sample_one(rng, topics)).collect()
}

fn sample_one(rng: &mut SimRng, topics: u64) -> ClusterSubscriber {
    let late = rng.percent(50);
    let first = rng.range(0, topics - 1);
    let named = rng.range(1, TOPICS_MAX);
    ClusterSubscriber {
        at_ms: if late { rng.range(0, LATE_MS_MAX) } else { 0 },
        topics: (first..first + named).map(|topic| topic % topics).collect(),
        latest: rng.percent(50),
        ack_wait_ms: rng.log_range(ACK_WAIT_MS.0, ACK_WAIT_MS.1),
        max_deliver: rng.pick(&[None, None, Some(2), Some(20)]),
        max: rng.log_range(1, 50),
        work_ms: rng.pick(&[0, 0, 100, 1_000]),
        nacks_percent: rng.pick(&[0, 0, 5, 30]),
        nack_delay_ms: rng.pick(&[0, 1_000]),
        forgets_percent: rng.pick(&[0, 0, 5, 30]),
        rejects_percent: 0,
        filter: None,
        prefetches: false,
    }
}
