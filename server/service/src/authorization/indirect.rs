//! Checks of the reads and writes that a subscription or a setting causes later.

use sprawl_core::cluster::access::Action;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::ids::{SubscriptionId, TopicName};

use super::rules::{Denial, Rules};
use super::{Access, Need};
use crate::{Caller, ServiceError};

impl Access<'_> {
    /// Checks an action on a subscription or group, on the patterns that it has, and on those in
    /// `requested`. Invalid patterns are left to validation.
    pub(crate) fn authorize_subscription(
        self,
        caller: &Caller,
        action: Action,
        id: &SubscriptionId,
        requested: Option<&[String]>,
    ) -> Result<(), ServiceError> {
        self.enforce(caller, |rules| {
            rules.check(Need::Subscription(action, id))?;
            let names = requested.into_iter().flatten();
            let mut patterns = names.filter(|name| {
                name.parse::<TopicPattern>().is_ok() || TopicName::parse_any(name).is_ok()
            });
            patterns.try_for_each(|pattern| rules.check(Need::SubscribedTopics(action, pattern)))
        })
    }

    /// Checks that the caller may create the missing topics that the patterns of a new or changed
    /// subscription name, and returns them.
    pub(crate) async fn authorize_auto_creation(
        self,
        caller: &Caller,
        patterns: &[TopicPattern],
    ) -> Result<Vec<TopicName>, ServiceError> {
        let missing = |view: &View| -> Vec<TopicName> {
            let named = patterns.iter().filter_map(TopicPattern::plain);
            named.filter(|name| !view.topics.contains_key(name)).collect()
        };
        let Some(granted) = self.permissions(caller)? else {
            return Ok(missing(&self.service.view()));
        };
        // Another node may just have created a topic.
        let may_create = |name: &TopicName| granted.allows_topics(Action::Manage, name.as_str());
        let view = self.service.await_view(|view| missing(view).iter().all(may_create)).await;
        self.enforce(caller, |rules| {
            missing(&view).iter().try_for_each(|name| rules.check(Need::AutoCreate(name)))
        })?;
        Ok(missing(&view))
    }

    /// Keeps a subscription's request from creating other topics than the `authorized` ones, such
    /// as one that is deleted before the request commits (rule Z12).
    pub(crate) fn creating_only(
        self,
        authorized: Vec<TopicName>,
        request: ControlRequest,
    ) -> ControlRequest {
        let is_restricted = self.checks_permissions()
            || !self.service.view().settings.access().quotas.is_empty()
            || !self.service.creation_policy().auto_create_topics;
        if is_restricted {
            ControlRequest::CreatingOnly(authorized, Box::new(request))
        } else {
            request
        }
    }

    /// Checks that the caller may direct the dead letters of `topic` to `target`. That copies
    /// messages, so the caller must be allowed to read the one and to write the other.
    pub(crate) fn authorize_dead_letter_target(
        self,
        caller: &Caller,
        topic: &TopicName,
        target: &TopicName,
    ) -> Result<(), ServiceError> {
        self.enforce(caller, |rules| check_copy(rules, topic, target))
    }

    /// Checks that the caller may return a dead letter in `topic` to its origin.
    pub(crate) fn authorize_origin(
        self,
        caller: &Caller,
        topic: &TopicName,
        origin: &TopicName,
    ) -> Result<(), ServiceError> {
        // A reader of the dead letter finds the name in its header.
        if self.permits(caller, Need::Topics(Action::Consume, topic.as_str())) {
            return self.authorize(caller, Need::Publish(origin));
        }
        let description = "the topic that a dead letter came from";
        self.authorize_unnamed(caller, Need::Publish(origin), origin.as_str(), description)
    }

    /// Like [`Self::authorize_dead_letter_target`], but a denial is not counted or audited.
    pub(crate) fn may_copy_dead_letters(
        self,
        caller: &Caller,
        topic: &TopicName,
        target: &TopicName,
    ) -> bool {
        let mut is_allowed = true;
        let checked = self.enforce(caller, |rules| {
            is_allowed = check_copy(rules, topic, target).is_ok();
            Ok(())
        });
        checked.is_ok() && is_allowed
    }
}

fn check_copy(rules: &Rules<'_>, topic: &TopicName, target: &TopicName) -> Result<(), Denial> {
    let copy = [(Action::Consume, topic), (Action::Publish, target)];
    copy.into_iter()
        .try_for_each(|(action, name)| rules.check(Need::Topics(action, name.as_str())))
        .map_err(|denial| denial.because("dead_letter_topic copies messages"))?;
    rules.check_creation(target)
}
