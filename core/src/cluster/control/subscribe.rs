//! Requests that create a subscription or a consumer group. Each completes once every partition
//! has committed its start offset (rule S1).

use super::Control;
use super::admin::{SUBSCRIBE_WAIT, SUBSCRIBES_MAX};
use crate::cluster::event::{ControlEffect, ControlResponse};
use crate::cluster::group::GroupConfig;
use crate::cluster::metadata::{Change, Partition, View};
use crate::cluster::pattern::TopicPattern;
use crate::cluster::subscription::{
    Delivery, DeliveryPatch, EXPIRES_TEMPORARY, Expires, StartFrom, Subscription,
};
use crate::error::{GroupError, Refused};
use crate::ids::{RequestId, SubscriptionId, TopicName};
use crate::time::{Now, Time};
use crate::zoo::is_planted;

/// A subscribe request that waits until every partition has committed its start offset.
#[derive(Debug)]
pub(super) struct PendingSubscribe {
    pub(super) subscription: SubscriptionId,
    pub(super) topics: Vec<TopicPattern>,
    /// The requested delivery settings.
    delivery: DeliveryPatch,
    /// The settings of a new consumer group; `None` for a plain subscription.
    group: Option<GroupConfig>,
    /// The token of the mirror that sent the request.
    mirror: Option<u64>,
    /// The time at which the outcome is reported as unknown.
    pub(super) deadline: Time,
    /// The time of the next query to the partition leaders.
    pub(super) query_at: Time,
}

impl PendingSubscribe {
    pub(super) fn new(
        subscription: SubscriptionId,
        mut topics: Vec<TopicPattern>,
        delivery: DeliveryPatch,
        group: Option<GroupConfig>,
        mirror: Option<u64>,
        received_at: Time,
    ) -> Self {
        topics.sort();
        topics.dedup();
        Self {
            subscription,
            topics,
            delivery,
            group,
            mirror,
            deadline: received_at + SUBSCRIBE_WAIT,
            query_at: received_at,
        }
    }

    /// Returns the error if a mirror sent this request, and no topic follows it any more.
    fn mirror_error(&self, view: &View) -> Option<Refused> {
        view.settings.mirror_error(self.mirror?)
    }

    /// Returns the error if an existing subscription of the same id conflicts with this request.
    fn conflict(&self, view: &View, found: &Subscription) -> Option<Refused> {
        let id = || found.id.clone();
        match (self.group.is_some(), view.settings.is_group(&found.id)) {
            (false, false) => {
                self.mismatch(found).map(|what| Refused::SubscriptionDiffers(id(), what))
            }
            (false, true) => Some(Refused::Group(GroupError::IsAGroup(id()))),
            (true, false) => Some(Refused::Group(GroupError::NotAGroup(id()))),
            (true, true) => (found.topics != self.topics)
                .then(|| Refused::Group(GroupError::TopicsDiffer(id()))),
        }
    }

    /// Returns which setting of an existing subscription conflicts with this request, if any.
    fn mismatch(&self, found: &Subscription) -> Option<&'static str> {
        if found.topics != self.topics {
            Some("topics")
        } else if self.delivery.filter.is_none() && !found.delivery.filter.is_open() {
            // Other omitted settings keep their values, but an unexpected filter would drop
            // messages.
            Some("delivery settings: it has a filter, and this request has none")
        } else if self.delivery.filter.as_ref().is_some_and(|it| *it != found.delivery.filter) {
            Some("delivery settings: it has another filter")
        } else if self.changes_delivery(&found.delivery) {
            Some("delivery settings")
        } else {
            None
        }
    }

    fn changes_delivery(&self, found: &Delivery) -> bool {
        let mut wanted = self.delivery.over(found);
        // The migration took a stated week for the old default (rule T8). The client that stated
        // it must still be able to subscribe.
        if wanted.expires == Expires::After(EXPIRES_TEMPORARY) && found.lifetime().is_none() {
            wanted.expires = found.expires;
        }
        wanted != *found
    }
}

