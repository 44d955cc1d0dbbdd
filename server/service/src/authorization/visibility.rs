//! The names that a caller may see in listings and descriptions.

use std::sync::Arc;

use sprawl_core::cluster::access::{ClusterAccess, Permissions};
use sprawl_core::cluster::subscription::Subscription;
use sprawl_core::ids::{SubscriptionId, TopicName};
use sprawl_core::tasks::groups::MemberDescription;

use super::{Access, Need, rules};
use crate::{Caller, ServiceError};

/// Stands for a name or a text that the caller may not see. It is not a valid name, so a request
/// that sends it back can be told from one that sets or clears the value.
pub const HIDDEN_NAME: &str = "[hidden]";

/// A filter of names. Holds the caller's permissions, unless it may see everything.
pub struct Visibility(Option<Permissions>);

impl Access<'_> {
    /// Returns the filter of the names that the caller may see.
    pub fn visibility(self, caller: &Caller) -> Result<Visibility, ServiceError> {
        let permissions = self.permissions(caller)?;
        Ok(Visibility(permissions.filter(|granted| granted.cluster() < ClusterAccess::Monitor)))
    }

    /// Returns the words for a topic in an error whose request has not named it: `topic 'NAME'`, or
    /// `another topic` if the caller may not see it.
    pub(crate) fn mention_topic(self, caller: &Caller, topic: &str) -> String {
        if self.permits(caller, Need::DescribeTopic(topic)) {
            format!("topic '{topic}'")
        } else {
            "another topic".to_owned()
        }
    }
}

impl Visibility {
    /// Returns whether the caller may see everything, as a monitor does.
    pub fn is_complete(&self) -> bool {
        self.0.is_none()
    }

    /// Returns whether the caller may see a topic.
    pub fn has_topic(&self, topic: &TopicName) -> bool {
        self.0.as_ref().is_none_or(|granted| granted.sees_topic(topic.as_str()))
    }

    /// Returns the name of a topic, or [`HIDDEN_NAME`] if the caller may not see it.
    pub fn topic_name<'a>(&self, topic: &'a TopicName) -> &'a str {
        if self.has_topic(topic) { topic.as_str() } else { HIDDEN_NAME }
    }

    /// Returns whether the caller may see a subscription or consumer group.
    pub fn has_group(&self, id: &SubscriptionId) -> bool {
        self.0.as_ref().is_none_or(|granted| rules::sees_group(granted, id.as_str()))
    }

    /// Returns a subscription without the topics and patterns that the caller may not see.
    pub(crate) fn filter_subscription(
        &self,
        subscription: &Arc<Subscription>,
    ) -> Arc<Subscription> {
        let Some(granted) = &self.0 else { return subscription.clone() };
        let mut shown = Subscription::clone(subscription);
        shown.topics.retain(|pattern| granted.sees_topic(pattern.as_str()));
        shown.matched = shown.matched.iter().filter(|name| self.has_topic(name)).cloned().collect();
        Arc::new(shown)
    }

    /// Removes the partitions of the topics that the caller may not see from an assignment.
    pub fn filter_member(&self, member: &mut MemberDescription) {
        member.partitions.retain(|(topic, _)| self.has_topic(topic));
    }
}
