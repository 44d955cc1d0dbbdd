//! A subscription or group, and its unacknowledged messages in each partition.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{Entry, Message, Model, Place};
use crate::worlds::cluster::http_api::expectation::{between, exactly, merged};
use crate::worlds::cluster::http_api::times::{Window, millis, seconds};

pub(crate) struct Consumer {
    /// The names and patterns, sorted.
    pub(crate) topics: Vec<String>,
    pub(crate) from: String,
    /// The delivery settings as responses show them.
    pub(crate) settings: Value,
    pub(crate) cursors: BTreeMap<Place, Cursor>,
    pub(crate) group: Option<Group>,
    /// The time until which messages may wait for the partitions that had their keys before.
    pub(crate) gated_until: u64,
}

#[derive(Default)]
pub(crate) struct Group {
    pub(crate) members: Vec<Member>,
    /// The id of the last member that has left.
    pub(crate) departed: Option<String>,
    pub(crate) generation: u64,
    /// The session timeout and the metadata as responses show them.
    pub(crate) settings: Value,
    /// The partitions of the known assignment; `None` if the members or topics have changed since.
    pub(crate) assigned: Option<Vec<Place>>,
}

pub(crate) struct Member {
    pub(crate) id: String,
    pub(crate) instance: Option<String>,
    /// The time of its last heartbeat.
    pub(crate) renewed: u64,
}

#[derive(Default)]
pub(crate) struct Cursor {
    /// The messages that the model does not know to be acknowledged, by their offsets.
    pub(crate) pending: BTreeMap<u64, Pending>,
    /// The number that the valid tokens have in the model, and the time since which they do.
    pub(crate) epoch: u64,
    pub(crate) began: u64,
    /// The end of the log at that time. The priorities of earlier messages may be untracked.
    pub(crate) ranked_from: u64,
    /// An upper bound of the progress towards a delivery against the order of priorities.
    pub(crate) overtakes: u64,
    /// The end of the log at the last pull.
    pub(crate) pulled_to: u64,
    /// The member that is served, and the one that the partition is assigned to.
    pub(crate) owner: Option<String>,
    pub(crate) target: Option<String>,
}

#[derive(Default)]
pub(crate) struct Pending {
    /// The attempt of its lease, or else of its next delivery.
    pub(crate) attempt: u64,
    pub(crate) lease: Option<Lease>,
    pub(crate) retry_at: Option<Window>,
    pub(crate) was_delivered: bool,
    pub(crate) is_suspect: bool,
    /// Whether its lease ended with that of an earlier message of its key.
    pub(crate) is_revoked: bool,
    /// Whether the node may have passed it as expired, compacted, filtered or meant for another.
    pub(crate) may_be_skipped: bool,
    /// The error of its last nack.
    pub(crate) error: Option<String>,
}

pub(crate) struct Lease {
    pub(crate) token: String,
    pub(crate) deadline: Window,
    pub(crate) is_prefetched: bool,
}

impl Pending {
    pub(crate) fn new(may_be_skipped: bool) -> Self {
        Self { attempt: 1, may_be_skipped, ..Self::default() }
    }
}

impl Cursor {
    pub(crate) fn leases(&self) -> usize {
        self.pending.values().filter(|one| one.lease.is_some()).count()
    }

    /// Whether the owner loses the partition once its leases have ended.
    pub(crate) fn is_draining(&self) -> bool {
        self.owner != self.target
    }
}

impl Consumer {
    pub(crate) fn default_settings() -> Value {
        json!({
            "ack_wait": seconds(30_000), "max_deliver": 5, "backoff": [], "filter": null,
            "expires": null,
        })
    }

    pub(crate) fn ack_wait(&self) -> u64 {
        millis(&self.settings["ack_wait"]).expect("it is never null")
    }

    pub(crate) fn members(&self) -> &[Member] {
        self.group.as_ref().map_or(&[], |group| &group.members)
    }

    pub(crate) fn group_mut(&mut self) -> &mut Group {
        self.group.as_mut().expect("the consumer is a group")
    }

