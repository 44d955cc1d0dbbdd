//! The wire form of the errors that a partition's leader returns.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::cap_wait;
use crate::error::{AppendError, GroupError, ReadFailure, Refused};
use crate::ids::{EntryIndex, MessageId, Offset, PartitionId, SubscriptionId, TopicName};

/// The wire form of `Refused`.
#[derive(Serialize, Deserialize)]
pub(super) enum WireError {
    Topic(TopicName),
    Partition(TopicName, u32),
    Subscription(SubscriptionId),
    OffsetMoved(Offset, Offset),
    NumberPassed(u64, u64),
    PayloadTooLarge(TopicName, u32),
    TooLargeToForward,
    ExpiresBeforeDue,
    Message(MessageId),
    Overloaded,
    OverShare(Duration),
    Busy(Duration),
    NotReady,
    DiskFull,
    Frozen,
    Damaged(PartitionId, EntryIndex, String),
    Unread(String),
    Append(AppendError),
    Group(GroupError),
}

impl WireError {
    pub(super) fn of(refused: &Refused) -> Self {
        match refused {
            Refused::NoTopic(topic) => Self::Topic(topic.clone()),
            Refused::NoPartition(topic, number) => Self::Partition(topic.clone(), *number),
            Refused::NoSubscription(id) => Self::Subscription(id.clone()),
            Refused::OffsetMoved { expected, end } => Self::OffsetMoved(*expected, *end),
            Refused::NumberPassed { number, newest } => Self::NumberPassed(*number, *newest),
            Refused::PayloadTooLarge(topic, max) => Self::PayloadTooLarge(topic.clone(), *max),
            Refused::TooLargeToForward => Self::TooLargeToForward,
            Refused::ExpiresBeforeDue => Self::ExpiresBeforeDue,
            Refused::NoMessage(id) => Self::Message(id.clone()),
            Refused::Overloaded(_) => Self::Overloaded,
            Refused::OverShare { retry_after } => Self::OverShare(*retry_after),
            Refused::Busy { retry_after } => Self::Busy(*retry_after),
            // Only the control plane returns the errors after `NotReady`, so they have no wire
            // form.
            Refused::NotReady
            | Refused::SubscriptionDiffers(..)
            | Refused::AutoCreateDisabled(_)
            | Refused::TooManyTopics(_)
            | Refused::TooManySubscriptions(_)
            | Refused::MinInSyncAboveReplication { .. }
            | Refused::PartitionsFixed(..)
            | Refused::TopicExists(_)
            | Refused::Changed(_)
            | Refused::NoNode(_)
            | Refused::FeatureLevel { .. }
            | Refused::Settings(_)
            | Refused::Resize(_)
            | Refused::Access(_)
            | Refused::LastNode => Self::NotReady,
            Refused::Append(error) => Self::Append(error.clone()),
            Refused::Group(error) => Self::Group(error.clone()),
            Refused::DiskFull => Self::DiskFull,
            Refused::Frozen => Self::Frozen,
            Refused::Unread(why) => Self::Unread(why.clone()),
            Refused::Damaged(ReadFailure { partition, index, reason }) => {
                Self::Damaged(*partition, *index, reason.clone())
            }
        }
    }

    pub(super) fn decode(self) -> Refused {
        match self {
            Self::Topic(topic) => Refused::NoTopic(topic),
            Self::Partition(topic, number) => Refused::NoPartition(topic, number),
            Self::Subscription(id) => Refused::NoSubscription(id),
            Self::OffsetMoved(expected, end) => Refused::OffsetMoved { expected, end },
            Self::NumberPassed(number, newest) => Refused::NumberPassed { number, newest },
            Self::PayloadTooLarge(topic, max) => Refused::PayloadTooLarge(topic, max),
            Self::TooLargeToForward => Refused::TooLargeToForward,
            Self::ExpiresBeforeDue => Refused::ExpiresBeforeDue,
            Self::Message(id) => Refused::NoMessage(id),
            Self::Overloaded => {
                Refused::Overloaded("the node that leads the partition is overloaded; retry later")
            }
            Self::OverShare(duration) => Refused::OverShare { retry_after: cap_wait(duration) },
            Self::Busy(duration) => Refused::Busy { retry_after: cap_wait(duration) },
            Self::NotReady => Refused::NotReady,
            Self::Append(error) => Refused::Append(error),
            Self::Group(error) => Refused::Group(error),
            Self::DiskFull => Refused::DiskFull,
            Self::Frozen => Refused::Frozen,
            Self::Unread(why) => Refused::Unread(why),
            Self::Damaged(partition, index, reason) => {
                Refused::Damaged(ReadFailure { partition, index, reason })
            }
        }
    }
}
