//! The errors of administrative requests, which have a message as well as a code.

use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;
use sprawl_core::error::Refused;
use sprawl_core::ids::TopicName;
use sprawl_server_service::ServiceError;

use crate::context::text;
use crate::error::{Scope, classify};
use crate::service::admin::AdminError;

/// The maximum length of a message in characters. Messages quote names that the client has sent.
const MESSAGE_CHARS_MAX: usize = 512;

/// The reason why one item of a request failed.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    code: i16,
    message: StrBytes,
}

impl Failure {
    pub(super) fn new(error: ResponseError, message: &str) -> Self {
        let message: String = message.chars().take(MESSAGE_CHARS_MAX).collect();
        Self { code: error.code(), message: text(message) }
    }

    /// Creates the failure for a malformed item.
    pub(super) fn invalid(message: &str) -> Self {
        Self::new(ResponseError::InvalidRequest, message)
    }

    /// Converts the error of a service operation.
    pub(super) fn of(error: impl Into<AdminError>, scope: Scope) -> Self {
        let error: AdminError = error.into();
        let code = match &error {
            AdminError::Name(_) => ResponseError::InvalidTopicException,
            AdminError::Partitions(_) => ResponseError::InvalidPartitions,
            AdminError::Replication(_) => ResponseError::InvalidReplicationFactor,
            AdminError::Assignment(_) => ResponseError::InvalidReplicaAssignment,
            AdminError::Config(_) => ResponseError::InvalidConfig,
            AdminError::OffsetOutOfRange => ResponseError::OffsetOutOfRange,
            // The error's own text advises on a restore.
            AdminError::Service(ServiceError::Refused(Refused::TopicExists(name))) => {
                let message = format!("topic '{name}' already exists");
                return Self::new(ResponseError::TopicAlreadyExists, &message);
            }
            AdminError::Service(error) => classify(error, scope),
        };
        Self::new(code, &error.to_string())
    }

    /// Converts the error of an operation on the whole cluster.
    pub(super) fn of_cluster(error: ServiceError) -> Self {
        Self::of(error, Scope::Cluster)
    }
}

/// Returns the error code and message of a response.
pub(super) fn status<T>(result: &Result<T, Failure>) -> (i16, Option<StrBytes>) {
    match result {
        Ok(_) => (0, None),
        Err(failure) => (failure.code, Some(failure.message.clone())),
    }
}

/// Parses the name of a topic that must exist.
pub(super) fn existing_topic(name: &str) -> Result<TopicName, Failure> {
    TopicName::parse_any(name).map_err(|error| {
        Failure::new(ResponseError::UnknownTopicOrPartition, &format!("no such topic: {error}"))
    })
}

/// Rejects an item that occurs more than once in its request.
pub(super) fn check_single(is_repeated: bool) -> Result<(), Failure> {
    if is_repeated {
        return Err(Failure::invalid("the request names this resource more than once"));
    }
    Ok(())
}
