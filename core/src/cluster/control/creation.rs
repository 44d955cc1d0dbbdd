//! Checks requests against the node's [`CreationPolicy`] before their changes are proposed.
//!
//! The counts include this node's uncommitted proposals, so that a burst cannot exceed a limit.

use std::collections::BTreeSet;

use super::admin::CREATIONS_MAX;
use super::subscribe::PendingSubscribe;
use super::{CREATE_RETRY_INTERVAL, Control};
use crate::cluster::creation::CreationPolicy;
use crate::cluster::event::ControlEffect;
use crate::cluster::metadata::{Change, RestoredTopic, View};
use crate::cluster::pattern::TopicPattern;
use crate::cluster::topic::{DEAD_LETTERS, TopicConfig};
use crate::error::Refused;
use crate::ids::{SubscriptionId, TopicName};

impl Control {
    /// Replaces the default limits on creating topics and subscriptions.
    #[must_use]
    pub fn with_policy(self, policy: CreationPolicy) -> Self {
        Self { policy, ..self }
    }

    /// Auto-creates a missing topic that a client published to, if the policy allows. Otherwise the
    /// shard rejects the publish.
    pub(super) fn on_topic_wanted(&mut self, name: TopicName, effects: &mut Vec<ControlEffect>) {
        if self.policy.check_auto_create(&name).is_ok() && self.check_topics([name.clone()]).is_ok()
        {
            self.create_default_topic(name, effects);
        }
    }

    /// Proposes a topic with the default configuration, and retries until it exists.
    pub(super) fn create_default_topic(
        &mut self,
        name: TopicName,
        effects: &mut Vec<ControlEffect>,
    ) {
        let known = self.view.topics.contains_key(&name) || self.creating.contains_key(&name);
        // Above the limit the topic is not created, and its publishes are rejected when they time
        // out.
        if known || CREATIONS_MAX.is_reached(self.creating.len()) {
            return;
        }
        self.creating.insert(name.clone(), self.now + CREATE_RETRY_INTERVAL);
        if self.is_serving() {
            effects.push(propose_default_topic(name, &self.view));
        }
    }

    /// Proposes the dead-letter topics that a new subscription would otherwise create with too
    /// short a retention.
    pub(super) fn create_dead_letter_topics(
        &self,
        topics: &[TopicPattern],
        creatable: Option<&[TopicName]>,
        effects: &mut Vec<ControlEffect>,
    ) {
        for name in topics.iter().filter_map(TopicPattern::plain) {
            let may_create = creatable.is_none_or(|allowed| allowed.contains(&name));
            if !may_create || self.view.topics.contains_key(&name) {
                continue;
            }
            let config = default_config(&name, &self.view);
            if config != self.view.settings.topic_defaults(&name, None) {
                effects.push(ControlEffect::Propose(self.view.default_creation(name, config)));
            }
        }
    }

    /// Checks a new subscription, and the topics that it would create, against the creation policy.
    pub(super) fn check_subscribe(&self, wanted: &PendingSubscribe) -> Result<(), Refused> {
        let missing = self.check_auto_creation(&wanted.topics)?;
        self.check_subscriptions([&wanted.subscription])?;
        self.check_topics(missing)
    }

    /// Checks the topics that a group's new patterns would create against the creation policy.
    pub(super) fn check_named_topics(&self, topics: &[TopicPattern]) -> Result<(), Refused> {
        self.check_topics(self.check_auto_creation(topics)?)
    }

    /// Returns the missing topics that the patterns name, if they may be created implicitly.
    fn check_auto_creation(&self, topics: &[TopicPattern]) -> Result<Vec<TopicName>, Refused> {
        let named = topics.iter().filter_map(TopicPattern::plain);
        let missing: Vec<_> = named.filter(|name| !self.view.topics.contains_key(name)).collect();
        missing.iter().try_for_each(|name| self.policy.check_auto_create(name))?;
        Ok(missing)
    }

    /// Checks a restored topic and its subscriptions against the creation policy.
    pub(super) fn check_restore(&self, topic: &RestoredTopic) -> Result<(), Refused> {
        if self.view.topics.contains_key(&topic.name) {
            return Ok(());
        }
        self.check_topics([topic.name.clone()])?;
        self.check_subscriptions(topic.subscribers.iter().map(|one| &one.id))
    }

    /// Checks that creating the missing topics in `names` would not exceed the topic limit.
    pub(super) fn check_topics(
        &self,
        names: impl IntoIterator<Item = TopicName>,
    ) -> Result<(), Refused> {
        let is_new = |name: &TopicName| {
            let is_known = self.view.topics.contains_key(name) || self.creating.contains_key(name);
            !is_known && !name.is_internal()
        };
        let mut new: BTreeSet<TopicName> = names.into_iter().filter(is_new).collect();
        if new.is_empty() {
            return Ok(());
        }
        for waiting in self.pending_changes.values() {
            if let Change::ConfigureTopic { name, .. }
            | Change::CreateTopic { name, .. }
            | Change::RestoreTopic { topic: RestoredTopic { name, .. }, .. } = &waiting.change
                && is_new(name)
            {
                new.insert(name.clone());
            }
        }
        let patterns = self.uncommitted_subscribes().flat_map(|waiting| &waiting.topics);
        new.extend(patterns.filter_map(TopicPattern::plain).filter(is_new));
        self.policy.check_topics(self.view.public_topic_count() + self.creating.len() + new.len())
    }

    /// Checks that creating the missing subscriptions in `ids` would not exceed the subscription
    /// limit.
    pub(super) fn check_subscriptions<'a>(
        &'a self,
        ids: impl IntoIterator<Item = &'a SubscriptionId>,
    ) -> Result<(), Refused> {
        let is_new = |id: &&SubscriptionId| !self.view.subscriptions.contains_key(*id);
        let mut new: BTreeSet<&SubscriptionId> = ids.into_iter().filter(is_new).collect();
        if new.is_empty() {
            return Ok(());
        }
        for waiting in self.pending_changes.values() {
            if let Change::RestoreTopic { topic, .. } = &waiting.change {
                new.extend(topic.subscribers.iter().map(|one| &one.id).filter(is_new));
            }
        }
        new.extend(self.uncommitted_subscribes().map(|waiting| &waiting.subscription));
        self.policy.check_subscriptions(self.view.subscriptions.len() + new.len())
    }

    fn uncommitted_subscribes(&self) -> impl Iterator<Item = &PendingSubscribe> {
        let waiting = self.pending_subscribes.values();
        waiting.filter(|one| !self.view.subscriptions.contains_key(&one.subscription))
    }
}

pub(super) fn propose_default_topic(name: TopicName, view: &View) -> ControlEffect {
    let config = default_config(&name, view);
    ControlEffect::Propose(view.default_creation(name, config))
}

/// Returns the configuration of a topic that is created implicitly. Dead letters are kept at least
/// as long as the messages of their topic.
fn default_config(name: &TopicName, view: &View) -> TopicConfig {
    let origin = match name.as_str().split_once('.') {
        Some((DEAD_LETTERS, origin)) => TopicName::parse_any(origin).ok(),
        Some(_) | None => None,
    };
    let origin = origin.and_then(|origin| view.topics.get(&origin));
    let routed =
        view.topics.values().filter(|one| one.config.dead_letter_topic.as_ref() == Some(name));
    let mut config = view.settings.topic_defaults(name, None);
    for source in routed.chain(origin) {
        // `None` is unlimited.
        let both = config.retention.zip(source.config.retention);
        config.retention = both.map(|(own, needed)| own.max(needed));
    }
    config
}
