//! The health findings about partitions, their tasks and the limits of the metadata.

use sprawl_core::broker::integrity::ReplicaDamage;
use sprawl_core::cluster::creation::CreationPolicy;
use sprawl_core::cluster::metadata::View;
use sprawl_core::health::{Concern, ConcernKind, Occupancy};
use sprawl_core::ids::DiskId;

use super::health::{HealthFinding, Severity};
use super::health_code::HealthCode;
use super::repair::{describe_loss, name_entries};

/// Each kind of concern, with its code, its severity, what it means and what to do.
const CONCERNS: [(ConcernKind, HealthCode, Severity, &str, &str); 13] = [
    (
        ConcernKind::TransactionHanging,
        HealthCode::TransactionsHanging,
        Severity::Warning,
        "partitions have a transaction that does not end",
        "check `_sys.transactions`, or let the producer write a new transaction to them",
    ),
    (
        ConcernKind::Leaderless,
        HealthCode::PartitionsLeaderless,
        Severity::Warning,
        "partitions have no leader",
        "start the nodes of their replicas",
    ),
    (
        ConcernKind::Frozen,
        HealthCode::PartitionsFrozen,
        Severity::Warning,
        "partitions are below their minimum ISR, and reject publishes",
        "start or add nodes",
    ),
    (
        ConcernKind::CommitStalled,
        HealthCode::CommitsStalled,
        Severity::Critical,
        "partitions commit nothing",
        "check the disks and links of their replicas",
    ),
    (
        ConcernKind::ReplicaBehind,
        HealthCode::ReplicasBehind,
        Severity::Warning,
        "partitions have a replica that has not caught up",
        "stop no other node, and check that node's health and --copy-rate",
    ),
    (
        ConcernKind::TaskDown,
        HealthCode::TasksDown,
        Severity::Critical,
        "coordinators, jobs or connectors are down",
        "the other findings about these partitions give the cause",
    ),
    (
        ConcernKind::ForwardingStuck,
        HealthCode::ForwardingStuck,
        Severity::Warning,
        "partitions cannot pass messages on",
        "check the other topic's state and limits",
    ),
    (
        ConcernKind::MoveStuck,
        HealthCode::RangeMovesStuck,
        Severity::Warning,
        "key range moves do not finish",
        "check the receiving partitions, and the subscriptions that lag",
    ),
    (
        ConcernKind::MessagesDropped,
        HealthCode::MessagesDropped,
        Severity::Warning,
        "MQTT coordinators have recently dropped messages",
        "the metrics sprawl_mqtt_* give the reasons, such as retention or a deleted topic",
    ),
    (
        ConcernKind::RetriesLost,
        HealthCode::RetriesLost,
        Severity::Warning,
        "partitions have deleted messages that were leased or waited for a retry",
        "raise the topic's retention, or run more consumers; sprawl_trimmed_unacked counts them",
    ),
    (
        ConcernKind::NearLimit,
        HealthCode::NearLimit,
        Severity::Warning,
        "tables are close to their limits",
        "delete what is no longer used",
    ),
    (
        ConcernKind::DedupWindowShort,
        HealthCode::DedupWindowsShort,
        Severity::Warning,
        "partitions forget message ids early, so a late retry is stored twice",
        "raise --dedup-max-size",
    ),
    (
        ConcernKind::CompactionBehind,
        HealthCode::CompactionBehind,
        Severity::Warning,
        "partitions are over an hour behind with compaction, and keep old values",
        "check the object store and --archive-rate, or spread the keys over more partitions",
    ),
];

pub(super) fn check_concerns(view: &View, concerns: &[Concern]) -> Vec<HealthFinding> {
    let name = |concern: &Concern| {
        let partition = view.partitions.get(&concern.partition)?;
        let name = format!("{}/{}", partition.topic, partition.number);
        Some(if concern.detail.is_empty() { name } else { format!("{name} ({})", concern.detail) })
    };
    let finding = |(kind, code, severity, what, remedy)| {
        let names = concerns.iter().filter(|it| it.kind == kind).filter_map(name);
        let found = HealthFinding::listing(code, "partitions", (what, remedy), names)?;
        Some(HealthFinding { severity, ..found })
    };
    CONCERNS.into_iter().filter_map(finding).collect()
}

pub(super) fn check_damage(view: &View, me: DiskId, all: &[ReplicaDamage]) -> Vec<HealthFinding> {
    let is_stranded = |replica: &&ReplicaDamage| {
        let partition = view.partitions.get(&replica.partition);
        let is_led_elsewhere = partition.and_then(|it| it.led_by()).is_some_and(|it| it != me);
        !replica.lost.is_empty()
            || !is_led_elsewhere && (replica.is_offline || replica.unavailable > 0)
    };
    let name = |replica: &ReplicaDamage| {
        let lost = replica.lost.first().map(|lost| {
            format!(
                "no copy is left of entries {}: {}",
                name_entries(&lost.entries),
                describe_loss(lost)
            )
        });
        format!(
            "{}/{} ({})",
            replica.topic,
            replica.number,
            lost.as_ref().unwrap_or(&replica.reason)
        )
    };
    let (stranded, repairable): (Vec<_>, Vec<_>) = all.iter().partition(is_stranded);
    let finding = |code, remedy, replicas: Vec<&ReplicaDamage>| {
        HealthFinding::listing(
            code,
            "partitions",
            ("damaged", remedy),
            replicas.into_iter().map(name),
        )
    };
    let remedy = "start the other replicas' nodes; `sprawlctl store damage` lists all entries, and \
                  `sprawlctl store salvage` accepts their loss";
    let stranded = finding(HealthCode::PartitionsDamaged, remedy, stranded);
    let stranded = stranded.map(|found| HealthFinding { severity: Severity::Critical, ..found });
    let remedy = "they are repaired from other replicas; check the disk";
    finding(HealthCode::ReplicasDamaged, remedy, repairable).into_iter().chain(stranded).collect()
}

pub(super) fn check_metadata(view: &View, policy: CreationPolicy) -> Option<HealthFinding> {
    let limits = [
        Occupancy::new(
            "topics",
            view.topics.keys().filter(|it| !it.is_internal()).count(),
            policy.topics_max,
        ),
        Occupancy::new("subscriptions", view.subscriptions.len(), policy.subscriptions_max),
    ];
    let text = ("limits are close", "delete some, or raise --max-topics or --max-subscriptions");
    let close = limits.into_iter().filter_map(Occupancy::if_close);
    HealthFinding::listing(HealthCode::NearLimit, "cluster", text, close)
}
