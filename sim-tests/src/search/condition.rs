//! Named conditions on plans. They select the seeds that exercise a feature or fault without
//! running the other seeds.

use anyhow::anyhow;

use super::case::TestCase;
use crate::invariants::streams::Query;
use crate::limits::Limit;
use crate::plan;
use crate::plan::{NodePlan, ObjectStorePlan};
use crate::worlds::cluster;
use crate::worlds::cluster::{ClusterPlan, FEATURES, RecoveryKind, partitions};

/// Condition names, each with its predicate.
type Conditions<T> = &'static [(&'static str, fn(&T) -> bool)];

const OBJECT_STORE_CONDITIONS: Conditions<ObjectStorePlan> = &[
    ("object-store", |_| true),
    ("objects-lost", |plan| plan.lost_permille > 0),
    ("another-store", |plan| plan.astray_percent > 0),
    ("kept-for-long", |plan| plan.keep_ms > 60_000),
    ("small-segments", |plan| plan.segment_bytes < 2_000),
    ("slow-store", |plan| plan.answer_us_max > 100_000),
];

const NODE_CONDITIONS: Conditions<NodePlan> = &[
    ("ttl", |plan| plan.publishers.iter().any(|one| one.mix.ttl > 0)),
    ("delays", |plan| plan.publishers.iter().any(|one| one.mix.delay > 0)),
    ("priorities", |plan| plan.publishers.iter().any(|one| one.mix.priority > 0)),
    ("expected-offsets", |plan| plan.publishers.iter().any(|one| one.mix.expected > 0)),
    ("numbers", |plan| plan.publishers.iter().any(|one| one.numbered)),
    ("lanes", |plan| plan.publishers.iter().any(|one| one.has_lane)),
    ("long-messages", |plan| plan.publishers.iter().any(|one| one.payload_bytes_min > 64 << 10)),
    ("greedy-client", |plan| plan.greedy.is_some()),
    (cluster::MEMORY, |plan| plan.memory_limit.is_some()),
    ("filters", |plan| plan.subscribers.iter().any(|one| one.filter.is_some())),
    ("rejections", |plan| plan.subscribers.iter().any(|one| one.rejects_percent > 1)),
    ("late-pull", |plan| plan.subscribers.iter().any(|one| one.latest && one.idle_ms > 0)),
    ("retention", |plan| plan.keeping.iter().any(|one| one.retention_ms.is_some())),
    ("compaction", |plan| plan.keeping.iter().any(|one| one.compacts)),
    ("purges", |plan| plan.administrator.as_ref().is_some_and(|one| one.purges)),
    ("deletions", |plan| plan.administrator.as_ref().is_some_and(|one| one.deletes)),
    ("long-outage", |plan| plan.chaos_ms > 120_000),
    ("no-damage", |plan| !plan.faults.iter().any(|fault| fault.what.is_corruption())),
];

const CLUSTER_CONDITIONS: Conditions<ClusterPlan> = &[
    ("few-nodes", |plan| (3..=5).contains(&plan.starts_ms.len())),
    ("spare-nodes", |plan| (4..=7).contains(&plan.starts_ms.len())),
    ("copysets", |plan| (6..=9).contains(&plan.starts_ms.len())),
    ("zones", |plan| plan.zones > 1),
    ("snapshots", |plan| plan.snapshot_entries <= 16),
    ("cut-off-nodes", |plan| plan.lasting.iter().any(|fault| fault.cuts_nodes_off())),
    ("few-faults", |plan| plan.faults.len() < 20),
    ("slow-links", |plan| plan.link.latency_us.0 > 5_000),
    ("slow-subscriber", |plan| plan.subscribers.iter().any(|one| one.work_ms > one.ack_wait_ms)),
    ("many-changes", |plan| plan.change_pause_ms < 800),
    ("busy-clients", |plan| plan.pause_ms < 500),
    ("early-answers", |plan| plan.early > 1),
    ("tails", |plan| plan.newest_first_bytes == 0 && plan.early < 2),
    ("small-cache", |plan| plan.cache_bytes <= 1_000),
    ("old-logs", |plan| plan.age_ms > 0),
    ("ttl", |plan| plan.workload.ttls > 0),
    ("delays", |plan| plan.workload.delays > 0),
    ("priorities", |plan| plan.workload.priorities > 0),
    ("filters", |plan| plan.subscribers.iter().any(|one| one.filter.is_some())),
    ("pipeline", |plan| plan.workload.pipeline.is_some()),
    ("upgrade", |plan| !plan.upgrades_ms.is_empty()),
    ("large-batches", |plan| plan.groups.as_ref().is_some_and(|one| one.large_batches > 0)),
    ("mixed-ttls", |plan| plan.groups.as_ref().is_some_and(|one| one.mixes_ttls)),
    ("lanes", |plan| plan.groups.as_ref().is_some_and(|one| one.has_lanes)),
    ("modulo-growth", |plan| plan.groups.as_ref().is_some_and(|one| one.is_modulo)),
    ("tls-rollout", |plan| plan.security.as_ref().is_some_and(|one| one.rolls_out_tls)),
    ("weak-topic", |plan| plan.kafka.as_ref().is_some_and(|one| one.has_weak_topic)),
    ("coordinator-faults", |plan| plan.kafka.as_ref().is_some_and(|one| one.aimed_percent > 0)),
    ("session-faults", |plan| plan.mqtt.as_ref().is_some_and(|one| one.aimed_percent > 0)),
    ("task-faults", |plan| plan.streams.as_ref().is_some_and(|one| one.aimed_percent > 0)),
    ("chained-windows", |plan| plan.streams.as_ref().is_some_and(|one| one.has(Query::Timed))),
    ("chained-join", |plan| plan.streams.as_ref().is_some_and(|one| one.has(Query::Tiers))),
    ("chained-totals", |plan| plan.streams.as_ref().is_some_and(|one| one.has(Query::GrandTotal))),
    ("resized-stream", |plan| plan.streams.as_ref().is_some_and(|one| one.has(Query::Keyed))),
    ("replaced-jobs", |plan| {
        plan.streams.as_ref().is_some_and(|one| one.has(Query::ReplacedTotals))
    }),
    ("small-table-pages", |plan| plan.limits.has(Limit::TaskLoadPage)),
    ("evicted-pages", |plan| {
        plan.limits.has(Limit::TaskPageBytes) && plan.limits.has(Limit::TaskCacheBytes)
    }),
    ("frequent-sweeps", |plan| plan.limits.has(Limit::MqttSweepMs)),
    ("small-mailboxes", |plan| plan.limits.has(Limit::MqttMailbox)),
    ("id-lists", |plan| plan.limits.has(Limit::CheckpointBytes)),
    ("few-transactional-ids", |plan| plan.limits.has(Limit::TransactionalIds)),
    ("frequent-checkpoints", |plan| plan.checkpoint_entries <= 10),
    ("recovery", |plan| plan.recovery.is_some_and(RecoveryKind::uses_archive)),
    ("recovery-from-backup", |plan| plan.recovery == Some(RecoveryKind::Backup)),
    ("redrives", |plan| plan.recovery == Some(RecoveryKind::Redrives)),
    ("no-object-store", |plan| plan.bucket.is_none()),
];

