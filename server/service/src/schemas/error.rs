//! The errors of the schema registry.

use crate::ServiceError;

/// The reason why a registry operation failed. Each variant has its own code in Confluent's API.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegistryError {
    /// An error of the service layer.
    #[error(transparent)]
    Service(#[from] ServiceError),
    /// The subject does not exist.
    #[error("subject '{0}' does not exist")]
    NoSubject(String),
    /// The subject lacks this version.
    #[error("subject '{0}' has no version {1}")]
    NoVersion(String, u32),
    /// The schema does not exist.
    #[error("schema {0} does not exist")]
    NoSchema(String),
    /// The schema is not registered under the subject.
    #[error("the schema is not registered under subject '{0}'")]
    NotRegistered(String),
    /// The subject is already soft-deleted.
    #[error("subject '{0}' is already deleted; use permanent=true to delete it permanently")]
    SubjectDeleted(String),
    /// The subject must be soft-deleted first.
    #[error("subject '{0}' must be deleted before it can be deleted permanently")]
    SubjectNotDeleted(String),
    /// The version is already soft-deleted.
    #[error(
        "version {1} of subject '{0}' is already deleted; use permanent=true to delete it \
         permanently"
    )]
    VersionDeleted(String, u32),
    /// The version must be soft-deleted first.
    #[error("version {1} of subject '{0}' must be deleted before it can be deleted permanently")]
    VersionNotDeleted(String, u32),
    /// The subject has no compatibility level of its own.
    #[error("subject '{0}' has no compatibility level of its own")]
    NoCompatibility(String),
    /// The subject has no mode of its own.
    #[error("subject '{0}' has no mode of its own")]
    NoMode(String),
    /// The schema breaks the compatibility level, for these reasons.
    #[error("the schema is incompatible with subject '{0}': {reasons}", reasons = .1.join("; "))]
    Incompatible(String, Vec<String>),
    /// The schema is invalid.
    #[error("invalid schema: {0}")]
    InvalidSchema(String),
    /// The text is not a version.
    #[error("invalid version '{0}': must be from 1 to 2147483647, or 'latest'")]
    InvalidVersion(String),
    /// The text is not a compatibility level.
    #[error(
        "invalid compatibility level '{0}': must be NONE, BACKWARD, FORWARD or FULL, or one of \
         the last three followed by _TRANSITIVE"
    )]
    InvalidCompatibility(String),
    /// The text is not a mode.
    #[error("invalid mode '{0}': must be READWRITE, READONLY or IMPORT")]
    InvalidMode(String),
    /// The mode or a limit of the registry forbids the change.
    #[error("{0}")]
    NotPermitted(String),
    /// The registry, or the caller's share of it, has reached this limit.
    #[error(
        "the registry holds at most {0}, and a reserve for principals that have few; delete \
         unused versions or subjects permanently"
    )]
    Full(String),
    /// Another schema refers to the version.
    #[error("schema {referrer} refers to version {version} of subject '{subject}'")]
    Referenced {
        /// The name of the subject.
        subject: String,
        /// The version in that subject.
        version: u32,
        /// The id of the referring schema.
        referrer: u32,
    },
    /// The text is not a subject's name.
    #[error("invalid subject: {0}")]
    InvalidSubject(String),
    /// A size limit is exceeded.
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
