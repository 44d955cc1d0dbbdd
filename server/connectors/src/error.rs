//! The errors of connectors. Their texts hold neither secrets nor message content.

use std::time::Duration;

use sprawl_core::tasks::connectors::Gap;

/// The maximum length of an error's text or a rejection's reason, in bytes.
pub const REASON_BYTES_MAX: usize = 512;

/// A failure of a whole call. A failure of one message is a [`crate::Rejection`] instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectorError {
    /// The call may succeed later. The node repeats it after a backoff.
    #[error("{reason}")]
    Retryable {
        /// The cause, in one line.
        reason: String,
        /// The minimum wait that the destination asked for.
        retry_after: Option<Duration>,
    },
    /// The call cannot succeed until an operator acts. The node stops the connector until it is
    /// resumed.
    #[error("{reason}")]
    Fatal {
        /// The cause and its remedy, in one line.
        reason: String,
        /// The changes that a source lacks, if that is the cause.
        gap: Option<Gap>,
    },
}

impl ConnectorError {
    /// Creates a [`ConnectorError::Retryable`] without a minimum wait.
    pub fn retryable(reason: impl AsRef<str>) -> Self {
        Self::Retryable { reason: one_line(reason.as_ref()), retry_after: None }
    }

    /// Creates a [`ConnectorError::Fatal`].
    pub fn fatal(reason: impl AsRef<str>) -> Self {
        Self::Fatal { reason: one_line(reason.as_ref()), gap: None }
    }
}

/// The reason why a connector cannot be created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The configuration has a missing, unknown or invalid field.
    #[error("{0}")]
    Invalid(String),
    /// The destination is not on the allow-list.
    #[error("destination {0} is not allowed; start every node with --connector-allow {0}")]
    NotAllowed(String),
    /// A secret cannot be read.
    #[error("secret \"{name}\" {reason}")]
    Secret {
        /// The secret's name.
        name: String,
        /// The cause.
        reason: String,
    },
}

impl ConfigError {
    pub(crate) fn invalid(reason: impl AsRef<str>) -> Self {
        Self::Invalid(one_line(reason.as_ref()))
    }
}

impl From<ConfigError> for ConnectorError {
    /// The error is retryable, because it may concern only the node that runs the connector now.
    fn from(error: ConfigError) -> Self {
        Self::retryable(error.to_string())
    }
}

/// Checks the value of a numeric option.
#[cfg(not(madsim))]
pub(crate) fn check_range(
    option: &str,
    value: u64,
    allowed: std::ops::RangeInclusive<u64>,
) -> Result<(), ConfigError> {
    if allowed.contains(&value) {
        return Ok(());
    }
    let (min, max) = allowed.into_inner();
    Err(ConfigError::invalid(format!("{option} is {value}; it must be from {min} to {max}")))
}

/// Replaces control characters, and shortens the text to [`REASON_BYTES_MAX`].
pub(crate) fn one_line(text: &str) -> String {
    let text = &text[..text.floor_char_boundary(REASON_BYTES_MAX)];
    text.replace(char::is_control, " ")
}

/// Returns the text of the innermost cause of an error.
#[cfg(not(madsim))]
pub(crate) fn root_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(cause) = error.source() {
        error = cause;
    }
    error.to_string()
}
