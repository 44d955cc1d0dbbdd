//! Pausing, resuming, taking over and dropping jobs.

use std::time::Duration;

use sprawl_core::cluster::access::Action;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{CatalogChange, SettingKey, SettingUpdate, View};
use sprawl_core::error::{Refused, SettingsError};
use sprawl_core::tasks::jobs::LARGE_STATE_BYTES_MAX;
use sprawl_server_formats::size;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::{Caller, ServiceError};

use super::former_writers;
use super::job::{JobEntry, check_name, no_job};
use super::job_status::{JobInfo, JobState};
use super::notations::record_last;
use crate::Jobs;

/// The maximum number of times that a resumed job's status is read again while it shows a failure.
const RESUME_READS_MAX: u32 = 5;
/// The interval between those reads.
const RESUME_READ_INTERVAL: Duration = Duration::from_millis(100);

/// The effect of a change, which decides who may make it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Intent {
    Run,
    Pause,
    Drop,
}

impl Jobs {
    /// Pauses a job. It keeps its state and its positions.
    pub async fn pause_job(&self, caller: &Caller, name: &str) -> Result<JobInfo, ServiceError> {
        let job = self
            .change_job(caller, name, Intent::Pause, |job, _| job.control.is_paused = true)
            .await?;
        Ok(self.inspect_job(job).await)
    }

    /// Resumes a paused or failed job, optionally with a new limit on each task's state. For a
    /// running job, it accepts the missing rows that the status reports.
    pub async fn resume_job(
        &self,
        caller: &Caller,
        name: &str,
        state_bytes_max: Option<u64>,
    ) -> Result<JobInfo, ServiceError> {
        state_bytes_max.map_or(Ok(()), check_state_limit)?;
        let before = self.job_to_change(caller, name, Intent::Run).await?;
        let before = before.ok_or_else(|| no_job(name))?;
        let accepts_rows = self.is_running_incomplete(&before).await;
        let resume = |job: &mut JobEntry, updates: &mut Vec<SettingUpdate>| {
            let is_unchanged = job.control == before.control && job.revision == before.revision;
            job.control.is_paused = false;
            job.control.resumes += 1;
            job.control.state_bytes_max = state_bytes_max.unwrap_or(job.control.state_bytes_max);
            if accepts_rows && is_unchanged {
                updates.push(job.control.to_acceptance(&job.topic, self.service.view().level));
            }
        };
        let mut info =
            self.inspect_job(self.change_job(caller, name, Intent::Run, resume).await?).await;
        // A task shows its old failure until its node has applied the change.
        for _ in 0..RESUME_READS_MAX {
            if info.state != JobState::Failed {
                break;
            }
            tokio::time::sleep(RESUME_READ_INTERVAL).await;
            info = self.inspect_job(info.job).await;
        }
        Ok(info)
    }

    /// Makes the caller the owner of a job. It keeps its state and its positions.
    pub async fn take_job(&self, caller: &Caller, name: &str) -> Result<JobInfo, ServiceError> {
        self.job_to_change(caller, name, Intent::Run).await?.ok_or_else(|| no_job(name))?;
        let owner = self.service.actors().new_owner(caller)?;
        let take = |job: &mut JobEntry, _: &mut Vec<SettingUpdate>| job.owner = Some(owner.clone());
        Ok(self.inspect_job(self.change_job(caller, name, Intent::Run, take).await?).await)
    }

    /// Deletes a job and its state, but not its output and errors topics.
    pub async fn drop_job(&self, caller: &Caller, name: &str) -> Result<(), ServiceError> {
        let job = self.job_to_change(caller, name, Intent::Drop).await?;
        self.delete_job(&job.ok_or_else(|| no_job(name))?).await
    }

    /// Finds a job that the caller may change.
    pub(super) async fn job_to_change(
        &self,
        caller: &Caller,
        name: &str,
        intent: Intent,
    ) -> Result<Option<JobEntry>, ServiceError> {
        let owner = JobEntry::find(&self.service.view(), name).and_then(|job| job.owner);
        if !self.service.actors().is_owner(caller, owner.as_ref()) {
            self.service.access().authorize(caller, Need::AnyGrant(Action::Manage))?;
        }
        check_name(name)?;
        self.service.await_first_level().await;
        self.service.sync_catalog().await?;
        self.changeable_job(caller, &self.service.view(), name, intent)
    }

