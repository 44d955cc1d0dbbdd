//! The records of backups, verifications, deletions and restores, in the catalog.
//!
//! One operation runs at a time (rule BK4). These are stored forms.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::name::BackupName;
use super::{key, last_record, records};
use crate::cluster::metadata::{SettingUpdate, SettingValue, View};
use crate::ids::{Boot, ClusterId, DiskId, TopicName};
use crate::time::WallTime;

const PREFIX: &str = "backup.operation.";
/// The number of operations whose records are kept.
const OPERATIONS_MAX: usize = 16;
/// The maximum size of the problems in a record, and of one text in it, in bytes.
const PROBLEMS_BYTES_MAX: usize = 24 << 10;
const TEXT_BYTES_MAX: usize = 1 << 10;

/// Names a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRef {
    /// The bucket or folder; `None` for the cluster's object store.
    pub location: Option<String>,
    /// The cluster that was backed up.
    pub cluster: ClusterId,
    /// The backup's name.
    pub name: BackupName,
}

impl BackupRef {
    /// Names a backup.
    #[must_use]
    pub fn new(location: Option<String>, cluster: ClusterId, name: BackupName) -> Self {
        Self { location, cluster, name }
    }
}

/// The choices of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePlan {
    /// The topics to restore, each with its new name. Without any, the whole cluster is restored.
    pub topics: Vec<(TopicName, TopicName)>,
    /// Overrides the retention of the topics; `Some(None)` is forever.
    #[serde(with = "crate::wire::tagged::compact")]
    pub retention: Option<Option<Duration>>,
    /// Whether the restore of a whole cluster includes its users, roles, tokens, ACLs and quotas.
    pub has_access: bool,
}

/// The work of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationKind {
    /// Makes the backup.
    Backup {
        /// Whether to copy everything, and rely on no object of an earlier backup.
        is_full: bool,
        /// The schedule that started it.
        schedule: Option<BackupName>,
    },
    /// Reads and checks every object.
    Verify,
    /// Deletes the backup, and the objects that no other one uses.
    Delete,
    /// Restores the cluster, or some topics.
    Restore(RestorePlan),
}

/// The stage of a running operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The amount of work is not known yet.
    #[default]
    Preparing,
    /// Data is being copied into the backup.
    Copying,
    /// The backup's objects are being read and checked.
    Verifying,
    /// Data is being loaded into the partitions.
    Loading,
}

/// The progress of an operation in its phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The phase.
    pub phase: Phase,
    /// The bytes that are done.
    pub done: u64,
    /// The estimated bytes in all.
    pub total: u64,
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationOutcome {
    /// The time at which it ended.
    pub finished: WallTime,
    /// The reason why it stopped early.
    pub error: Option<String>,
    /// The first of the objects that are damaged, or of the things that were not restored.
    pub problems: Vec<String>,
    /// The number of problems, including those that are not listed.
    pub problem_count: u64,
}

impl OperationOutcome {
    /// Returns whether the operation did all of its work.
    #[must_use]
    pub fn is_success(&self) -> bool {
        self.error.is_none() && self.problem_count == 0
    }
}

/// The record of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The number of the operation in this cluster, from 1.
    pub number: u64,
    /// The work.
    pub kind: OperationKind,
    /// The backup that it concerns.
    pub backup: BackupRef,
    /// The boot of the node that runs it.
    pub runner: (DiskId, Boot),
    /// The time at which it began.
    pub started: WallTime,
    /// The progress that was last reported.
    pub progress: Progress,
    /// The result; `None` while it runs.
    pub outcome: Option<OperationOutcome>,
}

impl Operation {
    /// Returns the recorded operations, oldest first.
    pub fn all(view: &View) -> impl Iterator<Item = Self> {
        records(view, PREFIX)
    }

    /// Returns the operation that has not ended, if any.
    #[must_use]
    pub fn running(view: &View) -> Option<Self> {
        // Every partition asks this throughout a backup, so the older records are not decoded.
        last_record::<Self>(view, PREFIX).filter(|newest| newest.outcome.is_none())
    }

    /// Plans the start of an operation, and the removal of the oldest records.
    ///
    /// # Errors
    ///
    /// Returns the operation that is still running.
    pub fn begin(
        view: &View,
        (kind, backup): (OperationKind, BackupRef),
        runner: (DiskId, Boot),
        started: WallTime,
    ) -> Result<(Self, Vec<SettingUpdate>), Box<Self>> {
        if let Some(running) = Self::running(view) {
            return Err(Box::new(running));
        }
        let earlier: Vec<Self> = Self::all(view).collect();
        let number = earlier.last().map_or(1, |newest| newest.number + 1);
        let progress = Progress::default();
        let operation = Self { number, kind, backup, runner, started, progress, outcome: None };
        let oldest = earlier.iter().rev().skip(OPERATIONS_MAX - 1);
        let removals = oldest.map(|old| (old.to_update(view.level).0, None));
        let updates = removals.chain([operation.to_update(view.level)]).collect();
        Ok((operation, updates))
    }

    /// Returns whether the record in `view` still lets this operation's runner go on.
    #[must_use]
    pub fn is_current(&self, view: &View) -> bool {
        Self::running(view).is_some_and(|it| (it.number, it.runner) == (self.number, self.runner))
    }

    /// Returns the record with an outcome. Long texts are cut, so that it fits into a setting.
    #[must_use]
    pub fn ended(&self, finished: WallTime, error: Option<String>, problems: Vec<String>) -> Self {
        let problem_count = problems.len() as u64;
        let mut bytes = 0;
        let problems = problems.into_iter().map(shorten).take_while(|problem| {
            bytes += problem.len() + size_of::<u32>();
            bytes <= PROBLEMS_BYTES_MAX
        });
        let outcome = Some(OperationOutcome {
            finished,
            error: error.map(shorten),
            problems: problems.collect(),
            problem_count,
        });
        Self { outcome, ..self.clone() }
    }

    /// Returns the write that stores this record.
    #[must_use]
    pub fn to_update(&self, level: u32) -> SettingUpdate {
        let value = SettingValue::encode_bare(level, self);
        (key(PREFIX, format_args!("{:016x}", self.number)), Some(value))
    }
}

fn shorten(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
    text
}
