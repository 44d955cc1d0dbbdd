//! The marks on rare branches of the product, and how often runs have hit them.

use std::collections::BTreeMap;

/// The marks of replication, failover, repair and tiering, which the partitions world can reach.
pub(crate) const PARTITION_MARKS: &[&str] = &[
    "backfill-refused",
    "backfill-written",
    "election-on-trust",
    "entry-repaired",
    "entry-unavailable",
    "follower-diverged",
    "follower-truncates",
    "handover-begun",
    "isr-addition-proposed",
    "isr-removal-proposed",
    "leader-fenced",
    "manifest-changed",
    "recovery-resumed",
    "short-log-queried-again",
    "snapshot-installed",
    "snapshot-started",
];

/// The marks that need a workload of the cluster world.
const WORKLOAD_MARKS: &[&str] = &[
    "classic-rebalance-begun",
    "compaction-ended",
    "connector-commit-repeated",
    "cut-held",
    "dead-letter-stored",
    "ending-transaction-loaded",
    "member-expired",
    "producer-fenced",
    "range-ceded",
    "revocation-awaited",
    "revocation-completed",
    "session-taken-over",
    "will-published",
];

/// The marks that a sweep of the job world must hit. Under 1 % of the short cluster runs reach them
/// during faults, so a cluster sweep of 500 seeds would often miss one by chance.
pub(crate) const JOB_MARKS: &[&str] = &["job-join-deferred", "job-replacement-advanced"];

/// The number of hits of each mark that was hit.
pub(crate) type MarkCounts = BTreeMap<&'static str, u64>;

/// Returns the names of all marks.
pub(crate) fn all_marks() -> Vec<&'static str> {
    [PARTITION_MARKS, WORKLOAD_MARKS, JOB_MARKS].concat()
}

/// Returns the marks that a sweep of the cluster world must hit.
pub(crate) fn cluster_marks() -> Vec<&'static str> {
    [PARTITION_MARKS, WORKLOAD_MARKS].concat()
}
