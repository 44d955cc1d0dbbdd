//! The part of a plan that `--kafka` adds: producers, readers and group members. `--kafka-groups`,
//! `--kafka-admin`, `--kafka-defaults`, `--kafka-4` and `--shared-topics` extend it.

use serde::{Deserialize, Serialize};

use super::plan::ClusterPlan;
use crate::plan::SimRng;

/// RNG stream of this part of the plan.
const STREAM: u64 = 14_000;
/// RNG streams of the habits that all extensions give the clients, and of the processors.
const HABITS_STREAM: u64 = 14_001;
const PROCESSORS_STREAM: u64 = 14_002;
/// The RNG stream that decides on a topic with a weak durability level, and its share of the plans.
const WEAK_TOPIC_STREAM: u64 = 14_020;
const WEAK_TOPIC_PERCENT: u64 = 20;

/// The Kafka clients of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KafkaPlan {
    /// Number of transactional ids. Each has one producer at a time, and its own group.
    pub(crate) transactional_ids: u64,
    /// Number of members of each consumer group, and of the share group.
    pub(crate) members: u64,
    /// Mean pause between two operations of a client.
    pub(crate) pause_ms: u64,
    pub(crate) transaction_timeout_ms: u64,
    /// Percentage of commits during which the transaction coordinator is killed or paused.
    pub(crate) aimed_percent: u64,
    /// Percentage of requests during which a client stalls or loses its connection.
    #[serde(default)]
    pub(crate) broken_percent: u64,
    /// Whether producers compress their batches.
    #[serde(default)]
    pub(crate) compresses: bool,
    /// Number of group members that consume, transform and produce in transactions.
    #[serde(default)]
    pub(crate) processors: u64,
    /// The session and rebalance timeout of their group, if it is not the usual one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) processor_timeout_ms: Option<u64>,
    #[serde(default)]
    pub(crate) has_administrator: bool,
    /// Whether a client changes the cluster's defaults.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) changes_defaults: bool,
    /// Whether transactions also write tombstones, and topics that other features resize, trim and
    /// read.
    #[serde(default)]
    pub(crate) shares_topics: bool,
    /// Whether transactions follow KIP-890, and another group uses the protocol of KIP-848.
    #[serde(default)]
    pub(crate) is_kafka_4: bool,
    /// Whether a slow share consumer renews the locks of its records.
    #[serde(default)]
    pub(crate) renews_locks: bool,
    /// Whether a producer with `acks=all` writes to a topic with `durability: leader`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_weak_topic: bool,
}

impl KafkaPlan {
    /// Samples the clients of a seed.
    pub(super) fn of_seed(seed: u64, has_faults: bool) -> Self {
        let rng = &mut SimRng::new(seed, STREAM);
        Self {
            transactional_ids: rng.range(2, 3),
            members: rng.range(2, 3),
            pause_ms: rng.log_range(100, 400),
            transaction_timeout_ms: rng.pick(&[3_000, 6_000]),
            aimed_percent: rng.pick(&[0, 10, 30]) * u64::from(has_faults),
            broken_percent: 0,
            compresses: false,
            processors: 0,
            processor_timeout_ms: None,
            has_administrator: false,
            changes_defaults: false,
            shares_topics: false,
            is_kafka_4: false,
            renews_locks: false,
            has_weak_topic: SimRng::new(seed, WEAK_TOPIC_STREAM).percent(WEAK_TOPIC_PERCENT),
        }
    }

    /// Whether the final checks hold the nodes to their timeouts, which needs reliable links.
    pub(super) fn has_deadlines(&self) -> bool {
        self.processors > 0 || self.shares_topics
    }
}

impl ClusterPlan {
    /// Adds a Kafka group whose members use transactions.
    pub(crate) fn with_kafka_groups(self) -> Self {
        let processors = SimRng::new(self.seed, PROCESSORS_STREAM).range(2, 3);
        self.extend_kafka(|kafka| kafka.processors = processors)
    }

    /// Adds a client of Kafka's admin APIs.
    pub(crate) fn with_kafka_admin(self) -> Self {
        self.extend_kafka(|kafka| kafka.has_administrator = true)
    }

    /// Adds a client that changes the cluster's defaults.
    pub(crate) fn with_kafka_defaults(self) -> Self {
        self.extend_kafka(|kafka| kafka.changes_defaults = true)
    }

    /// Adds the group and transaction protocols of Kafka 4.
    pub(crate) fn with_kafka_4(self) -> Self {
        self.extend_kafka(|kafka| {
            kafka.is_kafka_4 = true;
            kafka.renews_locks = true;
        })
    }

    /// Makes other features use the topics of Kafka transactions.
    pub(crate) fn with_shared_topics(self) -> Self {
        self.extend_kafka(|kafka| kafka.shares_topics = true)
    }

    /// Whether the plan has the clients of `--shared-topics`.
    pub(crate) fn shares_topics(&self) -> bool {
        self.kafka.as_ref().is_some_and(|kafka| kafka.shares_topics)
    }

    fn extend_kafka(self, extend: impl FnOnce(&mut KafkaPlan)) -> Self {
        let mut plan = if self.kafka.is_some() { self } else { self.with_kafka() };
        let mut rng = SimRng::new(plan.seed, HABITS_STREAM);
        let kafka = plan.kafka.as_mut().expect("the plan has Kafka clients");
        kafka.broken_percent = rng.pick(&[0, 1, 3]);
        kafka.compresses = rng.percent(70);
        extend(kafka);
        plan
    }
}
