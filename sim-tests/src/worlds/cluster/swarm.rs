//! The optional features of a cluster plan, and the seed's choice among them (swarm testing).
//!
//! A run with few features reaches deep states of those, and a run with many makes them meet.

use std::hash::Hasher;

use sprawl_core::digest::Digest;

use super::aimed::AimedFault;
use super::plan::ClusterPlan;
use super::waits::WaitsPlan;
use crate::coverage::marks::all_marks;
use crate::plan::SimRng;

/// RNG stream of the number of shards.
const SHARDS_STREAM: u64 = 17_000;

/// Something that the basic plan of a seed lacks.
pub(crate) struct Feature {
    /// The name of its flag and of its condition.
    pub(crate) name: &'static str,
    pub(crate) help: &'static str,
    /// Percentage of seeds that choose it. With 0, only its flag enables it.
    pub(super) percent: u64,
    enable: fn(ClusterPlan) -> ClusterPlan,
    pub(crate) is_on: fn(&ClusterPlan) -> bool,
}

/// All features, in the order in which they are enabled.
pub(crate) const FEATURES: &[Feature] = &[
    Feature {
        name: "lean",
        help: "Use three nodes, few clients, one ending, and one or two features by the seed",
        percent: 0,
        enable: ClusterPlan::lean,
        is_on: |plan| plan.is_lean,
    },
    Feature {
        name: "load",
        help: "Send load reports to the controller, so that it balances by load",
        percent: 10,
        enable: |plan| ClusterPlan { load: true, ..plan },
        is_on: |plan| plan.load,
    },
    Feature {
        name: "sizes",
        help: "Report the sizes of partitions, so that the controller balances by stored bytes",
        percent: 10,
        enable: |plan| ClusterPlan { sizes: true, ..plan },
        is_on: |plan| plan.sizes,
    },
    Feature {
        name: "backups",
        help: "Make and delete backups, and restore each into a new cluster",
        percent: 15,
        enable: ClusterPlan::with_backups,
        is_on: |plan| plan.backups,
    },
    Feature {
        name: "groups",
        help: "Add consumer groups, splits and merges, atomic appends and compaction",
        percent: 30,
        enable: ClusterPlan::with_groups,
        is_on: |plan| plan.groups.is_some(),
    },
    Feature {
        name: "kafka",
        help: "Add Kafka producers, transactions, readers and groups",
        percent: 10,
        enable: ClusterPlan::with_kafka,
        is_on: |plan| plan.kafka.is_some(),
    },
    Feature {
        name: "kafka-groups",
        help: "Add Kafka clients, and a group whose members use transactions",
        percent: 12,
        enable: ClusterPlan::with_kafka_groups,
        is_on: |plan| plan.kafka.as_ref().is_some_and(|one| one.processors > 0),
    },
    Feature {
        name: "kafka-admin",
        help: "Add Kafka clients, and one that uses the admin APIs",
        percent: 10,
        enable: ClusterPlan::with_kafka_admin,
        is_on: |plan| plan.kafka.as_ref().is_some_and(|one| one.has_administrator),
    },
    Feature {
        name: "kafka-defaults",
        help: "Add Kafka clients, and one that changes the cluster's defaults",
        percent: 8,
        enable: ClusterPlan::with_kafka_defaults,
        is_on: |plan| plan.kafka.as_ref().is_some_and(|one| one.changes_defaults),
    },
    Feature {
        name: "kafka-4",
        help: "Add Kafka clients with the group and transaction protocols of Kafka 4",
        percent: 12,
        enable: ClusterPlan::with_kafka_4,
        is_on: |plan| plan.kafka.as_ref().is_some_and(|one| one.is_kafka_4),
    },
    Feature {
        name: "shared-topics",
        help: "Add Kafka clients, and let other features use the topics of their transactions",
        percent: 12,
        enable: ClusterPlan::with_shared_topics,
        is_on: ClusterPlan::shares_topics,
    },
    Feature {
        name: "mqtt",
        help: "Add MQTT publishers, subscribers, wills and retained messages",
        percent: 15,
        enable: ClusterPlan::with_mqtt,
        is_on: |plan| plan.mqtt.is_some(),
    },
    Feature {
        name: "mqtt-fleet",
        help: "Add MQTT clients, and some that unsubscribe, share, expire and never return",
        percent: 15,
        enable: ClusterPlan::with_mqtt_fleet,
        is_on: |plan| plan.mqtt.as_ref().is_some_and(|one| one.fleet.is_some()),
    },
    Feature {
        name: "streams",
        help: "Add SQL jobs, their publishers and a source connector",
        percent: 25,
        enable: ClusterPlan::with_streams,
        is_on: |plan| plan.streams.is_some(),
    },
    Feature {
        name: "connectors",
        help: "Add the workers of a source and three sinks, with simulated outside systems",
        percent: 12,
        enable: ClusterPlan::with_connectors,
        is_on: |plan| plan.connectors.is_some(),
    },
    Feature {
        name: "sink-failovers",
        help: "Add the connectors, and promote a sink's standby while it is behind",
        percent: 8,
        enable: ClusterPlan::with_sink_failovers,
        is_on: |plan| plan.connectors.as_ref().is_some_and(|one| one.sink_failovers),
    },
    Feature {
        name: "schemas",
        help: "Add clients of the schema registry, and topics that require schemas",
        percent: 25,
        enable: ClusterPlan::with_schemas,
        is_on: |plan| plan.schemas.is_some(),
    },
    Feature {
        name: "lifecycle",
        help: "Add clients that change and delete things, stall, and give up halfway",
        percent: 20,
        enable: ClusterPlan::with_lifecycle,
        is_on: |plan| plan.lifecycle.is_some(),
    },
    Feature {
        name: "prefetch",
        help: "Make the subscribers prefetch",
        percent: 20,
        enable: ClusterPlan::with_prefetch,
        is_on: |plan| plan.subscribers.iter().any(|one| one.prefetches),
    },
    Feature {
        name: "security",
        help: "Add authentication, encryption and key rotation",
        percent: 30,
        enable: ClusterPlan::with_security,
        is_on: |plan| plan.security.is_some(),
    },
    Feature {
        name: ADAPTIVE,
        help: "Let nodes adapt to latency and reads, as with --adaptive-placement",
        percent: 15,
        enable: ClusterPlan::with_adaptive_placement,
        is_on: |plan| plan.adaptive,
    },
    Feature {
        name: SEGMENTS,
        help: "Run the production segment store instead of the model disk, and tear its writes",
        percent: 50,
        enable: ClusterPlan::with_segments,
        is_on: |plan| plan.segments.is_some(),
    },
    Feature {
        name: "shards",
        help: "Give each node two to four shards instead of one",
        percent: 75,
        enable: |plan| {
            let shards = SimRng::new(plan.seed, SHARDS_STREAM).range(2, 4) as u16;
            ClusterPlan { shards, ..plan }
        },
        is_on: |plan| plan.shards > 1,
    },
    Feature {
        name: "stripes",
        help: "Give each node eight shards and four stripes, on the model disk",
        percent: 0,
        enable: |plan| ClusterPlan { shards: 8, segments: None, ..plan },
        is_on: |plan| plan.shards > 4 && plan.segments.is_none(),
    },
    Feature {
        name: "small-limits",
        help: "Shrink some limits, page sizes and intervals of the nodes",
        percent: 40,
        enable: ClusterPlan::with_small_limits,
        is_on: |plan| !plan.limits.is_empty(),
    },
    Feature {
        name: "liveness",
        help: "Let some faults last, and require progress of the healthy majority",
        percent: 25,
        enable: ClusterPlan::with_lasting_faults,
        is_on: |plan| !plan.lasting.is_empty(),
    },
    Feature {
        name: "repair",
        help: "Damage all replicas in different places, and crash nodes during the repair",
        percent: 25,
        enable: |plan| ClusterPlan { repair: true, ..plan },
        is_on: |plan| plan.repair,
    },
    Feature {
        name: "routing",
        help: "Congest links and let nodes bypass them; with --load, report the zones of clients",
        percent: 15,
        enable: |plan| ClusterPlan { routing: true, ..plan },
        is_on: |plan| plan.routing,
    },
    Feature {
        name: "aimed",
        help: "Aim faults at nodes that have just taken a rare branch",
        percent: 30,
        enable: |plan| {
            if plan.faults.is_empty() {
                return plan;
            }
            ClusterPlan { aimed: AimedFault::sample(plan.seed, &all_marks()), ..plan }
        },
        is_on: |plan| !plan.aimed.is_empty(),
    },
    Feature {
        name: "overlap",
        help: "Purge under readers, and add clients and divergent logs to repairs and restores",
        percent: 40,
        enable: |plan| ClusterPlan { overlap: true, ..plan },
        is_on: |plan| plan.overlap,
    },
    Feature {
        name: "backlog",
        help: "Give one more topic thousands of messages, and a late subscriber",
        percent: 12,
        enable: ClusterPlan::with_backlog,
        is_on: |plan| plan.backlog.is_some(),
    },
    Feature {
        name: MEMORY,
        help: "Give the nodes a memory limit, and put them under pressure",
        percent: 20,
        enable: ClusterPlan::with_memory_pressure,
        is_on: |plan| plan.memory_limit.is_some(),
    },
];

