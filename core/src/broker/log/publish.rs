//! A request to publish one message, with its options.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::lanes::LaneBatch;
use super::message::Message;
use crate::ids::{MessageId, Offset, Priority, Source, TopicName};
use crate::time::WallTime;

/// Per-message options for storage and delivery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PublishOptions {
    /// Time to live; `None` uses the topic's default.
    pub ttl: Option<Duration>,
    /// Delay before subscriptions receive the message.
    pub delay: Duration,
    /// Delivery priority.
    pub priority: Priority,
    /// If set, the message is stored only if it would get this offset.
    pub expected: Option<Offset>,
    /// Set if the message is the copy of a dead letter. No client can set it. It is boxed, because
    /// it is rare and every publish carries these options.
    pub redrive: Option<Box<RedriveConditions>>,
    /// Set if a writer has generated the message's id, which then stays out of the dedup window.
    pub lane: Option<LaneBatch>,
}

/// The conditions on which a leader stores the copy of a dead letter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RedriveConditions {
    /// The period of the redrive's claim (rule S7a).
    pub period: Option<Period>,
    /// The partition that the redrive has searched for the copy's key, up to the expected offset.
    /// That offset may then pass over messages with other keys (rule F7c).
    pub searched_partition: Option<u32>,
}

/// The cluster times at which leaders accept the copies of one redrive. This is a stored form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Period {
    /// The first time.
    pub from: WallTime,
    /// The last time.
    pub until: WallTime,
}

/// A request to publish one message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PublishRequest {
    /// The publishing client.
    pub source: Source,
    /// The topic, which may be created automatically.
    pub topic: TopicName,
    /// The message, which has the form of [`Message::published`]. Its partition is chosen by its
    /// key, else by its producer, else by its id.
    pub message: Message,
    /// The publish options.
    pub options: PublishOptions,
}

impl PublishRequest {
    /// The message's id.
    ///
    /// # Panics
    ///
    /// Panics if the message has none.
    #[must_use]
    pub fn id(&self) -> &MessageId {
        self.message.id.as_ref().expect("a published message has an id")
    }
}
