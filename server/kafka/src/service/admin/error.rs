//! The error type of administrative operations.

use sprawl_core::error::Refused;
use sprawl_server_service::ServiceError;

/// The reason why an operation failed. Kafka has a separate code for each kind of invalid argument.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AdminError {
    /// The name of a new topic is reserved.
    #[error("{0}")]
    Name(String),
    /// The number of partitions is out of range.
    #[error("{0}")]
    Partitions(String),
    /// The replication factor is out of range.
    #[error("{0}")]
    Replication(String),
    /// A manual assignment of replicas does not fit the topic.
    #[error("{0}")]
    Assignment(String),
    /// A config is unknown, or its value is invalid.
    #[error("{0}")]
    Config(String),
    /// An offset is negative, or beyond the high watermark.
    #[error("the offset is out of range")]
    OffsetOutOfRange,
    #[error(transparent)]
    Service(#[from] ServiceError),
}

impl From<Refused> for AdminError {
    fn from(refused: Refused) -> Self {
        Self::Service(refused.into())
    }
}
