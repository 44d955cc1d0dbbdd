//! The stable codes of health findings.

/// The kind of problem that a health check found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealthCode {
    /// The node has stopped.
    NodeStopped,
    /// The shards do not respond.
    ShardsUnresponsive,
    /// Messages are kept only in memory.
    StorageInMemory,
    /// The disk will soon be full.
    DiskNearlyFull,
    /// The disk is full, so publishes are rejected.
    DiskFull,
    /// A write to the disk does not finish.
    DiskStalled,
    /// Publishes wait for the disk.
    Overloaded,
    /// Replicas are corrupt, and are being repaired.
    ReplicasDamaged,
    /// Replicas are corrupt, and no other replica supplies the entries.
    PartitionsDamaged,
    /// The node does not serve all partitions that it leads yet.
    PartitionsNotServed,
    /// Messages are archived, but the node has no object store.
    ObjectStoreNotConfigured,
    /// The node's last probe of its object store or its last upload failed.
    ObjectStoreUnusable,
    /// The last attempt to archive some partitions failed.
    ArchivingFailed,
    /// Recently requested objects are missing or corrupt.
    ArchiveObjectsUnreadable,
    /// The node has not registered with a cluster since it started.
    NodeNotRegistered,
    /// Nodes of a release before 0.3.0 hold the feature level back, so this node serves no data.
    FeatureLevelTooLow,
    /// The metadata Raft group has no leader.
    NoClusterLeader,
    /// Nodes of the cluster are down.
    NodesDown,
    /// The node's clock differs from cluster time.
    ClockSkew,
    /// Seeds belong to another cluster.
    ForeignSeeds,
    /// The OpenID Connect provider or the LDAP directory fails.
    IdentityProviderUnusable,
    /// A certificate of the node expires soon.
    CertificateExpiring,
    /// A certificate of the node has expired, or is not valid yet.
    CertificateInvalid,
    /// A CA expires soon, or is outside its validity.
    CaExpiring,
    /// Changed TLS files were rejected.
    TlsReloadFailed,
    /// The audit log cannot be written.
    AuditLogUnwritable,
    /// Jobs, connectors or other actors wait, because their owners lack a grant or a quota.
    ActorsSuspended,
    /// The node reaches some peers only through a third node.
    LinksBroken,
    /// No replica can lead some partitions.
    PartitionsLeaderless,
    /// Partitions are below their minimum ISR.
    PartitionsFrozen,
    /// The entries of partitions that the node leads do not commit.
    CommitsStalled,
    /// Running replicas have not caught up for a minute.
    ReplicasBehind,
    /// Coordinators, jobs or connectors cannot read or store their state.
    TasksDown,
    /// Dead letters, job results or MQTT messages wait for another topic.
    ForwardingStuck,
    /// Splits or merges do not finish.
    RangeMovesStuck,
    /// MQTT coordinators have recently dropped messages.
    MessagesDropped,
    /// A table, or the number of topics or subscriptions, is close to its limit.
    NearLimit,
    /// SQL jobs have failed.
    JobsFailed,
    /// Connectors have failed, are retrying, or are degraded.
    ConnectorsFailing,
    /// Mirrors have failed, are retrying, or leave topics out.
    MirrorsFailing,
    /// Promotions or failbacks of mirrors are overdue, or have stopped.
    SwitchoversStuck,
    /// The latest backups of schedules have failed, or are overdue.
    BackupsFailing,
    /// Transactions have held readers back for longer than any timeout.
    TransactionsHanging,
    /// The memory budget has made dedup windows much shorter than normal.
    DedupWindowsShort,
    /// Retention has recently removed messages that waited for a retry.
    RetriesLost,
    /// A disk will be full if its trend continues.
    DiskFilling,
    /// Retention will delete unread messages, or does already.
    UnreadExpiring,
    /// A consumer makes no progress although messages wait.
    ConsumerStalled,
    /// A topic receives no messages although some are due.
    TopicSilent,
    /// Writes to a disk take long.
    DiskSlow,
    /// Round trips between two nodes take much longer than usual.
    LinkSlow,
    /// One key makes a partition much busier than the others.
    HotKey,
    /// SQL jobs have left out rows that exceed a limit.
    JobsIncomplete,
    /// SQL jobs run, but make no progress until they or their inputs are corrected.
    JobsStalled,
    /// Requests or batches of Kafka clients have recently exceeded a size limit of the node.
    KafkaRequestsTooLarge,
    /// The node is close to its memory limit, and rejects work that would add state.
    MemoryHigh,
    /// The node is at its memory limit, and rejects publishes.
    MemoryExhausted,
    /// Compactions in the object store have been due for an hour, or cannot cover all segments.
    CompactionBehind,
    /// Only nodes that are down have complete replicas of some partitions.
    PartitionsStranded,
    /// No node has a complete replica of some partitions.
    PartitionsLost,
    /// One of three or more zones has so many of the nodes that it holds a majority of the voters.
    ZonesUneven,
}

