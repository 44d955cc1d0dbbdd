//! Schedules: their settings, their backups, and the retention of those.

use std::time::Duration;

use sprawl_core::cluster::backups::{
    BackupName, BackupRef, Operation, OperationKind, SCHEDULES_MAX, Schedule,
};
use sprawl_core::cluster::metadata::View;
use sprawl_core::time::WallTime;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::{Caller, ServiceError};

use crate::Backups;
use crate::repository::Repository;
use crate::runner::{OperationRunner, change};

/// The longest name of a schedule, which leaves room for the time in those of its backups.
const NAME_BYTES_MAX: usize = 40;
const EVERY: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(366 * 86_400);
const KEEP_MAX: u32 = 1_000;
/// The time by which a backup may be late, besides one interval.
const LATENESS_MAX: Duration = Duration::from_secs(600);

/// The number of backups that a new schedule keeps.
const KEEP_DEFAULT: u32 = 7;

/// The settings of a schedule. An existing one keeps those that are `None`.
pub struct NewSchedule {
    /// The interval between two backups.
    pub every: Duration,
    /// The number of its backups that are kept.
    pub keep: Option<u32>,
    /// The bucket or folder; `Some(None)` is the object store.
    pub location: Option<Option<String>>,
}

impl Backups {
    /// Returns the schedules, sorted by name.
    pub async fn list_schedules(&self, caller: &Caller) -> Result<Vec<Schedule>, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        self.service.catch_up_view().await;
        Ok(Schedule::all(&self.service.view()).collect())
    }

    /// Creates a schedule, whose first backup is due at once, or changes one.
    pub async fn put_schedule(
        &self,
        caller: &Caller,
        name: BackupName,
        NewSchedule { every, keep, location }: NewSchedule,
    ) -> Result<Schedule, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        check_schedule(&name, every, keep.unwrap_or(KEEP_DEFAULT))?;
        self.service.catch_up_view().await;
        let location_in = |view: &View| match &location {
            Some(given) => given.clone(),
            None => Schedule::find(view, &name).and_then(|old| old.location),
        };
        let checked = location_in(&self.service.view());
        Repository::open(&self.service, checked.as_deref())?.names().await?;
        let plan = |view: &View| {
            let old = Schedule::find(view, &name);
            let keep = keep.or(old.as_ref().map(|old| old.keep)).unwrap_or(KEEP_DEFAULT);
            let mut schedule = Schedule::new(name.clone(), every, keep, location_in(view));
            match old {
                Some(old) if old.location == schedule.location => {
                    schedule.tried = old.tried;
                    schedule.completed = old.completed;
                }
                None if Schedule::all(view).count() >= SCHEDULES_MAX => {
                    let detail =
                        format!("the cluster has the maximum of {SCHEDULES_MAX} schedules");
                    return Err(ServiceError::Conflict(detail));
                }
                Some(_) | None => {}
            }
            Ok((change(vec![schedule.to_update(view.level)]), schedule))
        };
        self.service.edit_catalog(plan).await
    }

    /// Deletes a schedule. Its backups stay.
    pub async fn delete_schedule(
        &self,
        caller: &Caller,
        name: &BackupName,
    ) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let plan = |view: &View| {
            let missing = || ServiceError::NotFound(format!("there is no schedule '{name}'"));
            let (key, _) = Schedule::find(view, name).ok_or_else(missing)?.to_update(view.level);
            Ok((change(vec![(key, None)]), ()))
        };
        self.service.edit_catalog(plan).await
    }

    /// Returns the schedules whose latest backup has failed, or is overdue.
    pub fn failing_schedules(&self) -> Vec<BackupName> {
        let view = self.service.view();
        let now = self.service.now();
        let operations: Vec<Operation> = Operation::all(&view).collect();
        let is_failing = |schedule: &Schedule| {
            let mut own = operations.iter().rev().filter(|it| {
                let OperationKind::Backup { schedule: name, .. } = &it.kind else { return false };
                name.as_ref() == Some(&schedule.name)
            });
            let has_failed =
                own.find_map(|it| it.outcome.as_ref()).is_some_and(|it| !it.is_success());
            (schedule.tried.is_some() && has_failed) || is_overdue(schedule, now)
        };
        Schedule::all(&view).filter(is_failing).map(|schedule| schedule.name).collect()
    }

    pub(crate) async fn begin_scheduled(&self, schedule: &Schedule) -> Result<(), ServiceError> {
        let name = self.default_name(Some(&schedule.name));
        let backup = BackupRef::new(schedule.location.clone(), self.own_cluster()?, name);
        let kind = OperationKind::Backup { is_full: false, schedule: Some(schedule.name.clone()) };
        let record_attempt = |view: &View| {
            let Some(mut current) = Schedule::find(view, &schedule.name) else { return Vec::new() };
            current.tried = Some(self.service.now());
            vec![current.to_update(view.level)]
        };
        self.begin(kind, backup, None, record_attempt).await.map(drop)
    }
}

