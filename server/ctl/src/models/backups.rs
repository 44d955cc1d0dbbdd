//! Models of backups, archives and restores.

use std::collections::BTreeMap;

use serde_json::Value;

use super::from_json::models;

models! {
    /// The response of `/backups`. Each item is a [`BackupSummary`].
    struct BackupList {
        backups: Vec<Value>,
    }

    /// A backup in a list.
    struct BackupSummary {
        name: Option<String>,
        time: Option<String>,
        topics: Option<u64>,
        messages: Option<u64>,
        bytes: Option<u64>,
        cluster_id: Option<String>,
        problem: Option<String>,
    }

    /// The contents of a backup.
    struct Backup {
        name: Option<String>,
        cluster_id: Option<String>,
        time: Option<String>,
        bytes: Option<u64>,
        uploaded_bytes: Option<u64>,
        subscriptions: Option<u64>,
        users: Option<u64>,
        schemas: Option<u64>,
        functions: Option<u64>,
        jobs: Option<u64>,
        connectors: Option<u64>,
        archived: Vec<BackedUpTopic>,
    }

    /// A topic in a backup.
    struct BackedUpTopic {
        topic: Option<String>,
        messages: Option<u64>,
        bytes: Option<u64>,
        newest_message: Option<String>,
        subscriptions: Option<Vec<String>>,
    }

    /// The response of `/backup-operations`. Each item is an [`Operation`].
    struct OperationList {
        operations: Vec<Value>,
    }

    /// The making, verification, deletion or restore of a backup.
    struct Operation {
        number: Option<u64>,
        kind: Option<String>,
        backup: Option<String>,
        cluster_id: Option<String>,
        location: Option<String>,
        status: Option<String>,
        phase: Option<String>,
        done_bytes: u64,
        total_bytes: u64,
        started_at: Option<String>,
        error: Option<String>,
        problems: Vec<String>,
        problem_count: Option<u64>,
    }

    /// The response of `/backup-schedules`. Each item is a [`Schedule`].
    struct ScheduleList {
        schedules: Vec<Value>,
    }

    /// A schedule of backups.
    struct Schedule {
        name: Option<String>,
        /// The interval in seconds.
        every: f64,
        keep: Option<u64>,
        location: Option<String>,
        last_backup_at: Option<String>,
        next_backup_at: Option<String>,
        failing: Option<bool>,
    }

    /// The sources that a restore should use.
    struct RestorePlan {
        cluster_id: Option<String>,
        has_archive: Option<bool>,
        /// The backup from which to restore the whole cluster.
        backup: Option<String>,
        /// The name of the backup for each topic that comes from one.
        topics: BTreeMap<String, String>,
        problems: Vec<String>,
    }

    /// The response of `/store/archives`. Each item is an [`Archive`].
    struct ArchiveList {
        archives: Vec<Value>,
    }

    /// The archive of one cluster.
    struct Archive {
        cluster_id: Option<String>,
        is_own: Option<bool>,
        nodes: Option<Vec<String>>,
        topics: Vec<String>,
        lost: Vec<String>,
        problem: Option<String>,
        has_catalog: bool,
    }

    /// The result of a switch to another object store.
    struct Adopted {
        cluster_id: Option<String>,
    }

    /// The result of verifying a part of an archived topic.
    struct ArchiveCheck {
        objects: Option<u64>,
        messages: Option<u64>,
        bytes: Option<u64>,
        problems: Vec<String>,
        next: Option<CheckPosition>,
    }

    /// The place at which a verification continues.
    struct CheckPosition {
        partition: Option<u64>,
        from: Option<u64>,
    }

    /// The result of restoring a topic.
    struct RestoredTopic {
        topic: Option<String>,
        message_count: Option<u64>,
        lost: Option<u64>,
        newest_message: Option<String>,
        subscriptions: Option<Vec<String>>,
        names_taken: Vec<String>,
        left_out: Option<u64>,
        expired: Option<u64>,
        aborted: Option<u64>,
    }

    /// The part of a restored topic that is still only in the archive of its source.
    struct CopyProgress {
        partitions_left: Option<u64>,
        bytes_left: Option<u64>,
        problem: Option<String>,
    }

    /// The counts of a restored access policy.
    struct RestoredAccess {
        roles: Option<u64>,
        users: Option<u64>,
        tokens: Option<u64>,
        quotas: Option<u64>,
        acls: Option<u64>,
    }

    /// The result of restoring schemas, functions, jobs and connectors.
    struct RestoredCatalog {
        schemas: Option<u64>,
        schema_problem: Option<String>,
        functions: Vec<CatalogEntry>,
        jobs: Vec<CatalogEntry>,
        connectors: Vec<CatalogEntry>,
    }

    /// The result of restoring one function, job or connector.
    struct CatalogEntry {
        name: Option<String>,
        status: Option<String>,
        detail: Option<String>,
        starts: Vec<RestoredStart>,
    }

    /// The offset at which a restored job or sink starts in a partition.
    struct RestoredStart {
        topic: Option<String>,
        partition: Option<u64>,
        offset: Option<u64>,
    }
}

impl Operation {
    pub(crate) fn is_running(&self) -> bool {
        self.status.as_deref() == Some("running")
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.status.as_deref() == Some("complete")
    }
}