/// The features that a single node has too.
pub(crate) const ADAPTIVE: &str = "adaptive";
pub(crate) const MEMORY: &str = "memory";
pub(crate) const SEGMENTS: &str = "segments";

/// A set of [`FEATURES`]. The empty set selects the basic plan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FeatureSet(u64);

impl FeatureSet {
    /// Returns the features that meet a condition.
    pub(crate) fn matching(is_member: impl Fn(&Feature) -> bool) -> Self {
        let members = FEATURES.iter().enumerate().filter(|(_, feature)| is_member(feature));
        Self(members.map(|(position, _)| 1 << position).sum())
    }

    /// Returns the features that a seed chooses. The name of each selects its RNG stream, so that
    /// adding a feature does not change the others.
    pub(crate) fn of_seed(seed: u64) -> Self {
        Self::matching(|feature| {
            let mut stream = Digest::default();
            stream.write(feature.name.as_bytes());
            SimRng::new(seed, stream.finish()).percent(feature.percent)
        })
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = &'static Feature> {
        let is_member = move |(position, _): &(usize, _)| self.0 & (1 << position) != 0;
        FEATURES.iter().enumerate().filter(is_member).map(|(_, feature)| feature)
    }

    pub(crate) fn contains(self, name: &str) -> bool {
        self.iter().any(|feature| feature.name == name)
    }
}

