//! The commands of backups and restores to the leaders of partitions.

use std::time::Duration;

use sprawl_core::backoff::Backoff;
use sprawl_core::broker::command::{Command, CommandResponse, PartitionCommand};
use sprawl_core::broker::request::Request;
use sprawl_core::cluster::metadata::Partition;
use sprawl_core::error::Refused;
use sprawl_server_service::{Service, ServiceError, response};
use tokio::time::{Instant, sleep};

/// The time for which a command is repeated while its partition has no leader.
const RETRY_TIME: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The time for which a command of a cut is repeated while a node has no room for it.
const OVERLOAD_RETRY_TIME: Duration = Duration::from_secs(2);
/// The delays between those attempts. They start short, because other partitions may be held.
const OVERLOAD_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), RETRY_INTERVAL);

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

/// Repeats a command while it is refused for overload, which means that it had no effect.
///
/// A cut's own commands can fill the room that other requests leave in a table. A new attempt at
/// the whole cut would fill it again.
pub(crate) async fn retry_overloaded<T, F>(
    mut attempt: impl FnMut() -> F,
) -> Result<T, ServiceError>
where
    F: Future<Output = Result<T, ServiceError>>,
{
    let deadline = Instant::now() + OVERLOAD_RETRY_TIME;
    let mut delay = Duration::ZERO;
    loop {
        match attempt().await {
            Err(ServiceError::Refused(Refused::Overloaded(_))) if Instant::now() < deadline => {}
            result => return result,
        }
        delay = OVERLOAD_BACKOFF.after(delay);
        sleep(delay).await;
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

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::future::ready;

    use super::*;

    fn overloaded() -> Result<(), ServiceError> {
        Err(Refused::Overloaded("the table is full").into())
    }

    #[tokio::test]
    async fn only_overload_is_retried() {
        for last in [Ok(()), Err(ServiceError::Refused(Refused::NotReady))] {
            let mut results = [overloaded(), overloaded(), last.clone()].into_iter();
            let attempt = || ready(results.next().expect("the third result is final"));
            assert_eq!(retry_overloaded(attempt).await, last);
        }
    }

    #[tokio::test]
    async fn lasting_overload_is_reported() {
        assert_eq!(retry_overloaded(|| ready(overloaded())).await, overloaded());
    }
}
