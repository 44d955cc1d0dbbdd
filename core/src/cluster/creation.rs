//! Limits on the creation of topics and subscriptions.
//!
//! The node that receives a request checks its own policy before it proposes a change. Applying a
//! change never consults a policy, so nodes with different options still hold the same metadata.

use super::topic::DEAD_LETTERS;
use crate::error::Refused;
use crate::ids::TopicName;

/// The default limit on topics, and on subscriptions.
const COUNT_DEFAULT: usize = 1_000_000;

/// Limits on the topics and subscriptions that a node creates for its clients.
///
/// Topics that a node needs for its own dead letters and events are exempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CreationPolicy {
    /// No topic is created once the cluster has this many.
    pub topics_max: usize,
    /// No subscription is created once the cluster has this many.
    pub subscriptions_max: usize,
    /// Whether publishing or subscribing to a missing topic creates it.
    pub auto_create_topics: bool,
}

impl Default for CreationPolicy {
    fn default() -> Self {
        Self {
            topics_max: COUNT_DEFAULT,
            subscriptions_max: COUNT_DEFAULT,
            auto_create_topics: true,
        }
    }
}

impl CreationPolicy {
    /// Checks that this topic may be created implicitly, by publishing or subscribing to it.
    pub(crate) fn check_auto_create(&self, name: &TopicName) -> Result<(), Refused> {
        let is_dead_letters = name.as_str().split('.').next() == Some(DEAD_LETTERS);
        if self.auto_create_topics || is_dead_letters {
            return Ok(());
        }
        Err(Refused::AutoCreateDisabled(name.clone()))
    }

    /// Checks that the cluster may have `count` topics.
    pub(crate) fn check_topics(&self, count: usize) -> Result<(), Refused> {
        if count > self.topics_max { Err(Refused::TooManyTopics(self.topics_max)) } else { Ok(()) }
    }

    /// Checks that the cluster may have `count` subscriptions.
    pub(crate) fn check_subscriptions(&self, count: usize) -> Result<(), Refused> {
        if count > self.subscriptions_max {
            return Err(Refused::TooManySubscriptions(self.subscriptions_max));
        }
        Ok(())
    }
}
