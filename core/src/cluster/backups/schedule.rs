//! Schedules of backups, in the catalog.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::name::BackupName;
use super::{key, records};
use crate::cluster::metadata::{SettingUpdate, SettingValue, View};
use crate::time::WallTime;

/// The maximum number of schedules.
pub const SCHEDULES_MAX: usize = 32;

const PREFIX: &str = "backup.schedule.";
/// The longest wait before a failed backup of a schedule is tried again.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(300);

/// A series of backups. This is a stored form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// The name, with which those of its backups start.
    pub name: BackupName,
    /// The interval between two backups.
    pub every: Duration,
    /// The number of its backups that are kept.
    pub keep: u32,
    /// The bucket or folder; `None` for the cluster's object store.
    pub location: Option<String>,
    /// The time at which the last backup was tried.
    pub tried: Option<WallTime>,
    /// The time of the last complete backup.
    pub completed: Option<WallTime>,
}

impl Schedule {
    /// Returns a schedule whose first backup is due at once.
    #[must_use]
    pub fn new(name: BackupName, every: Duration, keep: u32, location: Option<String>) -> Self {
        Self { name, every, keep, location, tried: None, completed: None }
    }

    /// Returns the schedules, sorted by name.
    pub fn all(view: &View) -> impl Iterator<Item = Self> {
        records(view, PREFIX)
    }

    /// Returns the schedule of this name.
    #[must_use]
    pub fn find(view: &View, name: &BackupName) -> Option<Self> {
        Self::all(view).find(|one| one.name == *name)
    }

    /// Returns the time of the next backup.
    #[must_use]
    pub fn due(&self) -> WallTime {
        let after = |time: Option<WallTime>, wait: Duration| {
            time.map_or(0, |time| time.0.saturating_add(wait.as_millis() as u64))
        };
        let retry = after(self.tried, self.every.min(RETRY_INTERVAL_MAX));
        WallTime(after(self.completed, self.every).max(retry))
    }

    /// Selects, from this schedule's complete backups and their times, those to delete.
    #[must_use]
    pub fn expired(&self, mut backups: Vec<(WallTime, BackupName)>) -> Vec<BackupName> {
        backups.sort();
        backups.into_iter().rev().skip(self.keep.max(1) as usize).map(|(_, name)| name).collect()
    }

    /// Returns the write that stores this schedule.
    #[must_use]
    pub fn to_update(&self, level: u32) -> SettingUpdate {
        (key(PREFIX, &self.name), Some(SettingValue::encode_bare(level, self)))
    }
}
