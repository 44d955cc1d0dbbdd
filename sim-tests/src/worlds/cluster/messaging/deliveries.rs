//! Checks of a cluster's deliveries and dead letters with the checkers of the single-node world:
//! NotBeforeDelay, OnlyWanted, KeyOrder and DeadLettersOnce.

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::log::{Message, Record};
use sprawl_core::broker::origin_headers;
use sprawl_core::broker::request::Delivered;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::subscription;
use sprawl_core::cluster::subscription::Condition;
use sprawl_core::ids::{DiskId, Offset, PartitionId, Source, TopicName};

use super::MessageHistory;
use super::attributes::{KIND_HEADER, build_request, now_ms, topic_number};
use crate::history::{DeadLetter, ObservedMessage, RequestWindow, SubscriptionRecord};
use crate::invariants::{
    MessagePosition, OffsetsById, check_due, check_letter, check_letter_attributes, check_order,
    check_wanted,
};
use crate::plan::Filter;
use crate::worlds::cluster::machine::Machine;
use crate::worlds::cluster::subscribers::ClusterSubscriber;

/// Names of the delivery feature counters. A large sweep fails if any of them stays at zero.
const DELAYED: &str = "deliveries after a delay";
const FILTERED: &str = "deliveries through a filter";
const ORDERED: &str = "deliveries checked for key order";

/// The state of the cluster when a pull was sent.
pub(super) struct Pull {
    asked_ms: u64,
    /// Whether a leader may still be working on an earlier pull of the subscription.
    overlapped: bool,
    /// The metadata of each running node.
    views: Vec<(DiskId, Arc<View>)>,
}

impl Pull {
    /// The oldest leader epoch in which a node believed that it led a partition.
    fn oldest_epoch(&self, partition: PartitionId) -> Option<u64> {
        let led = self.views.iter().filter_map(|(disk, view)| {
            view.partitions.get(&partition).filter(|known| known.leader == *disk)
        });
        led.map(|known| known.epoch.0).min()
    }
}

impl MessageHistory {
    /// Records a subscription's topics and filter before it is created.
    pub(super) fn register_subscription(&self, name: &str, plan: &ClusterSubscriber) {
        let topics = plan.topics.iter().map(|&number| number as u32).collect();
        let subscribed = SubscriptionRecord {
            topics,
            filter: plan.filter.clone(),
            ..SubscriptionRecord::default()
        };
        let mut history = self.history();
        history.subscribed.insert(name.to_owned(), subscribed);
        [DELAYED, FILTERED, ORDERED].into_iter().for_each(|counter| history.count(counter, 0));
    }

    /// Whether a subscription's filter passes a message.
    pub(super) fn wants(&self, name: &str, id: &str) -> bool {
        let history = self.history();
        history
            .published
            .get(id)
            .is_none_or(|one| history.subscribed[name].matches_filter(&one.attributes))
    }

    /// Whether the first attempt to publish a message was sent by `time`.
    pub(super) fn was_sent_by(&self, id: &str, time: Duration) -> bool {
        let history = self.history();
        history.published.get(id).is_some_and(|one| Duration::from_millis(one.sent_ms) <= time)
    }

    /// Whether subscribers nack every delivery of a message.
    pub(super) fn is_poison(&self, record: &Record) -> bool {
        let Ok(Some(Message { id: Some(id), .. })) = record.message() else { return false };
        self.history().published.get(id.as_str()).is_some_and(|one| one.attributes.poison)
    }

    pub(super) fn begin_pull(&self, overlapped: bool) -> Pull {
        let machines = self.endpoints.all();
        let nodes = machines.iter().filter_map(Machine::handle);
        let views = nodes.map(|node| (node.identity().disk, node.view())).collect();
        Pull { asked_ms: now_ms(), overlapped, views }
    }

    /// Checks a delivery, and adds it to `found`. Key order holds within one leader epoch, so it is
    /// checked only if no other epoch can have served the pull.
    pub(super) fn check_delivery(
        &self,
        name: &str,
        one: &Delivered,
        pull: &Pull,
        found: &mut OffsetsById,
    ) {
        let seen = self.check_record(&one.topic, one.partition, &one.record, pull.asked_ms, found);
        let Some(seen) = seen else { return };
        // A suspect is a redelivery, although it keeps its attempt number.
        let attempt = u64::from(one.token.attempt_number()) + u64::from(one.token.is_suspect());
        let seen = ObservedMessage { attempt, ..seen };
        let partition = one.token.partition;
        let newest = self.observer.newest_view();
        let asked = RequestWindow {
            from_ms: pull.asked_ms,
            to_ms: now_ms(),
            starts: pull.oldest_epoch(partition).unwrap_or(0),
            starts_after: newest.partitions.get(&partition).map_or(u64::MAX, |known| known.epoch.0),
            overlapped: pull.overlapped,
        };
        let mut history = self.history();
        check_due(&history, &seen, asked, &self.findings);
        check_wanted(&history, name, &seen, &self.findings);
        check_order(&mut history, name, &seen, asked, &self.findings);
        let subscribed = &history.subscribed[name];
        let Some(attributes) = history.published.get(&seen.id).map(|one| &one.attributes) else {
            return;
        };
        let last = attributes.key.clone().map(|key| (seen.topic, seen.partition, key));
        let last = last.and_then(|key| subscribed.newest.get(&key));
        let counts = [
            (DELAYED, attributes.delay_ms > 0),
            (FILTERED, subscribed.filter.is_some()),
            (ORDERED, seen.attempt == 1 && last == Some(&(seen.offset, asked.starts))),
        ];
        counts.into_iter().for_each(|(counter, applies)| history.count(counter, applies.into()));
    }

    /// Checks a dead letter, and returns its subscription and the position of its original.
    pub(super) fn dead_letter(&self, record: &Record) -> Option<(String, MessagePosition)> {
        let stored = record.message().ok().flatten().filter(|stored| stored.is_published)?;
        let header = |name: &str| {
            let name = format!("Sprawl-Dead-{name}");
            origin_headers::header(&stored, &name).map(str::to_owned)
        };
        let topic: TopicName = header("Topic")?.parse().ok()?;
        let id = header("Id")?;
        let subscription = header("Subscription")?;
        let partition = header("Partition")?.parse().ok()?;
        let offset = header("Offset")?.parse().ok()?;
        let mut history = self.history();
        if let Some(message) = history.published.get(&id) {
            let original = build_request(Source::NODE, &id, &topic, &message.attributes).message;
            check_letter_attributes(&original, &stored, &self.findings);
        }
        let letter = DeadLetter {
            letter_offset: record.header().offset.0,
            topic: topic_number(&topic),
            offset,
            id,
            subscription: subscription.clone(),
            payload: stored.payload_bytes().to_vec(),
        };
        check_letter(&mut history, letter, &self.findings);
        Some((subscription, (topic, partition, Offset(offset))))
    }
}

/// Converts a plan's filter to the broker's.
pub(super) fn core_filter(filter: &Filter) -> subscription::Filter {
    let (key, kind) = match filter.clone() {
        Filter::Kinds(kinds) => (None, Some(Condition::OneOf(kinds))),
        Filter::NoKind => (None, Some(Condition::Exists(false))),
        Filter::KeyPrefix(prefix) => (Some(Condition::Prefix(prefix)), None),
        Filter::Keys(keys) => (Some(Condition::OneOf(keys)), None),
    };
    let headers = kind.map(|test| (KIND_HEADER.to_owned(), test)).into_iter().collect();
    subscription::Filter { key, headers }
}
