//! The subscriptions of one partition's sessions, by what the task does for them.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::interest::Interest;
use super::message::Qos;
use super::rows::SessionId;
use super::subscription::MqttSubscription;
use super::trie::FilterTrie;
use crate::ids::IdHash;
use crate::mqtt_topic::{MqttTopic, TopicFilter};

/// The hash of a filter, under which all of its sessions share their marks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct FilterId(pub(super) u128);

/// The way in which a session gets the messages of QoS 1 and 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Feed {
    /// The session ends with its connection, and its node serves it alone.
    Node,
    /// The task queues each message: the session is from before cursors existed.
    Queue,
    /// The session has cursors, and the task marks the messages of its filters.
    Cursors,
}

/// The indexes of all subscriptions.
#[derive(Debug, Default)]
pub(super) struct SubscriptionIndex {
    queued: FilterTrie<SessionId, Arc<MqttSubscription>>,
    /// The distinct filters of the sessions with cursors.
    marked: FilterTrie<(), FilterId>,
    /// Their subscriptions. Those of QoS 0, which need no marks, sort last.
    readers: BTreeMap<(FilterId, bool, SessionId), Arc<MqttSubscription>>,
    shared: BTreeMap<(FilterId, SessionId), Arc<MqttSubscription>>,
    /// The summary of `queued` and `readers`.
    pub(super) interest: Interest,
}

impl FilterId {
    /// The id of the marks that count for every filter.
    pub(super) const ANY: Self = Self(0);

    pub(super) fn of(filter: &TopicFilter) -> Self {
        Self(IdHash::of(filter.as_str().as_bytes()).0)
    }
}

impl SubscriptionIndex {
    /// Adds a subscription. One that it replaces must have been removed.
    pub(super) fn insert(&mut self, session: SessionId, feed: Feed, new: &Arc<MqttSubscription>) {
        let id = || FilterId::of(&new.filter);
        if new.filter.share_name().is_some() {
            self.shared.insert((id(), session), new.clone());
        } else if feed == Feed::Queue {
            self.interest.add(&new.filter);
            self.queued.insert(&new.filter, session, new.clone());
        } else if feed == Feed::Cursors {
            let id = id();
            self.interest.add(&new.filter);
            self.marked.insert(&new.filter, (), id);
            self.readers.insert((id, new.options.qos == Qos::AtMostOnce, session), new.clone());
        }
    }

    pub(super) fn remove(&mut self, session: SessionId, old: &MqttSubscription) {
        let id = FilterId::of(&old.filter);
        if old.filter.share_name().is_some() {
            self.shared.remove(&(id, session));
            return;
        }
        let reader = self.readers.remove(&(id, old.options.qos == Qos::AtMostOnce, session));
        if self.queued.remove(&old.filter, &session).or(reader).is_some() {
            let all = || self.queued.values().into_iter().chain(self.readers.values());
            self.interest.remove(|| all().map(|one| &one.filter));
        }
        if self.subscribers(id).next().is_none() {
            self.marked.remove(&old.filter, &());
        }
    }

    /// Whether any session needs the task to look at messages.
    pub(super) fn has_subscribers(&self) -> bool {
        !self.queued.is_empty() || !self.marked.is_empty()
    }

    /// Returns the matching subscriptions of the sessions without cursors, and with `includes_all`
    /// those of the other persistent sessions too.
    pub(super) fn matches(
        &self,
        topic: &MqttTopic,
        includes_all: bool,
    ) -> Vec<(SessionId, &MqttSubscription)> {
        let queued = self.queued.matches(topic).into_iter().map(|(id, one)| (*id, &**one));
        let filters = if includes_all { self.marked.matches(topic) } else { Vec::new() };
        let current = filters.into_iter().flat_map(|(_, &id)| {
            // A session with two subscriptions has replaced the one of the higher QoS.
            self.subscribers(id).filter(move |(session, one)| {
                one.options.qos == Qos::AtMostOnce
                    || !self.readers.contains_key(&(id, true, *session))
            })
        });
        queued.chain(current).collect()
    }

    /// Returns the filters for which a message is marked.
    pub(super) fn marked(&self, topic: &MqttTopic) -> Vec<FilterId> {
        let all = self.marked.matches(topic).into_iter().map(|(_, id)| *id);
        all.filter(|id| self.readers(*id).next().is_some()).collect()
    }

    /// Returns the subscriptions that read the marks of a filter.
    pub(super) fn readers(
        &self,
        id: FilterId,
    ) -> impl Iterator<Item = (SessionId, &MqttSubscription)> {
        self.subscribers(id).take_while(|(_, one)| one.options.qos > Qos::AtMostOnce)
    }

    /// Returns any subscription with a shared filter.
    pub(super) fn member_of(&self, filter: &TopicFilter) -> Option<&MqttSubscription> {
        let id = FilterId::of(filter);
        self.shared.range((id, 0)..=(id, SessionId::MAX)).next().map(|(_, one)| &**one)
    }

    fn subscribers(&self, id: FilterId) -> impl Iterator<Item = (SessionId, &MqttSubscription)> {
        let all = self.readers.range((id, false, 0)..=(id, true, SessionId::MAX));
        all.map(|((.., session), one)| (*session, &**one))
    }
}
