//! The JSON documents of backups, their operations and their schedules.

use serde::{Deserialize, Serialize};
use sprawl_core::cluster::backups::{self, OperationKind, Phase};
use sprawl_server_backups::{ListedBackup, RestoreSources, Summary, TopicSummary};
use sprawl_server_formats::duration::{Span, rfc3339};
use utoipa::ToSchema;

use crate::api::codec::schema::given;
use crate::api::codec::{integer, schema};

/// The contents of a backup.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct Backup {
    /// Name of the backup.
    name: Option<String>,
    /// Id of the cluster that was backed up.
    cluster_id: String,
    /// Time at which the backup started. All that was acknowledged before it is in the backup.
    time: String,
    /// Name of the schedule that made it, or `null`.
    schedule: Option<String>,
    /// Number of messages.
    messages: u64,
    /// Size of the backup's objects, in bytes.
    bytes: u64,
    /// Size of the objects that no earlier backup had, in bytes.
    uploaded_bytes: u64,
    /// Longest time for which the backup held acknowledgements back, in milliseconds.
    pause_ms: u64,
    /// Number of subscriptions and consumer groups.
    subscriptions: u64,
    /// Number of users.
    users: u64,
    /// Number of schemas.
    schemas: u64,
    /// Number of custom functions.
    functions: u64,
    /// Number of jobs.
    jobs: u64,
    /// Number of connectors.
    connectors: u64,
    /// The topics, sorted by name.
    archived: Vec<BackedUpTopic>,
}

/// One topic in a backup.
#[derive(Default, Serialize, ToSchema)]
struct BackedUpTopic {
    /// Topic name.
    topic: String,
    /// Number of messages.
    messages: u64,
    /// Size of their objects, in bytes.
    bytes: u64,
    /// For each partition, the offset below which all retained messages are in the backup.
    end_offsets: Vec<u64>,
    /// Timestamp of the newest message, or `null` if there is none.
    newest_message: Option<String>,
    /// The topic's subscriptions.
    subscriptions: Vec<String>,
}

/// The backups in one location.
#[derive(Serialize, ToSchema)]
pub(super) struct BackupList {
    /// The backups of all clusters, oldest first.
    pub(super) backups: Vec<BackupEntry>,
}

/// A backup in a list.
#[derive(Serialize, ToSchema)]
pub(super) struct BackupEntry {
    /// Name of the backup.
    name: String,
    /// Id of the cluster that was backed up.
    cluster_id: String,
    /// Whether that is this cluster.
    is_own: bool,
    /// Time at which the backup started, or `null` if it is unreadable.
    time: Option<String>,
    /// Name of the schedule that made it, or `null`.
    schedule: Option<String>,
    /// Number of topics.
    topics: usize,
    /// Number of messages.
    messages: u64,
    /// Size of the backup's objects, in bytes. Backups of one cluster share objects.
    bytes: u64,
    /// Size of the objects that no earlier backup had, in bytes.
    uploaded_bytes: u64,
    /// The reason why the backup is unreadable, or `null`.
    problem: Option<String>,
}

/// A request for a backup.
#[derive(Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct BackupRequest {
    /// Name of the backup. Defaults to one with the date and time.
    #[schema(value_type = Option<schema::BackupName>, inline)]
    pub(super) name: Option<String>,
    /// `s3://BUCKET/PREFIX`, or the absolute path of a folder. Defaults to the object store.
    pub(super) location: Option<String>,
    /// Whether to copy everything, and share no object with earlier backups.
    pub(super) full: bool,
    /// Whether to skip archiving your topics first. This saves requests to the object store, and
    /// the backup is still complete.
    pub(super) no_archive: bool,
}

/// A request for a restore.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RestoreRequest {
    /// The topics to restore. Without any, the whole cluster is restored, which must be empty.
    #[serde(default)]
    pub(super) topics: Vec<RestoredName>,
    /// New retention of the topics, which counts from the restore.
    /// `null` retains messages forever. Defaults to the setting in the backup.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<schema::Span>, inline)]
    pub(super) retention: Option<Option<Span>>,
    /// Whether a whole cluster gets its users, roles, API tokens, ACLs and quotas. Defaults to
    /// `true`.
    pub(super) access: Option<bool>,
}

