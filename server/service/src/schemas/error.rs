//! The errors of the schema registry.

use crate::ServiceError;

/// The reason why a registry operation failed. Each variant has its own code in Confluent's API.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegistryError {
    #[error(transparent)]
    Service(#[from] ServiceError),
    #[error("subject '{0}' does not exist")]
    NoSubject(String),
    #[error("subject '{0}' has no version {1}")]
    NoVersion(String, u32),
    #[error("schema {0} does not exist")]
    NoSchema(String),
    #[error("the schema is not registered under subject '{0}'")]
    NotRegistered(String),
    #[error("subject '{0}' is already deleted; use permanent=true to delete it permanently")]
    SubjectDeleted(String),
    #[error("subject '{0}' must be deleted before it can be deleted permanently")]
    SubjectNotDeleted(String),
    #[error(
        "version {1} of subject '{0}' is already deleted; use permanent=true to delete it \
         permanently"
    )]
    VersionDeleted(String, u32),
    #[error("version {1} of subject '{0}' must be deleted before it can be deleted permanently")]
    VersionNotDeleted(String, u32),
    #[error("subject '{0}' has no compatibility level of its own")]
    NoCompatibility(String),
    #[error("subject '{0}' has no mode of its own")]
    NoMode(String),
    #[error("the schema is incompatible with subject '{0}': {reasons}", reasons = .1.join("; "))]
    Incompatible(String, Vec<String>),
    #[error("invalid schema: {0}")]
    InvalidSchema(String),
    #[error("invalid version '{0}': must be from 1 to 2147483647, or 'latest'")]
    InvalidVersion(String),
    #[error(
        "invalid compatibility level '{0}': must be NONE, BACKWARD, FORWARD or FULL, or one of \
         the last three followed by _TRANSITIVE"
    )]
    InvalidCompatibility(String),
    #[error("invalid mode '{0}': must be READWRITE, READONLY or IMPORT")]
    InvalidMode(String),
    /// The mode or a limit of the registry forbids the change.
    #[error("{0}")]
    NotPermitted(String),
    #[error("schema {referrer} refers to version {version} of subject '{subject}'")]
    Referenced { subject: String, version: u32, referrer: u32 },
    #[error("invalid subject: {0}")]
    InvalidSubject(String),
    #[error("the schema is too large: {0}")]
    TooLarge(String),
}

impl RegistryError {
    /// Returns whether the error reports something as missing, which a newer view may contain.
    pub(super) fn is_absence(&self) -> bool {
        matches!(
            self,
            Self::NoSubject(_)
                | Self::NoVersion(..)
                | Self::NoSchema(_)
                | Self::NotRegistered(_)
                | Self::NoCompatibility(_)
                | Self::NoMode(_)
        )
    }
}
