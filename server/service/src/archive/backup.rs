//! The first step of a backup: archives every partition up to now, then the metadata (rule O12).

use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sprawl_core::broker::command::{
    BackupCommand, BackupProgress, Command, CommandResponse, PartitionCommand,
};
use sprawl_core::broker::request::Request;
use sprawl_core::cluster::metadata::{CatalogChange, SettingKey, SettingScope, SettingValue, View};
use sprawl_core::error::Refused;
use sprawl_core::ids::TopicName;
use sprawl_core::time::WallTime;
use tokio::time::{Instant, sleep};

use super::Archives;
use crate::groups::commands::{CONCURRENT_COMMANDS_MAX, bad_reply};
use crate::{ServiceError, response};

/// The longest time for which a step may keep failing, as during a change of leader.
const FAILURE_WAIT_MAX: Duration = Duration::from_secs(15);
/// The longest time for which a complete backup waits for a controller to record its time.
const RECORD_WAIT_MAX: Duration = Duration::from_secs(60);
/// The interval at which a partition's leader is asked whether it is done.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The pause before a failed step is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The cluster setting that holds the time of the last complete backup.
const LAST_BACKUP: &str = "backup.time";

impl Archives<'_> {
    /// Records the time of a complete backup, and retries during a change of controller.
    pub async fn record_backup(self, time: WallTime) {
        let record = |view: &View| {
            let time = SettingValue::Number(last_backup(view).unwrap_or(0).max(time.0));
            let updates = vec![(last_backup_key(), Some(time))];
            Ok::<_, ServiceError>((CatalogChange { updates, topics: Vec::new() }, ()))
        };
        let started = Instant::now();
        while let Err(error) = self.service.edit_catalog(record).await {
            let is_transient = matches!(
                error,
                ServiceError::OutcomeUnknown(_)
                    | ServiceError::Refused(Refused::NotReady | Refused::Overloaded(_))
            );
            if !is_transient || started.elapsed() >= RECORD_WAIT_MAX {
                tracing::warn!(%error, "failed to record the time of a complete backup");
                return;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns the time of the cluster's last complete backup.
    pub fn last_backup(self) -> Option<WallTime> {
        last_backup(&self.service.view()).map(WallTime)
    }

    /// Archives the chosen topics, the consumer positions and the metadata, and returns once the
    /// object store has them. Returns the cluster time at the start: all that was acknowledged
    /// before it is archived. The caller must be authorized.
    pub async fn archive_topics(
        self,
        is_chosen: fn(&TopicName) -> bool,
    ) -> Result<WallTime, ServiceError> {
        let archive = self.client()?;
        let time = self.service.control_status().await?.time;
        self.service.sync_catalog().await?;
        let view = self.service.view();
        let archived = view
            .topics
            .values()
            .filter(|topic| !topic.name.is_internal() && is_chosen(&topic.name));
        let partitions: Vec<(TopicName, u32)> = archived
            .flat_map(|topic| (0..topic.partitions.len() as u32).map(|at| (topic.name.clone(), at)))
            .collect();
        let uploads = stream::iter(partitions).map(|(topic, at)| self.back_up_partition(topic, at));
        let commands_max = CONCURRENT_COMMANDS_MAX.get();
        uploads.buffered(commands_max).try_collect::<()>().await?;
        let view = self.service.view();
        let cluster = view.cluster.ok_or_else(ServiceError::timed_out)?;
        let started = Instant::now();
        while let Err(error) = archive.upload_metadata(cluster, &view).await {
            if started.elapsed() >= FAILURE_WAIT_MAX {
                return Err(ServiceError::Unavailable(error));
            }
            sleep(RETRY_INTERVAL).await;
        }
        Ok(time)
    }

    /// Waits until a partition is archived, or its topic is deleted.
    async fn back_up_partition(self, topic: TopicName, partition: u32) -> Result<(), ServiceError> {
        let mut command = BackupCommand::Start;
        let mut last_success = Instant::now();
        while self.service.view().partition_number(&topic, partition).is_some() {
            let problem = match self.command_backup(&topic, partition, command).await {
                Ok(progress) if progress.is_complete => return Ok(()),
                Ok(progress) => {
                    command = BackupCommand::Continue(progress.target);
                    progress.problem
                }
                Err(error) => Some(error.to_string()),
            };
            match problem {
                None => {
                    last_success = Instant::now();
                    sleep(POLL_INTERVAL).await;
                }
                Some(_) if last_success.elapsed() < FAILURE_WAIT_MAX => sleep(RETRY_INTERVAL).await,
                Some(problem) => {
                    let detail = format!("partition {topic}/{partition}: {problem}");
                    return Err(ServiceError::Unavailable(detail));
                }
            }
        }
        Ok(())
    }

    pub(super) async fn command_backup(
        self,
        topic: &TopicName,
        partition: u32,
        command: BackupCommand,
    ) -> Result<BackupProgress, ServiceError> {
        let topic = topic.clone();
        let command = Command::Backup(command);
        let request =
            Request::Command(Box::new(PartitionCommand { topic, partition, of: None, command }));
        let response = response::command(self.service.request(request, Duration::ZERO).await)?;
        let CommandResponse::Backup(progress) = response else { return Err(bad_reply()) };
        Ok(progress)
    }
}

fn last_backup(view: &View) -> Option<u64> {
    let SettingValue::Number(time) = **view.settings.get(&last_backup_key())? else { return None };
    Some(time)
}

fn last_backup_key() -> SettingKey {
    let name = LAST_BACKUP.parse().expect("a valid setting name");
    SettingKey { scope: SettingScope::Cluster, name }
}