impl HealthCode {
    /// Returns the code as clients see it. They act on it, so it never changes.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NodeStopped => "node_stopped",
            Self::ShardsUnresponsive => "shards_unresponsive",
            Self::StorageInMemory => "storage_in_memory",
            Self::DiskNearlyFull => "disk_nearly_full",
            Self::DiskFull => "disk_full",
            Self::DiskStalled => "disk_stalled",
            Self::Overloaded => "overloaded",
            Self::ReplicasDamaged => "replicas_damaged",
            Self::PartitionsDamaged => "partitions_damaged",
            Self::PartitionsNotServed => "partitions_not_served",
            Self::ObjectStoreNotConfigured => "object_store_not_configured",
            Self::ObjectStoreUnusable => "object_store_unusable",
            Self::ArchivingFailed => "archiving_failed",
            Self::ArchiveObjectsUnreadable => "archive_objects_unreadable",
            Self::NodeNotRegistered => "node_not_registered",
            Self::FeatureLevelTooLow => "feature_level_too_low",
            Self::NoClusterLeader => "no_cluster_leader",
            Self::NodesDown => "nodes_down",
            Self::ClockSkew => "clock_skew",
            Self::ForeignSeeds => "foreign_seeds",
            Self::IdentityProviderUnusable => "identity_provider_unusable",
            Self::CertificateExpiring => "certificate_expiring",
            Self::CertificateInvalid => "certificate_invalid",
            Self::CaExpiring => "ca_expiring",
            Self::TlsReloadFailed => "tls_reload_failed",
            Self::AuditLogUnwritable => "audit_log_unwritable",
            Self::ActorsSuspended => "actors_suspended",
            Self::LinksBroken => "links_broken",
            Self::PartitionsLeaderless => "partitions_leaderless",
            Self::PartitionsFrozen => "partitions_frozen",
            Self::CommitsStalled => "commits_stalled",
            Self::ReplicasBehind => "replicas_behind",
            Self::TasksDown => "tasks_down",
            Self::ForwardingStuck => "forwarding_stuck",
            Self::RangeMovesStuck => "range_moves_stuck",
            Self::MessagesDropped => "messages_dropped",
            Self::NearLimit => "near_limit",
            Self::JobsFailed => "jobs_failed",
            Self::JobsIncomplete => "jobs_incomplete",
            Self::JobsStalled => "jobs_stalled",
            Self::ConnectorsFailing => "connectors_failing",
            Self::MirrorsFailing => "mirrors_failing",
            Self::SwitchoversStuck => "switchovers_stuck",
            Self::BackupsFailing => "backups_failing",
            Self::TransactionsHanging => "transactions_hanging",
            Self::DedupWindowsShort => "dedup_windows_short",
            Self::RetriesLost => "retries_lost",
            Self::DiskFilling => "disk_filling",
            Self::UnreadExpiring => "unread_expiring",
            Self::ConsumerStalled => "consumer_stalled",
            Self::TopicSilent => "topic_silent",
            Self::DiskSlow => "disk_slow",
            Self::LinkSlow => "link_slow",
            Self::MemoryHigh => "memory_high",
            Self::MemoryExhausted => "memory_exhausted",
            Self::CompactionBehind => "compaction_behind",
            Self::KafkaRequestsTooLarge => "kafka_requests_too_large",
            Self::HotKey => "hot_key",
            Self::PartitionsStranded => "partitions_stranded",
            Self::PartitionsLost => "partitions_lost",
            Self::ZonesUneven => "zones_uneven",
        }
    }
}