    /// Returns what the messages have in common that a group keeps in order with this one.
    pub(crate) fn order_of<'a>(&self, entry: &'a Entry) -> Option<(&'a [u8], u8)> {
        let key = entry.message.key.as_deref().filter(|_| entry.due().is_none())?;
        self.group.as_ref().map(|_| (key, entry.message.priority()))
    }

    pub(crate) fn passes_filter(&self, message: &Message) -> bool {
        let filter = &self.settings["filter"];
        let mut headers = filter["headers"].as_object().into_iter().flatten();
        filter.get("key").is_none_or(|test| passes(test, message.key.as_deref()))
            && headers.all(|(name, test)| passes(test, message.header(name)))
    }

    /// Expects the partitions that are assigned to a member.
    pub(crate) fn partitions_of(&self, member: &str) -> Value {
        let own = self.cursors.iter().filter(|(_, one)| one.target.as_deref() == Some(member));
        own.map(|((topic, partition), _)| json!({ "topic": topic, "partition": partition }))
            .collect()
    }

    /// Expects the fields that subscriptions and groups have in common.
    pub(crate) fn expected(&self, id: &str) -> Value {
        let matched = Vec::from_iter(BTreeSet::from_iter(self.cursors.keys().map(|it| &it.0)));
        let fields = json!({
            "id": id, "topics": self.topics, "from": self.from, "matched": matched,
            "filter": exactly(self.settings["filter"].clone()),
        });
        merged(self.settings.clone(), &fields)
    }
}

impl Model {
    /// Expects the number of unacknowledged messages in some partitions. With `is_lag`, only those
    /// count that a consumer could work on now.
    pub(crate) fn expected_backlog(&self, id: &str, places: &[Place], is_lag: bool) -> Value {
        let mut certain = 0;
        let mut possible = 0;
        for place in places {
            for (offset, pending) in &self.consumers[id].cursors[place].pending {
                let entry = self.entry(place, *offset);
                let is_due = entry.is_due(self.now)
                    && pending.retry_at.is_none_or(|at| at.has_passed(self.now));
                if (is_due || !is_lag) && !entry.message.is_for_other_than(id) {
                    possible += 1;
                    certain += u64::from(!pending.may_be_skipped);
                }
            }
        }
        between(certain, possible)
    }

    /// Expects a `PartitionOffset`.
    pub(crate) fn expected_offset(&self, id: &str, place: &Place) -> Value {
        let cursor = &self.consumers[id].cursors[place];
        let topic = &self.topics[&place.0];
        let end = topic.logs[place.1].end();
        let lowest = cursor.pending.keys().next().map_or(end, |offset| *offset);
        let certain = cursor.pending.iter().find(|(_, one)| !one.may_be_skipped);
        json!({
            "partition": place.1,
            "offset": between(lowest, certain.map_or(end, |(offset, _)| *offset)),
            "start_offset": topic.expected_start(place.1, self.now),
            "end_offset": end,
            "in_flight": cursor.leases(),
            "lag": self.expected_backlog(id, std::slice::from_ref(place), true),
            "member_id": cursor.owner,
            "error": null,
        })
    }

    pub(crate) fn places_read_by(&self, id: &str) -> Vec<Place> {
        self.consumers[id].cursors.keys().cloned().collect()
    }
}

/// Whether a key or a header value meets a condition of a filter.
fn passes(test: &Value, value: Option<&[u8]>) -> bool {
    if let Some(must_exist) = test["exists"].as_bool() {
        return must_exist == value.is_some();
    }
    let Some(value) = value.map(String::from_utf8_lossy) else { return false };
    match (test, test["prefix"].as_str(), test["mqtt"].as_str()) {
        (Value::Array(choices), ..) => choices.iter().any(|choice| *choice == *value),
        (_, Some(prefix), _) => value.starts_with(prefix),
        (.., Some(filter)) => matches_levels(filter, &value, '/', ["+", "#"]),
        _ => *test == *value,
    }
}

pub(crate) fn matches_pattern(pattern: &str, topic: &str) -> bool {
    matches_levels(pattern, topic, '.', ["*", ">"])
}

/// Matches a name against a pattern with wildcards for one level, and for all remaining ones.
fn matches_levels(pattern: &str, name: &str, separator: char, [one, rest]: [&str; 2]) -> bool {
    let mut levels = name.split(separator);
    for wanted in pattern.split(separator) {
        match levels.next() {
            Some(_) if wanted == rest => return true,
            Some(level) if wanted == one || wanted == level => {}
            Some(_) | None => return false,
        }
    }
    levels.next().is_none()
}
