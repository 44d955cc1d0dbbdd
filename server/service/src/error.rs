//! The error type of all service operations.

use std::fmt::Display;
use std::time::Duration;

use sprawl_core::broker::log::BadEntry;
use sprawl_core::error::{AccessError, AppendError, GroupError, Refused};
use sprawl_io::archive::ArchiveReadError;

/// The reason why an operation failed, or may have failed.
///
/// For a publish, `Ok` means stored. An error means not stored, unless
/// [`may_be_stored`](Self::may_be_stored) is true.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServiceError {
    /// The node rejected the request.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// An argument is out of range or breaks a naming rule.
    #[error("{0}")]
    Invalid(String),
    /// The request names something that does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The request contradicts the current state.
    #[error("{0}")]
    Conflict(String),
    /// The client has used up its quota of buffered bytes.
    #[error("the node is overloaded, and this client has used its share of the request buffer")]
    OverQuota,
    /// A message belongs to a batch that its writer's lane has left behind (rule D9).
    #[error(
        "Sprawl-Writer: the lane has moved on from number {number} to {newest}; the message may \
         or may not have been stored"
    )]
    LaneMovedOn {
        /// The number of the message's batch.
        number: u64,
        /// The number of the lane's newest batch.
        newest: u64,
    },
    /// The node, a partition or the object store cannot serve the request at present.
    #[error("{0}")]
    Unavailable(String),
    /// Stored data is corrupt.
    #[error("{0}")]
    Corrupt(String),
    /// The request timed out, and may or may not have taken effect.
    #[error("{0}")]
    OutcomeUnknown(String),
    /// The credential is missing, wrong, expired or revoked.
    #[error("{0}")]
    Unauthenticated(String),
    /// The caller lacks a permission.
    #[error("{0}")]
    Denied(String),
    /// The request exceeds a configured quota, or the limit on failed logins.
    #[error("{detail}")]
    QuotaExceeded {
        /// Which quota is exhausted.
        detail: String,
        /// How long the client should wait.
        retry_after: Duration,
    },
}

/// The class of an error. Each front end maps these to its own status codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The request has an invalid value.
    Invalid,
    /// The object does not exist.
    NotFound,
    /// The request contradicts the current state.
    Conflict,
    /// The request exceeds a size limit.
    TooLarge,
    /// The client has too much in flight.
    OverQuota,
    /// The node has too much work.
    Overloaded,
    /// The request cannot be served now.
    Unavailable,
    /// There is no room on the disk.
    DiskFull,
    /// Stored data is damaged.
    Corrupt,
    /// The request may or may not have taken effect.
    OutcomeUnknown,
    /// The credentials are missing or invalid.
    Unauthenticated,
    /// The caller lacks a permission.
    Denied,
    /// A configured quota is exhausted.
    QuotaExceeded,
}

impl ServiceError {
    /// Creates the error for an invalid value of `field`.
    pub fn invalid(field: &str, reason: impl Display) -> Self {
        Self::Invalid(format!("{field}: {reason}"))
    }

    /// Creates the error for a request that got no response in time.
    pub fn timed_out() -> Self {
        let detail = "the request timed out and may or may not have taken effect; send it again \
             to find out (for a publish, use the same message id)";
        Self::OutcomeUnknown(detail.to_owned())
    }

    /// Returns the class of the error.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Refused(refused) => classify(refused),
            Self::Invalid(_) => ErrorKind::Invalid,
            Self::NotFound(_) => ErrorKind::NotFound,
            Self::Conflict(_) | Self::LaneMovedOn { .. } => ErrorKind::Conflict,
            Self::OverQuota => ErrorKind::OverQuota,
            Self::Unavailable(_) => ErrorKind::Unavailable,
            Self::Corrupt(_) => ErrorKind::Corrupt,
            Self::OutcomeUnknown(_) => ErrorKind::OutcomeUnknown,
            Self::Unauthenticated(_) => ErrorKind::Unauthenticated,
            Self::Denied(_) => ErrorKind::Denied,
            Self::QuotaExceeded { .. } => ErrorKind::QuotaExceeded,
        }
    }

    /// Returns whether the caller's credential or permissions do not suffice.
    pub fn is_access_error(&self) -> bool {
        matches!(self, Self::Unauthenticated(_) | Self::Denied(_))
    }

    /// Returns whether a failed publish may still have stored its message: after a timeout, or if
    /// its sequence number is too old to check for a duplicate.
    pub fn may_be_stored(&self) -> bool {
        matches!(
            self,
            Self::OutcomeUnknown(_)
                | Self::LaneMovedOn { .. }
                | Self::Refused(
                    Refused::NumberPassed { .. }
                        | Refused::Append(AppendError::SequencePassed { .. })
                )
        )
    }

    /// Returns the node's estimate of when a retry can succeed, if it gave one.
    pub fn retry_after(&self) -> Option<Duration> {
        if let Self::Refused(Refused::OverShare { retry_after } | Refused::Busy { retry_after })
        | Self::QuotaExceeded { retry_after, .. } = self
        {
            return Some(*retry_after);
        }
        None
    }
}

