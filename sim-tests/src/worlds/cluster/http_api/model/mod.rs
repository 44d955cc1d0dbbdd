//! The state that the manual promises after the requests so far.

mod consumer;
mod leases;
mod message;
mod offers;
mod topic;
mod writes;

use std::collections::BTreeMap;

use super::times::Window;
pub(super) use consumer::{Consumer, Cursor, Group, Member, Pending, matches_pattern};
pub(super) use leases::{Delivery, Settlement};
pub(super) use message::{Entry, Message, NORMAL_PRIORITY};
pub(super) use offers::Pull;
pub(super) use topic::{Defaults, KeyRange, Log, Topic, default_settings};
pub(super) use writes::{Append, Draft, Verdict, Writer};

/// The events that the runs of a sweep must reach.
pub(crate) const EVENTS: [&str; 16] = [
    "acks of old tokens",
    "compacted messages",
    "dead letters",
    "deliveries",
    "drains",
    "duplicates",
    "expired leases",
    "expired tokens",
    "priority checks",
    "rebalances",
    "redriven letters",
    "refusals",
    "restarts",
    "revoked leases",
    "suspects",
    "woken requests",
];

/// A topic's name and a partition's number.
pub(super) type Place = (String, usize);

#[derive(Default)]
pub(super) struct Model {
    /// The time up to which the timers have been applied.
    pub(super) now: u64,
    pub(super) defaults: Defaults,
    pub(super) topics: BTreeMap<String, Topic>,
    /// The subscriptions and groups.
    pub(super) consumers: BTreeMap<String, Consumer>,
    pub(super) arrivals: Vec<Arrival>,
    /// The latest deliveries, whose tokens the client may still send.
    pub(super) deliveries: Vec<Delivery>,
    /// The ids of the partitions of deleted topics.
    pub(super) deleted_partitions: Vec<u64>,
    pub(super) events: BTreeMap<&'static str, u64>,
    /// The number of lanes that the client has named.
    pub(super) lanes: u64,
    serial: u64,
}

/// A dead letter or a redriven copy, whose id and offset the client has yet to learn.
pub(super) struct Arrival {
    pub(super) topic: String,
    /// The partition, unless the message is routed.
    pub(super) partition: Option<usize>,
    pub(super) message: Message,
    pub(super) ttl: Option<u64>,
    /// The earliest time at which it is stored.
    pub(super) since: u64,
}

impl Model {
    pub(super) fn count(&mut self, event: &'static str) {
        *self.events.entry(event).or_default() += 1;
    }

    /// Returns a number that is above all earlier ones.
    pub(super) fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub(super) fn log(&self, topic: &str, partition: usize) -> Option<&Log> {
        self.topics.get(topic)?.logs.get(partition)
    }

    pub(super) fn topic_mut(&mut self, name: &str) -> &mut Topic {
        self.topics.get_mut(name).expect("the topic exists")
    }

    pub(super) fn consumer_mut(&mut self, id: &str) -> &mut Consumer {
        self.consumers.get_mut(id).expect("the consumer exists")
    }

    pub(super) fn cursor_mut(&mut self, id: &str, place: &Place) -> &mut Cursor {
        self.consumer_mut(id).cursors.get_mut(place).expect("the consumer reads the partition")
    }

    pub(super) fn entry(&self, (topic, partition): &Place, offset: u64) -> &Entry {
        &self.topics[topic].logs[*partition].entries[offset as usize]
    }

    /// Creates a topic with the default settings, unless it exists.
    pub(super) fn ensure_topic(&mut self, name: &str) {
        if !self.topics.contains_key(name) {
            // System topics ignore the cluster's defaults.
            let defaults = if name.starts_with('_') { &Defaults::new() } else { &self.defaults };
            self.topics.insert(name.to_owned(), Topic::new(defaults));
            self.match_topics();
        }
    }

    /// Gives each consumer a cursor in exactly the partitions that it reads. A partition that is
    /// newer than the consumer is read from its beginning.
    pub(super) fn match_topics(&mut self) {
        for id in Vec::from_iter(self.consumers.keys().cloned()) {
            let places = self.places_of(&self.consumers[&id].topics);
            self.consumer_mut(&id).cursors.retain(|place, _| places.contains(place));
            for place in places {
                if !self.consumers[&id].cursors.contains_key(&place) {
                    self.restart_cursor(&id, &place, 0);
                }
            }
        }
    }

