//! The failure of a call, and the only mapping from the service's errors to gRPC status codes.

use std::fmt::Display;
use std::time::Duration;

use sprawl_proto::v1 as pb;
use sprawl_server_service::{ErrorKind, ServiceError};
use tonic::{Code, Status};

/// The length at which a message is truncated. Percent-encoded, it still fits into the 8 KiB of
/// metadata that clients accept by default.
const MESSAGE_BYTES_MAX: usize = 1_024;
/// The delay before a retry after overload, or while no leader is serving.
const RETRY_SOON: Duration = Duration::from_secs(1);
/// The delay before a retry while the disk is full.
const RETRY_LATER: Duration = Duration::from_secs(10);

/// The names of the status codes, by number.
const CODE_NAMES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

pub(crate) type CallResult<T> = Result<T, CallError>;

/// The reason why a call, or one message of a batch, failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CallError {
    pub(crate) code: Code,
    message: String,
    /// Whether the call may have taken effect nevertheless.
    pub(crate) may_have_effect: bool,
    /// The time after which a retry can succeed; `None` if waiting does not help.
    pub(crate) retry_after: Option<Duration>,
    /// The id of the message of a failed single publish.
    message_id: Option<String>,
}

impl CallError {
    /// Creates the error of a call that had no effect.
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        let mut message = message.into();
        if message.len() > MESSAGE_BYTES_MAX {
            message = format!("{}…", &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)]);
        }
        Self { code, message, may_have_effect: false, retry_after: None, message_id: None }
    }

    /// Creates the error for an invalid value of `field`.
    pub(crate) fn invalid(field: &str, reason: impl Display) -> Self {
        Self::new(Code::InvalidArgument, format!("{field}: {reason}"))
    }

    /// Creates the error of a call that was interrupted, and may have taken effect.
    pub(crate) fn interrupted(code: Code, message: &str) -> Self {
        Self { may_have_effect: true, ..Self::new(code, message) }
    }

    pub(crate) fn cancelled() -> Self {
        Self::interrupted(Code::Cancelled, "the client cancelled the call")
    }

    pub(crate) fn shutting_down() -> Self {
        ServiceError::Unavailable("the node is shutting down".to_owned()).into()
    }

    pub(crate) fn with_message_id(self, id: String) -> Self {
        Self { message_id: Some(id), ..self }
    }

    /// Builds the status that ends a call. That of a publish says whether anything was stored.
    pub(crate) fn into_status(self, is_publish: bool) -> Status {
        let stored = if self.may_have_effect { "unknown" } else { "no" };
        let pushback = self.retry_after.map(|wait| wait.as_micros().div_ceil(1_000).to_string());
        let trailers = [
            ("sprawl-stored", is_publish.then(|| stored.to_owned())),
            ("sprawl-message-id", self.message_id.filter(|id| id.is_ascii())),
            ("grpc-retry-pushback-ms", pushback),
        ];
        let mut status = Status::new(self.code, self.message);
        for (name, value) in trailers {
            if let Some(value) = value.and_then(|value| value.parse().ok()) {
                status.metadata_mut().insert(name, value);
            }
        }
        status
    }
}

impl From<ServiceError> for CallError {
    fn from(error: ServiceError) -> Self {
        let (code, retry_after) = match error.kind() {
            ErrorKind::Invalid | ErrorKind::TooLarge => (Code::InvalidArgument, None),
            ErrorKind::NotFound => (Code::NotFound, None),
            ErrorKind::Conflict => (Code::FailedPrecondition, None),
            ErrorKind::OverQuota | ErrorKind::QuotaExceeded => {
                (Code::ResourceExhausted, Some(RETRY_SOON))
            }
            ErrorKind::Overloaded | ErrorKind::Unavailable => (Code::Unavailable, Some(RETRY_SOON)),
            ErrorKind::DiskFull => (Code::Unavailable, Some(RETRY_LATER)),
            ErrorKind::Corrupt => (Code::DataLoss, None),
            // Not UNAVAILABLE, which clients retry without regard for duplicates.
            ErrorKind::OutcomeUnknown => (Code::DeadlineExceeded, None),
            ErrorKind::Unauthenticated => (Code::Unauthenticated, None),
            ErrorKind::Denied => (Code::PermissionDenied, None),
        };
        Self {
            may_have_effect: error.may_be_stored(),
            retry_after: error.retry_after().filter(|wait| !wait.is_zero()).or(retry_after),
            ..Self::new(code, error.to_string())
        }
    }
}

impl From<CallError> for pb::Error {
    fn from(error: CallError) -> Self {
        let retry_after = error.retry_after.and_then(|wait| wait.try_into().ok());
        Self { code: error.code.into(), message: error.message, retry_after }
    }
}

/// Returns the standard name of a status code, such as `NOT_FOUND`.
pub(crate) fn code_name(code: Code) -> &'static str {
    CODE_NAMES[code as usize]
}

#[cfg(test)]
mod tests {
    use sprawl_core::error::Refused;

    use super::*;

    fn ending(error: ServiceError) -> (&'static str, Option<String>, Option<String>) {
        let status = CallError::from(error).into_status(true);
        let trailer = |name| Some(status.metadata().get(name)?.to_str().ok()?.to_owned());
        (code_name(status.code()), trailer("sprawl-stored"), trailer("grpc-retry-pushback-ms"))
    }

    #[test]
    fn status_tells_whether_a_message_was_stored_and_when_to_retry() {
        let busy = Refused::Busy { retry_after: Duration::from_micros(1_500) };
        for (error, code, stored, pushback) in [
            (ServiceError::timed_out(), "DEADLINE_EXCEEDED", "unknown", None),
            (busy.into(), "UNAVAILABLE", "no", Some("2")),
            (Refused::DiskFull.into(), "UNAVAILABLE", "no", Some("10000")),
            (ServiceError::OverQuota, "RESOURCE_EXHAUSTED", "no", Some("1000")),
            (ServiceError::Unauthenticated("é".repeat(9_000)), "UNAUTHENTICATED", "no", None),
        ] {
            assert_eq!(ending(error), (code, Some(stored.to_owned()), pushback.map(str::to_owned)));
        }
    }
}
