//! The dependencies between publishes that must be stored in submission order (rule R8).
//!
//! A forwarded publish may be retried until it has its final response, so a later publish of the
//! same key or producer must not leave before then. Publishes that wait are collected into groups.
//! A group is sent as one batch, so a round trip carries everything that arrived during the last.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};

use super::BATCH_ITEMS_MAX;
use crate::broker::log::PublishRequest;
use crate::broker::request::ReplyTo;
use crate::digest::Digest;
use crate::ids::RequestId;
use crate::small_limits::Limit;
use crate::time::Time;

/// The maximum messages per shard that wait for earlier messages of their key or producer.
const QUEUED_MAX: Limit<usize> = Limit::new(65_536, "sequenced-messages", &[16, 64]);
/// The maximum bytes per shard of messages that wait for earlier ones. An empty queue accepts a
/// request of any size.
const QUEUED_BYTES_MAX: usize = 128 << 20;
/// The error when `QUEUED_MAX` or `QUEUED_BYTES_MAX` is exceeded.
pub(crate) const QUEUE_FULL: &str =
    "65536 messages or 128 MiB already wait for earlier messages of their key or producer";
/// The size beyond which a group accepts no further request.
const GROUP_BYTES_MAX: Limit<usize> = Limit::new(4 << 20, "publish-group-bytes", &[1, 500]);

/// A hash of a client, a topic, and a key or producer. A collision only makes a publish wait.
type OrderKey = u64;

/// A message that has not been sent yet.
#[derive(Debug)]
pub(crate) struct QueuedMessage {
    pub(crate) reply: ReplyTo,
    pub(crate) submission: PublishRequest,
    pub(crate) arrived: Time,
}

/// Messages that are sent together, once all earlier groups that share a key have finished.
#[derive(Debug, Default)]
struct Group {
    /// The group's messages, until they are sent.
    queued: Vec<QueuedMessage>,
    bytes: usize,
    keys: BTreeSet<OrderKey>,
    /// The number of unfinished groups that this group waits for. At zero, the group is in flight.
    blockers: usize,
    /// The groups that wait for this group to finish.
    dependents: BTreeSet<RequestId>,
    /// The receivers of the group's responses, and its retry deadline. Set once the group is sent.
    sent: Option<(Vec<ReplyTo>, Time)>,
}

/// The unfinished groups of one shard. A group depends only on groups with lower ids.
#[derive(Debug, Default)]
pub(crate) struct Sequencer {
    groups: BTreeMap<RequestId, Group>,
    /// The newest unfinished group of each key.
    newest: BTreeMap<OrderKey, RequestId>,
    queued: usize,
    queued_bytes: usize,
    next: RequestId,
}