    /// Returns the partitions of the topics that match these patterns, in order.
    pub(super) fn places_of(&self, patterns: &[String]) -> Vec<Place> {
        let mut places = Vec::new();
        for (name, topic) in &self.topics {
            if patterns.iter().any(|pattern| matches_pattern(pattern, name)) {
                places.extend((0..topic.logs.len()).map(|partition| (name.clone(), partition)));
            }
        }
        places
    }

    /// Starts a consumer anew at an offset. Its earlier tokens expire.
    pub(super) fn restart_cursor(&mut self, id: &str, place: &Place, offset: u64) {
        let topic = &self.topics[&place.0];
        let log = &topic.logs[place.1];
        let mut pending = BTreeMap::new();
        for offset in offset.max(log.start)..log.end() {
            let entry = &log.entries[offset as usize];
            let may_be_skipped = topic.may_be_compacted(place.1, offset)
                || entry.has_expired(self.now)
                || entry.message.is_for_other_than(id);
            pending.insert(offset, Pending::new(may_be_skipped));
        }
        self.consumer_mut(id).cursors.entry(place.clone()).or_default().pending = pending;
        self.begin_epoch(id, place);
    }

    /// Ends the leases and tokens of a cursor, without counting an attempt.
    pub(super) fn begin_epoch(&mut self, id: &str, place: &Place) {
        let epoch = self.next_serial();
        let now = self.now;
        let end = self.topics[&place.0].logs[place.1].end();
        let cursor = self.cursor_mut(id, place);
        cursor.epoch = epoch;
        cursor.began = now;
        cursor.ranked_from = end;
        cursor.overtakes = 0;
        for pending in cursor.pending.values_mut() {
            pending.lease = None;
            pending.is_revoked = false;
        }
    }

    /// Forgets what only the previous leader of a partition knew.
    pub(super) fn on_new_leader(&mut self, place: &Place) {
        for id in self.consumers_of(place) {
            self.begin_epoch(&id, place);
            for pending in self.cursor_mut(&id, place).pending.values_mut() {
                pending.is_suspect = false;
                pending.error = None;
            }
        }
        self.deliveries.retain(|delivery| delivery.place != *place);
    }

    pub(super) fn consumers_of(&self, place: &Place) -> Vec<String> {
        let reading = self.consumers.iter().filter(|(_, one)| one.cursors.contains_key(place));
        reading.map(|(id, _)| id.clone()).collect()
    }

    /// Appends a message, and returns its offset.
    pub(super) fn store(&mut self, place: &Place, mut entry: Entry) -> u64 {
        let topic = self.topics.get_mut(&place.0).expect("the topic exists");
        let log = &mut topic.logs[place.1];
        let offset = log.end();
        for (id, consumer) in &mut self.consumers {
            if let Some(cursor) = consumer.cursors.get_mut(place) {
                cursor.pending.insert(offset, Pending::new(entry.message.is_for_other_than(id)));
            }
        }
        entry.resizes = topic.resizes;
        log.entries.push(entry);
        offset
    }

    /// Removes the messages below an offset.
    pub(super) fn trim(&mut self, place: &Place, below: u64) {
        let log = &mut self.topic_mut(&place.0).logs[place.1];
        log.start = below.clamp(log.start, log.end());
        for id in self.consumers_of(place) {
            self.cursor_mut(&id, place).pending.retain(|offset, _| *offset >= below);
        }
    }

    /// Returns the times at which a delay, a TTL, a lease or a backoff ends.
    pub(super) fn timers(&self) -> Vec<Window> {
        let logs = self.topics.values().flat_map(|topic| &topic.logs);
        let of_messages = logs.flat_map(Log::retained).flat_map(|(_, it)| [it.due(), it.expiry()]);
        let cursors = self.consumers.values().flat_map(|consumer| consumer.cursors.values());
        let of_deliveries = cursors
            .flat_map(|cursor| cursor.pending.values())
            .flat_map(|one| [one.lease.as_ref().map(|lease| lease.deadline), one.retry_at]);
        of_messages.chain(of_deliveries).flatten().collect()
    }
}