/// A topic to restore.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RestoredName {
    /// Name of the topic in the backup.
    #[schema(value_type = schema::Name, inline)]
    pub(super) topic: String,
    /// Name of the restored topic. Defaults to the same.
    #[serde(default, rename = "as")]
    #[schema(value_type = Option<schema::Name>, inline)]
    pub(super) target: Option<String>,
}

/// A restore that names no backup.
#[derive(Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RestoreQuestion {
    /// Id of the cluster to restore from. Defaults to the only other one in the object store.
    #[schema(value_type = Option<schema::Hexadecimal>, inline)]
    pub(super) cluster_id: Option<String>,
    /// The topics to restore. Defaults to all.
    #[schema(value_type = Vec<schema::Name>, inline)]
    pub(super) topics: Vec<String>,
    /// The time to restore to (RFC 3339). Defaults to the latest state.
    pub(super) until: Option<String>,
}

/// The backups that a restore should use.
#[derive(Serialize, ToSchema)]
pub(super) struct RestoreAdvice {
    /// Id of the cluster whose backups these are, or `null` if none applies.
    cluster_id: Option<String>,
    /// Whether the remaining topics can be restored from the archive.
    has_archive: bool,
    /// The backup to restore as a whole, instead of anything else, or `null`.
    backup: Option<String>,
    /// For each topic that should come from a backup, the name of that backup.
    topics: std::collections::BTreeMap<String, String>,
    /// The data that such a restore is known to leave out.
    problems: Vec<String>,
}

/// The recent operations.
#[derive(Serialize, ToSchema)]
pub(super) struct BackupOperationList {
    /// Always `true`.
    pub(super) supported: bool,
    /// The last 16 operations, oldest first.
    pub(super) operations: Vec<BackupOperation>,
}

/// A backup, verification, deletion or restore.
#[derive(Serialize, ToSchema)]
pub(super) struct BackupOperation {
    /// Number of the operation in this cluster.
    number: u64,
    /// `backup`, `verify`, `delete` or `restore`.
    kind: &'static str,
    /// Name of the backup.
    backup: String,
    /// Id of the cluster that was backed up.
    cluster_id: String,
    /// The bucket or folder, or `null` for the object store.
    location: Option<String>,
    /// `running`, `complete` or `failed`.
    status: &'static str,
    /// `preparing`, `copying`, `verifying` or `loading`.
    phase: &'static str,
    /// Bytes of this phase that are done.
    done_bytes: u64,
    /// Estimated bytes of this phase.
    total_bytes: u64,
    /// Time at which it began.
    started_at: String,
    /// Time at which it ended, or `null`.
    finished_at: Option<String>,
    /// The reason why it stopped early, or `null`.
    error: Option<String>,
    /// The first of the objects that are damaged, or of the things that were not restored.
    problems: Vec<String>,
    /// Number of problems, including those that are not listed.
    problem_count: u64,
}

/// The settings of a schedule.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct BackupScheduleSettings {
    /// Interval between two backups.
    #[schema(value_type = schema::Span, inline)]
    pub(super) every: Span,
    /// Number of its backups to keep. If omitted, it stays as it is, or is 7 for a new schedule.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(minimum = 1, maximum = 1000)]
    pub(super) keep: Option<u32>,
    /// `s3://BUCKET/PREFIX`, or the absolute path of a folder that all nodes share. `null` means
    /// the object store, which is the default. If omitted, it stays as it is.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<String>)]
    pub(super) location: Option<Option<String>>,
}

/// The schedules.
#[derive(Serialize, ToSchema)]
pub(super) struct BackupScheduleList {
    /// The schedules, sorted by name.
    pub(super) schedules: Vec<BackupSchedule>,
}

/// A series of backups.
#[derive(Serialize, ToSchema)]
pub(super) struct BackupSchedule {
    /// Name of the schedule.
    name: String,
    /// Interval between two backups, in seconds.
    every: f64,
    /// Number of its backups that are kept.
    keep: u32,
    /// The bucket or folder, or `null` for the object store.
    location: Option<String>,
    /// Time of its last complete backup, or `null`.
    last_backup_at: Option<String>,
    /// Time of its next backup, or `null` if the first one is due.
    next_backup_at: Option<String>,
    /// Whether its latest backup has failed, or is overdue.
    failing: bool,
}