    pub(super) async fn delete_job(&self, job: &JobEntry) -> Result<(), ServiceError> {
        let schemas = self.service.schemas().cache().clone();
        // The topic keeps what its rows need from the job.
        let last_updates = |view: &View| -> Vec<_> {
            let mark = former_writers::mark(view, &job.definition.output);
            mark.into_iter().chain(record_last(&schemas, view, &job.definition)).collect()
        };
        if !last_updates(&self.service.view()).is_empty() {
            let change = |updates| CatalogChange { updates, topics: Vec::new() };
            let plan = |view: &View| Ok((change(last_updates(view)), ()));
            match self.service.edit_catalog(plan).await {
                // A full catalog must not prevent the deletion that makes room in it.
                Ok(()) | Err(ServiceError::Refused(Refused::Settings(_))) => {}
                Err(error) => return Err(error),
            }
        }
        let request = ControlRequest::DeleteTopic { name: job.topic.clone() };
        self.service.change_metadata(request).await.map_err(|error| name_the_job(error, &job.name))
    }

    /// Returns whether a job runs and reports missing rows. A resume in any other state has another
    /// purpose, and a failure hides that report.
    async fn is_running_incomplete(&self, job: &JobEntry) -> bool {
        if job.control.is_paused {
            return false;
        }
        let info = self.inspect_job(job.clone()).await;
        info.state == JobState::Running && info.is_incomplete
    }

    /// Stores a job's changed controls and owner, together with the writes that `change` adds.
    async fn change_job(
        &self,
        caller: &Caller,
        name: &str,
        intent: Intent,
        change: impl Fn(&mut JobEntry, &mut Vec<SettingUpdate>),
    ) -> Result<JobEntry, ServiceError> {
        // A denial is recorded once here, not at each attempt of the change.
        self.job_to_change(caller, name, intent).await?.ok_or_else(|| no_job(name))?;
        let plan = |view: &View| {
            let mut job =
                self.changeable_job(caller, view, name, intent)?.ok_or_else(|| no_job(name))?;
            let previous = job.owner.clone();
            let mut updates = Vec::new();
            change(&mut job, &mut updates);
            updates.push(job.control.to_update(&job.topic, view.level));
            if job.owner != previous {
                updates.push(
                    SettingKey::task_owner(&job.topic).set_owner(job.owner.as_ref(), view.level),
                );
            }
            Ok((CatalogChange { updates, topics: Vec::new() }, job))
        };
        self.service.edit_catalog(plan).await.map_err(|error| name_the_job(error, name))
    }

    fn changeable_job(
        &self,
        caller: &Caller,
        view: &View,
        name: &str,
        intent: Intent,
    ) -> Result<Option<JobEntry>, ServiceError> {
        if let Some(job) = JobEntry::find(view, name)
            && intent != Intent::Run
            && (self.service.actors().is_owner(caller, job.owner.as_ref())
                || intent == Intent::Drop && self.may_reclaim_name(caller, view, &job))
        {
            return Ok(Some(job));
        }
        let job = self.authorized_job(caller, view, name, |t| Need::Topics(Action::Manage, t))?;
        if let Some(job) = &job {
            self.authorize_existing_job(caller, &job.definition, intent == Intent::Run)?;
        }
        Ok(job)
    }
}

/// Checks a limit on the state of each task.
pub(super) fn check_state_limit(bytes: u64) -> Result<(), ServiceError> {
    if (1..=LARGE_STATE_BYTES_MAX).contains(&bytes) {
        return Ok(());
    }
    let reason = format!("must be from 1 byte to {}", size::render(LARGE_STATE_BYTES_MAX));
    Err(ServiceError::invalid("state_limit", reason))
}

/// Reports that a job's topic has been deleted as the absence of the job.
fn name_the_job(error: ServiceError, name: &str) -> ServiceError {
    let is_missing = matches!(
        error,
        ServiceError::Refused(Refused::NoTopic(_) | Refused::Settings(SettingsError::NoOwner(_)))
    );
    if is_missing { no_job(name) } else { error }
}