impl Control {
    pub(super) fn subscribe(
        &mut self,
        id: RequestId,
        requested: PendingSubscribe,
        from: StartFrom,
        creatable: Option<Vec<TopicName>>,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) -> Option<Refused> {
        if let Some(known) = self.view.subscriptions.get(&requested.subscription) {
            if let Some(error) = requested.conflict(&self.view, known) {
                return Some(error);
            }
            self.record_use(requested.subscription.clone(), now);
        } else {
            let checked = requested.group.as_ref().map_or(Ok(()), |group| self.check_group(group));
            if let Err(error) = checked.and_then(|()| self.check_subscribe(&requested)) {
                return Some(error);
            }
            if !self.has_room_for_consumers() {
                return Some(Refused::DiskFull);
            }
            if SUBSCRIBES_MAX.is_reached(self.pending_subscribes.len()) {
                return Some(Refused::Overloaded("too many subscriptions are being created"));
            }
            let mut default = Delivery::default();
            if is_planted("named-subscription-expires") {
                default.expires = Expires::After(EXPIRES_TEMPORARY);
            }
            let delivery = Box::new(requested.delivery.over(&default));
            let at = self.clock.at(now);
            let id = requested.subscription.clone();
            let topics = requested.topics.clone();
            self.create_dead_letter_topics(&topics, creatable.as_deref(), effects);
            let group = requested.group.clone();
            let change = Change::Subscribe { id, topics, from, delivery, at, group, creatable };
            let change = change.fenced_by(requested.mirror, self.view.level);
            effects.push(ControlEffect::Propose(change));
        }
        self.deadlines.insert((requested.deadline, id));
        self.pending_subscribes.insert(id, requested);
        self.complete_subscribes(effects);
        self.query_starts(now, effects);
        None
    }

    /// Completes each subscribe request whose start offset is determined in every partition (rule
    /// S1).
    pub(super) fn complete_subscribes(&mut self, effects: &mut Vec<ControlEffect>) {
        let view = &self.view;
        let fixed = &self.committed_starts;
        let is_ready = |pending: &PendingSubscribe| {
            let Some(found) = view.subscriptions.get(&pending.subscription) else {
                return pending.mirror_error(view).is_some();
            };
            let is_fixed = |partition: &Partition| {
                fixed.has(found, partition.id)
                    || !view.nodes.is_up(partition.leader)
                        && start_is_time_independent(found, partition)
            };
            pending.conflict(view, found).is_some()
                || view.settings.has_started(found)
                || view.partitions_of(found).all(|partition| is_fixed(partition))
        };
        let ready: Vec<_> =
            self.pending_subscribes.extract_if(.., |_, pending| is_ready(pending)).collect();
        for (id, pending) in ready {
            self.deadlines.remove(&(pending.deadline, id));
            // Two clients may have raced to create the id with different settings. The loser is
            // rejected.
            let found = self.view.subscriptions.get(&pending.subscription);
            let error = match found {
                Some(found) => pending.conflict(&self.view, found),
                None => pending.mirror_error(&self.view),
            };
            if error.is_none() && self.has_room_for_consumers() {
                let started = found.and_then(|found| self.view.record_start(found));
                effects.extend(started.map(ControlEffect::Propose));
            }
            let topics = pending.topics;
            let response =
                error.map_or(ControlResponse::Subscribed { topics }, ControlResponse::Refused);
            effects.push(ControlEffect::Reply { id, response });
        }
    }

    /// Returns the change that gives a group new topics and settings.
    pub(super) fn group_change(
        &self,
        id: SubscriptionId,
        topics: Vec<TopicPattern>,
        delivery: DeliveryPatch,
        config: GroupConfig,
        now: Now,
    ) -> Result<Change, Refused> {
        self.check_group(&config)?;
        self.check_named_topics(&topics)?;
        let change = self.view.group_update(&id, topics, delivery, config, self.clock.at(now));
        change.ok_or(Refused::Group(GroupError::NoGroup(id)))
    }

    /// Returns the change that adds topics to a group, and creates it if necessary.
    pub(super) fn group_extension(
        &self,
        id: SubscriptionId,
        topics: Vec<TopicName>,
        now: Now,
    ) -> Result<Change, Refused> {
        if !self.view.subscriptions.contains_key(&id) {
            self.check_group(&GroupConfig::default())?;
            self.check_subscriptions([&id])?;
        } else if !self.view.settings.is_group(&id) {
            return Err(Refused::Group(GroupError::NotAGroup(id)));
        }
        Ok(Change::ExtendGroup { id, topics, at: self.clock.at(now) })
    }

    /// Checks that the cluster can store a group with these settings.
    fn check_group(&self, config: &GroupConfig) -> Result<(), Refused> {
        self.view.validate_group(config).map_err(Refused::Settings)
    }
}

/// Returns whether a subscription's start offset in a partition is the same no matter when the
/// leader resolves it. Timing matters only for "latest", in a partition older than the
/// subscription.
fn start_is_time_independent(subscription: &Subscription, partition: &Partition) -> bool {
    subscription.from != StartFrom::Latest || partition.created >= subscription.created
}
