//! The commands of backups and restores to the leaders of partitions.

use std::time::Duration;

use sprawl_core::broker::command::{Command, CommandResponse, PartitionCommand};
use sprawl_core::broker::request::Request;
use sprawl_core::cluster::metadata::Partition;
use sprawl_core::error::Refused;
use sprawl_server_service::{Service, ServiceError, response};
use tokio::time::{Instant, sleep};

/// The time for which a command is repeated while its partition has no leader.
const RETRY_TIME: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn send_once(
    service: &Service,
    partition: &Partition,
    command: Command,
) -> Result<CommandResponse, ServiceError> {
    let request = Request::Command(Box::new(PartitionCommand::to(partition, command)));
    response::command(service.request(request, Duration::ZERO).await)
}

/// Sends a command until its leader answers, for as long as the partition exists.
pub(crate) async fn send(
    service: &Service,
    partition: &Partition,
    command: Command,
) -> Result<CommandResponse, ServiceError> {
    let deadline = Instant::now() + RETRY_TIME;
    loop {
        match send_once(service, partition, command.clone()).await {
            Err(error) if is_transient(&error) && Instant::now() < deadline => {}
            result => return result,
        }
        if !service.view().partitions.contains_key(&partition.id) {
            return Err(Refused::NoTopic(partition.topic.clone()).into());
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Whether an error ends once the views agree, and the partition or the controller has a leader.
pub(crate) fn is_transient(error: &ServiceError) -> bool {
    matches!(
        error,
        ServiceError::Unavailable(_)
            | ServiceError::OutcomeUnknown(_)
            | ServiceError::Refused(
                Refused::NotReady
                    | Refused::Frozen
                    | Refused::Overloaded(_)
                    | Refused::NoTopic(_)
                    | Refused::NoPartition(..)
            )
    )
}

/// Describes the failure of a command.
pub(crate) fn failure(partition: &Partition, error: impl std::fmt::Display) -> String {
    format!("partition {}/{}: {error}", partition.topic, partition.number)
}