/// Returns the condition name of a fault class, such as `clock-jump`.
fn class_condition(class: &str) -> String {
    class.replace(',', "").replace(' ', "-")
}

/// Parses a condition name. The error lists the valid names.
pub(crate) fn parse(name: &str) -> anyhow::Result<String> {
    fn names<T>(all: Conditions<T>) -> Vec<&'static str> {
        all.iter().map(|(name, _)| *name).collect()
    }
    let features = [
        names(OBJECT_STORE_CONDITIONS),
        names(NODE_CONDITIONS),
        names(CLUSTER_CONDITIONS),
        names(partitions::CONDITIONS),
    ]
    .concat();
    let optional = FEATURES.iter().map(|feature| feature.name).collect();
    let all = [features, optional, plan::classes(), cluster::classes()].concat();
    let mut all: Vec<String> = all.into_iter().map(class_condition).collect();
    all.sort();
    all.dedup();
    let unknown = || anyhow!("unknown condition; valid conditions are: {}", all.join(", "));
    all.iter().find(|known| *known == name).cloned().ok_or_else(unknown)
}

impl TestCase {
    /// Whether the plan meets the named condition.
    pub(crate) fn has(&self, name: &str) -> bool {
        fn meets<T>(all: Conditions<T>, name: &str, plan: &T) -> bool {
            all.iter().any(|(known, has)| *known == name && has(plan))
        }
        let (is_met, object_store, classes): (_, _, Vec<_>) = match self {
            Self::Ageing(plan) => return meets(partitions::CONDITIONS, name, &plan.cluster()),
            Self::Mirror(_) | Self::Protocols(_) | Self::Storage(_) | Self::Gossip(_) => {
                return false;
            }
            Self::Partitions(plan) => {
                let classes = plan.faults.iter().map(|fault| fault.what.class());
                (meets(partitions::CONDITIONS, name, plan), &None, classes.collect())
            }
            Self::Node(plan) => {
                let classes = plan.faults.iter().map(|fault| fault.what.class());
                (meets(NODE_CONDITIONS, name, plan), &plan.bucket, classes.collect())
            }
            Self::Cluster(plan) | Self::Third(cluster::MassFailurePlan { cluster: plan, .. }) => {
                let classes = plan.faults.iter().map(|fault| fault.what.class());
                let is_on = FEATURES.iter().any(|one| one.name == name && (one.is_on)(plan));
                (is_on || meets(CLUSTER_CONDITIONS, name, plan), &plan.bucket, classes.collect())
            }
        };
        is_met
            || object_store.as_ref().is_some_and(|plan| meets(OBJECT_STORE_CONDITIONS, name, plan))
            || classes.into_iter().any(|class| class_condition(class) == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_hold_for_some_seeds_only() {
        let node = |seed| TestCase::Node(NodePlan::of_seed(seed, false));
        let cluster = |seed| TestCase::Cluster(ClusterPlan::of_seed(seed, None, false));
        let cases: Vec<TestCase> = (0..50).flat_map(|seed| [node(seed), cluster(seed)]).collect();
        for name in ["object-store", "ttl", "zones", "power-failure-of-all-again-and-again"] {
            let count = cases.iter().filter(|case| case.has(name)).count();
            assert!(parse(name).is_ok() && (5..60).contains(&count), "{name}: {count}");
        }
        assert!(parse("bucket").is_err());
    }
}
