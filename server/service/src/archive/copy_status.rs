//! Reports how far a restored topic has copied the objects of its source (rule O6a).

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;
use sprawl_core::broker::command::{BackupCommand, BackupTarget};
use sprawl_core::cluster::remote::RemotePartition;
use sprawl_core::ids::TopicName;
use utoipa::ToSchema;

use super::Archives;
use super::restore::CONCURRENT_LOOKUPS;
use crate::authorization::Need;
use crate::topics::{find_topic, partitions_of};
use crate::{Caller, ServiceError};

/// The part of a restored topic that is still only in another cluster's archive.
#[derive(Default, Serialize, ToSchema)]
pub struct CopyProgress {
    /// Number of partitions that need that archive. The copy is complete at 0.
    pub partitions_left: u64,
    /// Number of bytes that they have yet to copy.
    pub bytes_left: u64,
    /// The reason why the first of them is failing, or `null`. It keeps trying.
    pub problem: Option<String>,
}

impl Archives<'_> {
    /// Returns what a topic still needs of the archive that it was restored from.
    pub async fn copy_status(
        self,
        caller: &Caller,
        name: &TopicName,
    ) -> Result<CopyProgress, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let archive = self.client()?;
        // Another node may just have restored the topic.
        let view = self.service.await_view(|view| view.topics.contains_key(name)).await;
        let cluster = view.cluster.ok_or_else(ServiceError::timed_out)?;
        let mut numbers = Vec::new();
        let mut lookups = Vec::new();
        for partition in partitions_of(&view, find_topic(&view, name)?) {
            if let Some(origin) = partition.origin.filter(|origin| !origin.is_in_backup()) {
                let home = RemotePartition { cluster, partition: partition.id };
                numbers.push(partition.number);
                lookups.push(archive.bytes_to_copy(home, origin));
            }
        }
        let left: Vec<_> = stream::iter(lookups).buffered(CONCURRENT_LOOKUPS).try_collect().await?;
        let mut status = CopyProgress::default();
        for (number, bytes) in numbers.into_iter().zip(left) {
            let Some(bytes) = bytes else { continue };
            if status.partitions_left == 0 {
                status.problem = self.archive_problem(name, number).await;
            }
            status.partitions_left += 1;
            status.bytes_left += bytes;
        }
        Ok(status)
    }

    /// Asks a partition's leader why its archiving fails. An empty target causes no upload.
    async fn archive_problem(self, topic: &TopicName, partition: u32) -> Option<String> {
        let command = BackupCommand::Continue(BackupTarget::default());
        match self.command_backup(topic, partition, command).await {
            Ok(progress) => progress.problem,
            Err(error) => Some(error.to_string()),
        }
    }
}
