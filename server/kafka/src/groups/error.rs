//! Maps the failures of group requests to Kafka's error codes.

use kafka_protocol::ResponseError;
use sprawl_core::tasks::groups::{ClassicError, ConsumerError};

use crate::error::{Scope, classify};
use crate::service::groups::MembershipError;

/// Returns the protocol's error for a rejection by a group's coordinator.
pub(crate) fn classic_error(error: ClassicError) -> ResponseError {
    match error {
        ClassicError::UnknownMember => ResponseError::UnknownMemberId,
        ClassicError::IllegalGeneration => ResponseError::IllegalGeneration,
        ClassicError::RebalanceInProgress => ResponseError::RebalanceInProgress,
        ClassicError::FencedInstance => ResponseError::FencedInstanceId,
        ClassicError::MemberIdRequired => ResponseError::MemberIdRequired,
        ClassicError::InconsistentProtocol => ResponseError::InconsistentGroupProtocol,
        ClassicError::InvalidSessionTimeout => ResponseError::InvalidSessionTimeout,
        ClassicError::GroupFull => ResponseError::GroupMaxSizeReached,
        ClassicError::AssignmentsTooLarge => ResponseError::MessageTooLarge,
        ClassicError::StaleEpoch => ResponseError::StaleMemberEpoch,
    }
}

/// Returns the protocol's error for a failed request about a group.
pub(crate) fn group_error(error: &MembershipError) -> ResponseError {
    match error {
        MembershipError::Rejected(error) => classic_error(*error),
        MembershipError::Consumer(ConsumerError::FencedEpoch) => ResponseError::FencedMemberEpoch,
        MembershipError::Consumer(ConsumerError::FencedInstance) => ResponseError::FencedInstanceId,
        MembershipError::Consumer(ConsumerError::UnreleasedInstance) => {
            ResponseError::UnreleasedInstanceId
        }
        MembershipError::Consumer(ConsumerError::OtherProtocol) => {
            ResponseError::InconsistentGroupProtocol
        }
        MembershipError::Consumer(ConsumerError::GroupFull) => ResponseError::GroupMaxSizeReached,
        MembershipError::Consumer(_) => ResponseError::UnknownMemberId,
        MembershipError::InvalidRegex => ResponseError::InvalidRegularExpression,
        MembershipError::HiddenTopic => ResponseError::TopicAuthorizationFailed,
        MembershipError::InvalidGroupId => ResponseError::InvalidGroupId,
        MembershipError::NotEmpty => ResponseError::NonEmptyGroup,
        MembershipError::Service(error) => classify(error, Scope::Group),
    }
}

/// Returns the protocol's error for a member's failed request.
pub(crate) fn member_error(error: &MembershipError) -> ResponseError {
    match group_error(error) {
        // The group was deleted. A new join creates it again.
        ResponseError::GroupIdNotFound => ResponseError::UnknownMemberId,
        // A topic was deleted during a join.
        ResponseError::UnknownTopicOrPartition => ResponseError::CoordinatorNotAvailable,
        other => other,
    }
}
