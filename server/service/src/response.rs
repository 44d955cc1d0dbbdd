//! Conversion of data plane responses to results. A response of the wrong type is a bug.

use sprawl_core::broker::command::{Appended, CommandResponse};
use sprawl_core::broker::log::Record;
use sprawl_core::broker::request::{AckToken, Delivered, Response};
use sprawl_core::ids::{Offset, PartitionId};

use crate::ServiceError;

/// The position of a stored message.
pub struct StoredAt {
    /// The number of the partition in its topic.
    pub partition: u32,
    /// The offset of the message.
    pub offset: Offset,
    /// Whether the message was a duplicate. The position is then that of the original.
    pub duplicate: bool,
}

/// Consecutive messages of one partition.
pub struct Page {
    /// The id of the partition.
    pub partition_id: PartitionId,
    /// The number of the partition in its topic.
    pub partition: u32,
    /// The records, in order of offset.
    pub records: Vec<Record>,
    /// The offset at which to continue reading.
    pub next: Offset,
    /// The first retained offset of the partition.
    pub start: Offset,
    /// The offset that the next message of the partition will get.
    pub end: Offset,
}

/// Converts the response to a publish.
pub fn published(response: Response) -> Result<StoredAt, ServiceError> {
    if let Response::Published { partition, offset, duplicate } = response {
        Ok(StoredAt { partition, offset, duplicate })
    } else {
        Err(into_error(response))
    }
}

/// Converts the response to an append.
pub fn appended(response: Response) -> Result<Appended, ServiceError> {
    if let Response::Command(command) = &response
        && let CommandResponse::Appended(appended) = **command
    {
        return Ok(appended);
    }
    Err(into_error(response))
}

/// Converts the response to a fetch.
pub fn fetched(response: Response) -> Result<Page, ServiceError> {
    if let Response::Fetched { of, partition, records, next, start, end } = response {
        Ok(Page { partition_id: of, partition, records, next, start, end })
    } else {
        Err(into_error(response))
    }
}

/// Extracts the first retained offset from the response to a trim request.
pub(crate) fn trimmed(response: Response) -> Result<Offset, ServiceError> {
    if let Response::Trimmed { start } = response { Ok(start) } else { Err(into_error(response)) }
}

/// Returns the messages that a pull has leased.
pub fn pulled(response: Response) -> Result<Vec<Delivered>, ServiceError> {
    if let Response::Pulled(delivered) = response {
        Ok(delivered)
    } else {
        Err(into_error(response))
    }
}

/// Extracts the number of accepted tokens, and the expired tokens, from the response to a settle
/// request.
pub fn settled(response: Response) -> Result<(u32, Vec<AckToken>), ServiceError> {
    if let Response::Settled { count, expired } = response {
        Ok((count, expired))
    } else {
        Err(into_error(response))
    }
}

/// Converts the response to a command.
pub fn command(response: Response) -> Result<CommandResponse, ServiceError> {
    if let Response::Command(result) = response { Ok(*result) } else { Err(into_error(response)) }
}

fn into_error(response: Response) -> ServiceError {
    match response {
        Response::Refused(refused) => refused.into(),
        Response::Unknown => ServiceError::timed_out(),
        Response::Published { .. }
        | Response::Batch(_)
        | Response::Fetched { .. }
        | Response::Trimmed { .. }
        | Response::Command(_)
        | Response::Pulled(_)
        | Response::Settled { .. }
        | Response::Available(_)
        | Response::Described(_) => panic!("wrong response type for a request"),
    }
}