impl OperationRunner {
    /// Deletes the backups of a schedule beyond the number that it keeps.
    pub(crate) async fn expire_backups(&self, name: &BackupName) -> Result<(), ServiceError> {
        let Some(schedule) = Schedule::find(&self.service.view(), name) else { return Ok(()) };
        let cluster = self.operation.backup.cluster;
        let all = self.repository.summaries(cluster).await?.into_iter();
        let own = all.filter(|summary| summary.schedule.as_ref() == Some(name));
        let expired = schedule.expired(own.map(|summary| (summary.time, summary.name)).collect());
        if !expired.is_empty() {
            self.repository.delete(cluster, &expired, self.operation.number).await?;
        }
        Ok(())
    }
}

fn check_schedule(name: &BackupName, every: Duration, keep: u32) -> Result<(), ServiceError> {
    if name.as_str().len() > NAME_BYTES_MAX {
        return Err(ServiceError::invalid("name", format!("exceeds {NAME_BYTES_MAX} bytes")));
    }
    if !EVERY.contains(&every) {
        return Err(ServiceError::invalid("every", "must be between 1 s and 366 days"));
    }
    if !(1..=KEEP_MAX).contains(&keep) {
        return Err(ServiceError::invalid("keep", format!("must be between 1 and {KEEP_MAX}")));
    }
    Ok(())
}

/// Whether the next backup is late by more than one interval and [`LATENESS_MAX`].
fn is_overdue(schedule: &Schedule, now: WallTime) -> bool {
    let allowed = (2 * schedule.every + LATENESS_MAX).as_millis() as u64;
    let since = schedule.completed.or(schedule.tried);
    since.is_some_and(|at| now.0 > at.0 + allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    fn name(length: usize) -> BackupName {
        BackupName::try_from("a".repeat(length)).expect("a valid name")
    }

    fn minute(number: u64) -> WallTime {
        WallTime(number * 60_000)
    }

    #[test]
    fn backup_may_be_late_by_one_interval_and_ten_minutes() {
        let mut schedule = Schedule::new(name(5), HOUR, 1, None);
        schedule.completed = Some(minute(0));
        assert!(!is_overdue(&schedule, minute(130)));
        assert!(is_overdue(&schedule, minute(131)));
    }

    #[test]
    fn recent_attempt_does_not_hide_an_overdue_backup() {
        let mut schedule = Schedule::new(name(5), HOUR, 1, None);
        schedule.completed = Some(minute(0));
        schedule.tried = Some(minute(199));
        assert!(is_overdue(&schedule, minute(200)));
    }

    #[test]
    fn first_backup_is_timed_from_its_attempt() {
        let mut schedule = Schedule::new(name(5), HOUR, 1, None);
        assert!(!is_overdue(&schedule, minute(1_000)));
        schedule.tried = Some(minute(1_000));
        assert!(!is_overdue(&schedule, minute(1_130)));
        assert!(is_overdue(&schedule, minute(1_131)));
    }

    #[test]
    fn schedule_is_accepted_up_to_its_limits() {
        assert_eq!(check_schedule(&name(5), *EVERY.start(), 1), Ok(()));
        assert_eq!(check_schedule(&name(NAME_BYTES_MAX), *EVERY.end(), KEEP_MAX), Ok(()));
        assert!(check_schedule(&name(NAME_BYTES_MAX + 1), HOUR, 1).is_err());
        assert!(check_schedule(&name(5), Duration::from_millis(999), 1).is_err());
        assert!(check_schedule(&name(5), *EVERY.end() + HOUR, 1).is_err());
        assert!(check_schedule(&name(5), HOUR, 0).is_err());
        assert!(check_schedule(&name(5), HOUR, KEEP_MAX + 1).is_err());
    }
}