fn classify(refused: &Refused) -> ErrorKind {
    match refused {
        Refused::NoTopic(_)
        | Refused::AutoCreateDisabled(_)
        | Refused::NoPartition(..)
        | Refused::NoSubscription(_)
        | Refused::NoNode(_)
        | Refused::NoMessage(_) => ErrorKind::NotFound,
        Refused::SubscriptionDiffers(..)
        | Refused::PartitionsFixed(..)
        | Refused::TopicExists(_)
        | Refused::TooManyTopics(_)
        | Refused::TooManySubscriptions(_)
        | Refused::LastNode
        | Refused::Resize(_)
        | Refused::FeatureLevel { .. }
        | Refused::Changed(_)
        | Refused::OffsetMoved { .. }
        | Refused::NumberPassed { .. } => ErrorKind::Conflict,
        Refused::PayloadTooLarge(..) | Refused::TooLargeToForward => ErrorKind::TooLarge,
        Refused::ExpiresBeforeDue
        | Refused::Settings(_)
        | Refused::MinInSyncAboveReplication { .. } => ErrorKind::Invalid,
        Refused::Append(error) => classify_append(error),
        Refused::OverShare { .. } => ErrorKind::OverQuota,
        Refused::Overloaded(_) | Refused::Busy { .. } => ErrorKind::Overloaded,
        Refused::NotReady | Refused::Frozen | Refused::Unread(_) => ErrorKind::Unavailable,
        Refused::DiskFull => ErrorKind::DiskFull,
        Refused::Damaged(_) => ErrorKind::Corrupt,
        Refused::Group(error) => classify_group(error),
        Refused::Access(error) => classify_access(error),
    }
}

fn classify_access(error: &AccessError) -> ErrorKind {
    match error {
        AccessError::BadName
        | AccessError::BadPrincipal
        | AccessError::NoRole(_)
        | AccessError::TooLarge(_) => ErrorKind::Invalid,
        AccessError::NoUser(_) => ErrorKind::NotFound,
        AccessError::BuiltIn(_)
        | AccessError::TokenNameTaken(_)
        | AccessError::TooMany(..)
        | AccessError::Concurrent => ErrorKind::Conflict,
    }
}

fn classify_group(error: &GroupError) -> ErrorKind {
    match error {
        GroupError::NoGroup(_) | GroupError::NoMember(_) => ErrorKind::NotFound,
        GroupError::NotAGroup(_)
        | GroupError::IsAGroup(_)
        | GroupError::StaleGeneration { .. }
        | GroupError::NotOwner(_)
        | GroupError::TooManyMembers(_)
        | GroupError::HasKafkaMembers(_)
        | GroupError::TopicsDiffer(_)
        | GroupError::Exists(_) => ErrorKind::Conflict,
        GroupError::OffsetBeyondEnd { .. } => ErrorKind::Invalid,
    }
}

impl From<GroupError> for ServiceError {
    fn from(error: GroupError) -> Self {
        Refused::Group(error).into()
    }
}

fn classify_append(error: &AppendError) -> ErrorKind {
    match error {
        AppendError::Empty | AppendError::OutOfRange | AppendError::RepeatedId(_) => {
            ErrorKind::Invalid
        }
        AppendError::TooManyMessages(_) | AppendError::TooLarge(_) => ErrorKind::TooLarge,
        AppendError::LeaderEpochChanged
        | AppendError::DuplicateId(..)
        | AppendError::UnknownWriter
        | AppendError::WriterFenced { .. }
        | AppendError::OutOfSequence { .. }
        | AppendError::SequencePassed { .. }
        | AppendError::TransactionState
        | AppendError::TooManyAborted(_)
        | AppendError::ReadOnly
        | AppendError::NotMirrored
        | AppendError::InvalidCopy
        | AppendError::TooManyWriters(_) => ErrorKind::Conflict,
    }
}

impl From<ArchiveReadError> for ServiceError {
    fn from(error: ArchiveReadError) -> Self {
        match error {
            ArchiveReadError::Away(reason) | ArchiveReadError::MissingKey(reason) => {
                Self::Unavailable(reason)
            }
            ArchiveReadError::Damaged(reason) => Self::Corrupt(reason),
        }
    }
}

/// Reports a log entry that passed its checksum but does not decode as corrupt data.
impl From<BadEntry> for ServiceError {
    fn from(error: BadEntry) -> Self {
        Self::Corrupt(format!("stored data is corrupt: {error}"))
    }
}