impl ClusterPlan {
    /// Enables features in a basic plan, and the checks of waits.
    pub(crate) fn with_features(mut self, features: FeatureSet) -> Self {
        self.waits = Some(WaitsPlan::of_seed(self.seed));
        features.iter().fold(self, |plan, feature| (feature.enable)(plan)).within_budget()
    }

    /// Returns the number of workloads that run beside the ordinary one.
    pub(crate) fn workloads(&self) -> u64 {
        let Self { groups, security, kafka, mqtt, streams, schemas, connectors, .. } = self;
        let protocols = [kafka.is_some(), mqtt.is_some(), schemas.is_some()];
        let others =
            [groups.is_some(), security.is_some(), streams.is_some(), connectors.is_some()];
        protocols.into_iter().chain(others).map(u64::from).sum()
    }

    /// Slows the workloads down, so that together they send about as many requests as one alone.
    /// Their aimed faults, which are shares of their requests, thin out in the same way.
    fn within_budget(mut self) -> Self {
        let sharers = self.workloads().max(1);
        let pauses = [
            self.groups.as_mut().map(|one| &mut one.pause_ms),
            self.security.as_mut().map(|one| &mut one.pause_ms),
            self.kafka.as_mut().map(|one| &mut one.pause_ms),
            self.mqtt.as_mut().map(|one| &mut one.pause_ms),
            self.streams.as_mut().map(|one| &mut one.pause_ms),
            self.connectors.as_mut().map(|one| &mut one.pause_ms),
            self.schemas.as_mut().map(|one| &mut one.pause_ms),
        ];
        pauses.into_iter().flatten().for_each(|pause_ms| *pause_ms *= sharers);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan_of(seed: u64) -> ClusterPlan {
        ClusterPlan::short_of_seed(seed, None, false).with_features(FeatureSet::of_seed(seed))
    }

    #[test]
    fn every_feature_is_on_in_some_seeds_and_off_in_others() {
        let plans: Vec<_> = (0..200).map(plan_of).collect();
        for Feature { name, is_on, .. } in FEATURES.iter().filter(|feature| feature.percent > 0) {
            let on = plans.iter().filter(|plan| is_on(plan)).count();
            assert!((8..180).contains(&on), "{name} is on in {on} of 200 seeds");
        }
    }

    #[test]
    fn most_seeds_combine_workloads() {
        for seeds in [100, 200, 500] {
            let combined = (0..seeds).filter(|seed| plan_of(*seed).workloads() >= 2).count();
            assert!(combined as u64 * 2 >= seeds, "{combined} of {seeds}");
        }
    }

    #[test]
    fn all_features_together_make_valid_plans_that_round_trip() {
        for seed in 0..100 {
            let plan = ClusterPlan::of_seed(seed, None, false);
            let plan = plan.with_features(FeatureSet::matching(|_| true));
            plan.validate().expect("the plan is valid");
            let text = serde_json::to_string(&plan).expect("a plan serializes");
            assert_eq!(serde_json::from_str::<ClusterPlan>(&text).ok(), Some(plan));
        }
    }

    #[test]
    fn workloads_share_one_budget() {
        let pause_ms = |names: &[&str]| {
            let features = FeatureSet::matching(|feature| names.contains(&feature.name));
            let plan = ClusterPlan::of_seed(1, None, false).with_features(features);
            plan.kafka.expect("it is enabled").pause_ms
        };
        assert_eq!(pause_ms(&["kafka", "mqtt", "groups"]), 3 * pause_ms(&["kafka"]));
    }
}