impl Sequencer {
    /// Whether no group is queued or in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.groups.is_empty()
    }

    /// Whether an unfinished group shares a key with this message.
    pub(crate) fn blocks(&self, submission: &PublishRequest) -> bool {
        !self.is_idle() && order_keys(submission).any(|key| self.newest.contains_key(&key))
    }

    /// Adds the messages of one request. Returns their group if it can be sent now.
    ///
    /// # Errors
    ///
    /// The messages, if they would have to wait and the queue is full.
    pub(crate) fn push(
        &mut self,
        messages: Vec<QueuedMessage>,
    ) -> Result<Option<RequestId>, Vec<QueuedMessage>> {
        let keys: BTreeSet<OrderKey> =
            messages.iter().flat_map(|one| order_keys(&one.submission)).collect();
        let mut blockers: BTreeSet<RequestId> =
            keys.iter().filter_map(|key| self.newest.get(key).copied()).collect();
        let bytes: usize = messages.iter().map(|one| one.submission.message.estimated_size()).sum();
        let is_full = self.queued + messages.len() > QUEUED_MAX.get()
            || self.queued_bytes + bytes > QUEUED_BYTES_MAX;
        if !blockers.is_empty() && self.queued > 0 && is_full {
            return Err(messages);
        }
        let has_room = |group: &Group| {
            group.blockers > 0
                && group.queued.len() + messages.len() <= BATCH_ITEMS_MAX
                && group.bytes + bytes <= GROUP_BYTES_MAX.applied_to(group.bytes + bytes)
        };
        let joined = blockers.last().copied().filter(|id| has_room(&self.groups[id]));
        let id = joined.unwrap_or_else(|| {
            self.next = self.next.next();
            self.next
        });
        blockers.remove(&id);
        let mut added = 0;
        for blocker in &blockers {
            let blocker =
                self.groups.get_mut(blocker).expect("`newest` refers only to unfinished groups");
            added += usize::from(blocker.dependents.insert(id));
        }
        self.newest.extend(keys.iter().map(|&key| (key, id)));
        self.queued += messages.len();
        self.queued_bytes += bytes;
        let group = self.groups.entry(id).or_default();
        group.queued.extend(messages);
        group.bytes += bytes;
        group.keys.extend(keys);
        group.blockers += added;
        Ok((group.blockers == 0).then_some(id))
    }

    /// Takes the messages of a group that can be sent, in submission order.
    pub(crate) fn take(&mut self, id: RequestId) -> Vec<QueuedMessage> {
        let group = self.groups.get_mut(&id).expect("the group is unfinished");
        self.queued -= group.queued.len();
        self.queued_bytes -= std::mem::take(&mut group.bytes);
        std::mem::take(&mut group.queued)
    }

    /// Records the receivers of a group's responses, and the time at which its retries end.
    pub(crate) fn mark_sent(&mut self, id: RequestId, replies: Vec<ReplyTo>, deadline: Time) {
        self.groups.get_mut(&id).expect("the group is unfinished").sent = Some((replies, deadline));
    }

    /// The time at which the retries of a sent group end.
    pub(crate) fn deadline(&self, id: RequestId) -> Option<Time> {
        self.groups.get(&id)?.sent.as_ref().map(|&(_, deadline)| deadline)
    }

    /// Removes a group that has its final response. Returns the receivers of that response, and the
    /// groups that can be sent now.
    pub(crate) fn finish(&mut self, id: RequestId) -> (Vec<ReplyTo>, Vec<RequestId>) {
        let group = self.groups.remove(&id).expect("a group finishes once");
        for key in group.keys {
            if self.newest.get(&key) == Some(&id) {
                self.newest.remove(&key);
            }
        }
        let unblocked = group.dependents.into_iter().filter(|dependent| {
            let dependent =
                self.groups.get_mut(dependent).expect("a group finishes after its blockers");
            dependent.blockers -= 1;
            dependent.blockers == 0
        });
        (group.sent.map(|(replies, _)| replies).unwrap_or_default(), unblocked.collect())
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        if self.queued > QUEUED_MAX.normal() {
            return Err(format!("{} queued publishes, the limit is {QUEUED_MAX}", self.queued));
        }
        let oldest_waits = self.groups.first_key_value().is_some_and(|(_, one)| one.sent.is_none());
        let has_leaked = self.is_idle() && self.newest.len() + self.queued + self.queued_bytes > 0;
        if oldest_waits || has_leaked {
            return Err(format!(
                "{} publishes are queued, but no earlier group is in flight",
                self.queued
            ));
        }
        Ok(())
    }
}

fn order_keys(submission: &PublishRequest) -> impl Iterator<Item = OrderKey> {
    let PublishRequest { source, topic, message, .. } = submission;
    let key = message.key.as_deref();
    let producer = message.sequence.as_ref().map(|sequence| sequence.producer.as_str().as_bytes());
    [key, producer].into_iter().enumerate().filter_map(move |(kind, name)| {
        let mut hash = Digest::default();
        (source, topic, kind, name?).hash(&mut hash);
        Some(hash.finish())
    })
}
