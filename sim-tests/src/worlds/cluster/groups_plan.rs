//! The part of a plan that `--groups` adds: consumer groups, key range moves, atomic appends and a
//! compacted topic.

use serde::{Deserialize, Serialize};

use crate::plan::SimRng;

/// RNG stream of this part of the plan.
const STREAM: u64 = 12_000;
/// RNG stream of the keyed topic's routing.
const ROUTING_STREAM: u64 = 12_001;
/// RNG stream that decides whether publishers use lanes.
const LANES_STREAM: u64 = 12_002;

/// The clients of groups, moves, appends and compaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct GroupsPlan {
    /// Initial number of partitions of the keyed topic.
    pub(crate) partitions: u32,
    /// Whether the keyed topic has modulo routing, so that it only grows.
    #[serde(default)]
    pub(crate) is_modulo: bool,
    /// Number of keyed publishers. Every second one numbers its messages.
    pub(crate) publishers: u64,
    /// Whether the other publishers send their ids in lanes (rule D9).
    #[serde(default)]
    pub(crate) has_lanes: bool,
    /// Number of clients that append batches. All but the third name a writer.
    pub(crate) appenders: u64,
    /// Number of batches per appender that are too large for one replication message.
    pub(crate) large_batches: u64,
    /// Whether the first message of each batch has a TTL. At feature level 10, no pack can hold
    /// such a batch, so each message gets an entry (rule A1).
    #[serde(default)]
    pub(crate) mixes_ttls: bool,
    /// Mean pause between two requests of a publisher or appender.
    pub(crate) pause_ms: u64,
    /// Mean pause between two resizes of the keyed topic.
    pub(crate) resize_pause_ms: u64,
    /// Percentage of moves during which a node that takes part fails. Joins and large batches are
    /// hit in the same way.
    pub(crate) aimed_percent: u64,
    pub(crate) ack_wait_ms: u64,
    pub(crate) session_timeout_ms: u64,
    /// The members of the group whose key order is checked.
    pub(crate) members: Vec<MemberPlan>,
    /// The members of the group whose offsets are committed and reset.
    pub(crate) committers: Vec<MemberPlan>,
    /// The clients of the plain subscription beside the groups.
    pub(crate) plain: Vec<MemberPlan>,
}

/// A consumer. In a group, it joins under a new member id whenever its previous life has ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MemberPlan {
    /// Whether it joins under an instance id.
    pub(crate) is_static: bool,
    /// Longest time until it leaves, crashes or becomes a zombie. Short lives make a rebalance
    /// storm.
    pub(crate) life_ms: u64,
    /// Most messages per pull, and most pulls that it pipelines before it settles them.
    pub(crate) count_max: u64,
    pub(crate) depth: u64,
    /// Longest time that it takes to process its pulls.
    pub(crate) work_ms: u64,
    /// Percentage of pulls whose response it loses, and of messages that it nacks.
    pub(crate) loses_percent: u64,
    pub(crate) nacks_percent: u64,
}

impl GroupsPlan {
    /// Samples the clients of a seed. Without `has_faults`, no fault is aimed at them. With
    /// `is_upgrade`, the cluster starts at feature level 10.
    pub(super) fn of_seed(seed: u64, has_faults: bool, is_upgrade: bool) -> Self {
        let rng = &mut SimRng::new(seed, STREAM);
        let ack_wait_ms = rng.pick(&[300, 1_000, 3_000]);
        let mut sample_members = |min, max| {
            let count = rng.range(min, max);
            (0..count).map(|_| MemberPlan::sample(rng, ack_wait_ms)).collect()
        };
        let members = sample_members(2, 4);
        let committers = sample_members(1, 2);
        let plain = sample_members(1, 2);
        Self {
            partitions: rng.pick(&[1, 2, 3, 4]),
            is_modulo: SimRng::new(seed, ROUTING_STREAM).percent(30),
            publishers: rng.range(1, 3),
            // A node that is still at level 10 forwards a late attempt without its lane.
            has_lanes: !is_upgrade && SimRng::new(seed, LANES_STREAM).percent(35),
            appenders: rng.range(1, 3),
            large_batches: rng.pick(&[0, 0, 1]),
            mixes_ttls: is_upgrade,
            pause_ms: rng.log_range(100, 500),
            resize_pause_ms: rng.log_range(300, 4_000),
            aimed_percent: rng.pick(&[0, 15, 40]) * u64::from(has_faults),
            ack_wait_ms,
            session_timeout_ms: rng.pick(&[1_000, 2_000, 4_000]),
            members,
            committers,
            plain,
        }
    }
}

impl MemberPlan {
    fn sample(rng: &mut SimRng, ack_wait_ms: u64) -> Self {
        Self {
            is_static: rng.percent(30),
            life_ms: rng.pick(&[500, 3_000, 8_000, 30_000]),
            count_max: rng.pick(&[1, 3, 10, 50]),
            depth: rng.pick(&[1, 1, 3]),
            work_ms: rng.pick(&[0, 20, 200, ack_wait_ms * 3 / 2]),
            loses_percent: rng.pick(&[0, 0, 5, 20]),
            nacks_percent: rng.pick(&[0, 5, 20]),
        }
    }
}