impl From<Summary> for Backup {
    fn from(summary: Summary) -> Self {
        let Summary { bytes, uploaded_bytes, subscriptions, users, .. } = summary;
        let Summary { schemas, functions, jobs, connectors, .. } = summary;
        let topic = |topic: TopicSummary| BackedUpTopic {
            topic: topic.name.to_string(),
            messages: topic.messages,
            bytes: topic.bytes,
            end_offsets: topic.offsets.iter().map(|(_, end)| end.0).collect(),
            newest_message: topic.newest.map(rfc3339),
            subscriptions: topic.subscriptions.iter().map(ToString::to_string).collect(),
        };
        Self {
            name: Some(summary.name.to_string()),
            cluster_id: summary.cluster.to_string(),
            time: rfc3339(summary.time),
            schedule: summary.schedule.map(|name| name.to_string()),
            messages: summary.topics.iter().map(|topic| topic.messages).sum(),
            bytes,
            uploaded_bytes,
            pause_ms: summary.pause_millis,
            subscriptions,
            users,
            schemas,
            functions,
            jobs,
            connectors,
            archived: summary.topics.into_iter().map(topic).collect(),
        }
    }
}

impl BackupEntry {
    pub(super) fn new(listed: ListedBackup, is_own: bool) -> Self {
        let summary = listed.summary.as_ref().ok();
        let topics = summary.map_or(&[][..], |it| &it.topics);
        Self {
            name: listed.name.to_string(),
            cluster_id: listed.cluster.to_string(),
            is_own,
            time: summary.map(|it| rfc3339(it.time)),
            schedule: summary.and_then(|it| it.schedule.as_ref()).map(ToString::to_string),
            topics: topics.len(),
            messages: topics.iter().map(|topic| topic.messages).sum(),
            bytes: summary.map_or(0, |it| it.bytes),
            uploaded_bytes: summary.map_or(0, |it| it.uploaded_bytes),
            problem: listed.summary.as_ref().err().cloned(),
        }
    }
}

impl From<RestoreSources> for RestoreAdvice {
    fn from(sources: RestoreSources) -> Self {
        let topics = sources.topics.iter().map(|(topic, it)| (topic.to_string(), it.to_string()));
        Self {
            cluster_id: sources.cluster.map(|id| id.to_string()),
            has_archive: sources.has_archive,
            backup: sources.whole.map(|name| name.to_string()),
            topics: topics.collect(),
            problems: sources.problems,
        }
    }
}

impl From<backups::Operation> for BackupOperation {
    fn from(operation: backups::Operation) -> Self {
        let backups::Operation { number, kind, backup, started, progress, outcome, .. } = operation;
        Self {
            number,
            kind: match kind {
                OperationKind::Backup { .. } => "backup",
                OperationKind::Verify => "verify",
                OperationKind::Delete => "delete",
                OperationKind::Restore(_) => "restore",
            },
            backup: backup.name.to_string(),
            cluster_id: backup.cluster.to_string(),
            location: backup.location,
            status: match &outcome {
                None => "running",
                Some(outcome) if outcome.is_success() => "complete",
                Some(_) => "failed",
            },
            phase: match progress.phase {
                Phase::Copying => "copying",
                Phase::Verifying => "verifying",
                Phase::Loading => "loading",
                Phase::Preparing => "preparing",
            },
            done_bytes: progress.done,
            total_bytes: progress.total,
            started_at: rfc3339(started),
            finished_at: outcome.as_ref().map(|it| rfc3339(it.finished)),
            error: outcome.as_ref().and_then(|it| it.error.clone()),
            problem_count: outcome.as_ref().map_or(0, |it| it.problem_count),
            problems: outcome.map(|it| it.problems).unwrap_or_default(),
        }
    }
}

impl BackupSchedule {
    pub(super) fn new(schedule: backups::Schedule, failing: &[backups::BackupName]) -> Self {
        Self {
            name: schedule.name.to_string(),
            every: schedule.every.as_secs_f64(),
            keep: schedule.keep,
            last_backup_at: schedule.completed.map(rfc3339),
            next_backup_at: schedule.tried.map(|_| rfc3339(schedule.due())),
            failing: failing.contains(&schedule.name),
            location: schedule.location,
        }
    }
}
