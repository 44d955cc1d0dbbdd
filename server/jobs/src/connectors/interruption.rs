//! The ways in which a step of a worker can end without progress.

use std::time::Duration;

use sprawl_connectors::ConnectorError;
use sprawl_core::tasks::connectors::{Gap, RejectedCommit};
use sprawl_server_service::{ErrorKind, ServiceError};

/// The reason why a step did not complete. The texts hold no payloads or secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Interruption {
    /// Another worker has changed the checkpoint, or a sink has gone back to an earlier one. The
    /// worker starts again from the committed state.
    Superseded,
    /// The step is repeated after a backoff, and not before `wait_min` has passed.
    Retry { reason: String, wait_min: Duration },
    /// The connector stops until an operator resumes it.
    Fatal { reason: String, gap: Option<Gap> },
    /// The step is repeated once the owner's grants and quotas allow it.
    Suspended,
}

impl Interruption {
    pub(super) fn retry(reason: impl ToString) -> Self {
        Self::Retry { reason: reason.to_string(), wait_min: Duration::ZERO }
    }

    pub(super) fn fatal(reason: impl ToString) -> Self {
        Self::Fatal { reason: reason.to_string(), gap: None }
    }
}

impl From<ConnectorError> for Interruption {
    fn from(error: ConnectorError) -> Self {
        match error {
            ConnectorError::Retryable { reason, retry_after } => {
                Self::Retry { reason, wait_min: retry_after.unwrap_or_default() }
            }
            ConnectorError::Fatal { reason, gap } => Self::Fatal { reason, gap },
        }
    }
}

impl From<ServiceError> for Interruption {
    fn from(error: ServiceError) -> Self {
        match error.kind() == ErrorKind::Corrupt {
            true => Self::fatal(error),
            false => Self::retry(error),
        }
    }
}

/// Every rejection may pass: an outbox drains, a topic is created again, or the next attempt sees
/// a lowered size limit and dead-letters the message.
impl From<RejectedCommit> for Interruption {
    fn from(error: RejectedCommit) -> Self {
        Self::retry(error)
    }
}
