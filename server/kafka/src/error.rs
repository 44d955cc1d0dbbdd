//! Maps the errors of the service layer to Kafka's error codes.
//!
//! Clients decide by the code whether to retry, so each temporary condition gets a code that they
//! all retry for the kind of request.

use kafka_protocol::ResponseError;
use sprawl_core::error::{AppendError, GroupError, Refused};
use sprawl_server_service::{ErrorKind, ServiceError};

/// The kind of request that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// An append to a partition.
    Produce,
    /// A read of a partition or of its bounds.
    Read,
    /// A lookup or a change of a topic.
    Topic,
    /// A request to a group coordinator.
    Group,
    /// A request to a transaction coordinator.
    Transaction,
    /// A request about the whole cluster.
    Cluster,
}

/// Returns the error code for a failed operation.
pub(crate) fn code(error: &ServiceError, scope: Scope) -> i16 {
    classify(error, scope).code()
}

/// Returns the protocol's error for a failed operation.
pub(crate) fn classify(error: &ServiceError, scope: Scope) -> ResponseError {
    if let ServiceError::Refused(refused) = error
        && let Some(specific) = classify_refusal(refused, scope)
    {
        return specific;
    }
    let is_coordinator = matches!(scope, Scope::Group | Scope::Transaction);
    match error.kind() {
        ErrorKind::Unauthenticated | ErrorKind::Denied => denied(scope),
        ErrorKind::Invalid if scope == Scope::Produce => ResponseError::InvalidRecord,
        ErrorKind::Invalid | ErrorKind::Conflict => ResponseError::InvalidRequest,
        ErrorKind::NotFound => ResponseError::UnknownTopicOrPartition,
        ErrorKind::TooLarge => ResponseError::MessageTooLarge,
        ErrorKind::QuotaExceeded => ResponseError::PolicyViolation,
        ErrorKind::Unavailable => unavailable(scope),
        ErrorKind::DiskFull | ErrorKind::Corrupt if !is_coordinator => {
            ResponseError::KafkaStorageError
        }
        ErrorKind::OverQuota | ErrorKind::Overloaded | ErrorKind::OutcomeUnknown
            if !is_coordinator && scope != Scope::Read =>
        {
            ResponseError::RequestTimedOut
        }
        ErrorKind::DiskFull
        | ErrorKind::Corrupt
        | ErrorKind::OverQuota
        | ErrorKind::Overloaded
        | ErrorKind::OutcomeUnknown => unavailable(scope),
    }
}

/// Returns the error for a rejection that the protocol describes better than by its kind.
fn classify_refusal(refused: &Refused, scope: Scope) -> Option<ResponseError> {
    match refused {
        Refused::Append(error) => Some(classify_append(error)),
        Refused::Group(GroupError::NoGroup(_)) => Some(ResponseError::GroupIdNotFound),
        Refused::Group(GroupError::NotAGroup(_)) => Some(ResponseError::InvalidGroupId),
        Refused::Group(GroupError::HasKafkaMembers(_)) => Some(ResponseError::NonEmptyGroup),
        Refused::TopicExists(_) => Some(ResponseError::TopicAlreadyExists),
        Refused::TooManyTopics(_) | Refused::TooManySubscriptions(_) => {
            Some(ResponseError::PolicyViolation)
        }
        Refused::Frozen => (scope == Scope::Produce).then_some(ResponseError::NotEnoughReplicas),
        Refused::FeatureLevel { .. } => Some(unavailable(scope)),
        Refused::NoTopic(..)
        | Refused::NoPartition(..)
        | Refused::NoSubscription(..)
        | Refused::SubscriptionDiffers(..)
        | Refused::AutoCreateDisabled(..)
        | Refused::MinInSyncAboveReplication { .. }
        | Refused::PartitionsFixed(..)
        | Refused::OffsetMoved { .. }
        | Refused::NumberPassed { .. }
        | Refused::PayloadTooLarge(..)
        | Refused::ExpiresBeforeDue
        | Refused::NoMessage(..)
        | Refused::Changed(..)
        | Refused::NoNode(..)
        | Refused::LastNode
        | Refused::Overloaded(..)
        | Refused::OverShare { .. }
        | Refused::Busy { .. }
        | Refused::NotReady
        | Refused::TooLargeToForward
        | Refused::DiskFull
        | Refused::Unread(..)
        | Refused::Damaged(..)
        | Refused::Settings(..)
        | Refused::Group(..)
        | Refused::Resize(..)
        | Refused::Access(..) => None,
    }
}

fn classify_append(error: &AppendError) -> ResponseError {
    match error {
        AppendError::LeaderEpochChanged => ResponseError::NotLeaderOrFollower,
        AppendError::Empty | AppendError::RepeatedId(_) | AppendError::DuplicateId(..) => {
            ResponseError::InvalidRecord
        }
        AppendError::TooManyMessages(_) | AppendError::TooLarge(_) => {
            ResponseError::MessageTooLarge
        }
        AppendError::OutOfRange => ResponseError::InvalidTimestamp,
        // An earlier batch was unsettled. The retry may resume the sequence (rule Q9).
        AppendError::UnknownWriter => ResponseError::NotEnoughReplicas,
        AppendError::WriterFenced { .. } => ResponseError::InvalidProducerEpoch,
        // A sequence may have resumed above the batch, so a passed number is no proof of a copy.
        AppendError::OutOfSequence { .. } | AppendError::SequencePassed { .. } => {
            ResponseError::OutOfOrderSequenceNumber
        }
        AppendError::TransactionState => ResponseError::InvalidTxnState,
        AppendError::TooManyWriters(_)
        | AppendError::TooManyAborted(_)
        | AppendError::ReadOnly
        | AppendError::NotMirrored
        | AppendError::InvalidCopy => ResponseError::PolicyViolation,
    }
}

fn denied(scope: Scope) -> ResponseError {
    match scope {
        Scope::Produce | Scope::Read | Scope::Topic => ResponseError::TopicAuthorizationFailed,
        Scope::Group => ResponseError::GroupAuthorizationFailed,
        Scope::Transaction => ResponseError::TransactionalIdAuthorizationFailed,
        Scope::Cluster => ResponseError::ClusterAuthorizationFailed,
    }
}

fn unavailable(scope: Scope) -> ResponseError {
    match scope {
        Scope::Produce | Scope::Read => ResponseError::NotLeaderOrFollower,
        Scope::Topic => ResponseError::LeaderNotAvailable,
        Scope::Group | Scope::Transaction => ResponseError::CoordinatorNotAvailable,
        Scope::Cluster => ResponseError::RequestTimedOut,
    }
}
