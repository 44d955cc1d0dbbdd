//! The index that keeps each key's messages in order for a consumer group (rule N11).
//!
//! The leader learns a message's key only by reading it. A subscriber reads the messages of each
//! priority in log order, so when it reads one, it knows the keys of all earlier ones that are not
//! acknowledged. The exception are leases taken over from an earlier leader: nothing behind them is
//! read until they end.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use std::ops::{Bound, Range};

use crate::broker::log::Record;
use crate::digest::Digest;
use crate::ids::{Offset, Priority};
use crate::small_limits::Limit;
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The number of held messages of a group in one partition at which the leader stops reading
/// ahead for messages of other keys.
pub const KEY_HELD_MAX: Limit<usize> = Limit::new(10_000, "held-messages", &[1, 4]);

/// The hash of a key and a priority. A collision only orders more messages than necessary.
pub(super) type KeyHash = u64;

/// The offset and the token's `attempt` field, which identify a delivery within a partition.
pub(crate) type DeliveryId = (Offset, u32);

/// An unacknowledged message that has been read.
#[derive(Clone, Copy, Debug)]
struct KnownMessage {
    /// `None` for a keyless or delayed message, which has no order.
    key: Option<KeyHash>,
    /// The run that last sent the message.
    run: Option<u64>,
    /// Whether its lease was revoked, and it has not been sent since.
    is_revoked: bool,
}

/// The pull whose messages are being read.
#[derive(Clone, Copy, Debug)]
struct PullInProgress {
    run: u64,
    /// The last delivery that the member received before this pull.
    received: Option<DeliveryId>,
}

/// The keys of a group's unacknowledged messages in one partition, and the messages that wait for
/// an earlier one of their key.
///
/// A *run* is a sequence of pulls each of which proved that the member received the previous one.
/// The messages of a run reach the member in order.
///
/// Invariant, checked by [`KeyOrder::check`]: the first message of a key is never held.
#[derive(Debug, Default)]
pub(super) struct KeyOrder {
    known: BTreeMap<Offset, KnownMessage>,
    by_key: BTreeSet<(KeyHash, Offset)>,
    /// The held messages, each with the priority under which it is queued.
    held: BTreeMap<Offset, Priority>,
    /// Messages that an earlier leader leased. Their keys are unknown.
    pub(super) inherited: BTreeSet<Offset>,
    /// Messages that a member rejected before this subscriber started, and that are not read yet.
    pub(super) rejected: BTreeSet<Offset>,
    /// The latest run that sent a message.
    run: u64,
    /// The delivery that a pull must name to continue that run.
    last_sent: Option<DeliveryId>,
    reading: Option<PullInProgress>,
}

impl KeyOrder {
    /// Whether a pull is being read. A second one could complete first, so it must wait.
    pub(super) fn is_reading(&self) -> bool {
        self.reading.is_some()
    }

    pub(super) fn begin_pull(&mut self, received: Option<DeliveryId>) {
        let continues = received.is_some()
            && (received == self.last_sent || is_planted("lost-pull-continues-run"));
        self.reading = Some(PullInProgress { run: self.run + u64::from(!continues), received });
    }

    /// Ends the current pull, whose last message was `last_sent`.
    pub(super) fn end_pull(&mut self, last_sent: Option<DeliveryId>) {
        if let Some(PullInProgress { run, received }) = self.reading.take()
            && last_sent.is_some()
        {
            self.run = run;
            // A member that already had this token cannot prove that it received it again.
            self.last_sent = if last_sent == received { None } else { last_sent };
        }
    }

    /// Records the key of a message. Returns `false` if it was already known.
    pub(super) fn learn(&mut self, record: &Record) -> bool {
        let offset = record.header().offset;
        if self.known.contains_key(&offset) {
            return false;
        }
        let key = key_hash(record);
        self.by_key.extend(key.map(|key| (key, offset)));
        self.known.insert(offset, KnownMessage { key, run: None, is_revoked: false });
        true
    }

    /// Removes an acknowledged message. Returns the held message that now is the first of its key.
    pub(super) fn forget(&mut self, offset: Offset) -> Option<(Offset, Priority)> {
        self.inherited.remove(&offset);
        self.rejected.remove(&offset);
        let key = self.known.remove(&offset)?.key?;
        self.by_key.remove(&(key, offset));
        self.held.remove(&offset);
        if self.held.is_empty() {
            return None;
        }
        let &(_, first) = self.by_key.range((key, Offset(0))..=(key, Offset(u64::MAX))).next()?;
        self.held.remove_entry(&first)
    }

    /// The messages in `range` that this index refers to.
    pub(super) fn offsets_in(&self, range: Range<Offset>) -> Vec<Offset> {
        let known = self.known.range(range.clone()).map(|(offset, _)| offset);
        let unread = self.inherited.range(range.clone()).chain(self.rejected.range(range));
        known.chain(unread).copied().collect()
    }

    /// The preceding unacknowledged message with the same key, if the key is known.
    pub(super) fn previous(&self, offset: Offset) -> Option<Offset> {
        let key = self.known.get(&offset)?.key?;
        self.by_key.range((key, Offset(0))..(key, offset)).next_back().map(|&(_, at)| at)
    }

    /// The following known messages with the same key, ascending.
    pub(super) fn following(&self, offset: Offset) -> impl Iterator<Item = Offset> {
        let key = self.known.get(&offset).and_then(|message| message.key);
        let after =
            |key| (Bound::Excluded((key, offset)), Bound::Included((key, Offset(u64::MAX))));
        key.map(|key| self.by_key.range(after(key))).into_iter().flatten().map(|&(_, at)| at)
    }

    /// Records that the current pull sends a message.
    pub(super) fn on_sent(&mut self, offset: Offset) {
        if let Some(message) = self.known.get_mut(&offset) {
            message.run = self.reading.map(|pull| pull.run);
            message.is_revoked = false;
        }
    }

    /// Whether the message was sent in the run of the current pull.
    pub(super) fn is_in_current_run(&self, offset: Offset) -> bool {
        let run = self.known.get(&offset).and_then(|message| message.run);
        self.reading.is_some_and(|pull| run == Some(pull.run))
    }

    /// Holds a message until the earlier ones of its key allow it to be sent.
    pub(super) fn hold(&mut self, offset: Offset, priority: Priority) {
        self.held.insert(offset, priority);
    }

    /// Holds a message whose lease was revoked. Its acks are refused until it is sent again.
    pub(super) fn revoke(&mut self, offset: Offset, priority: Priority) {
        self.hold(offset, priority);
        if let Some(message) = self.known.get_mut(&offset) {
            message.is_revoked = true;
        }
    }

    /// Stops holding the message that follows `offset` in its key, and returns it if it was held.
    pub(super) fn release_next(&mut self, offset: Offset) -> Option<(Offset, Priority)> {
        if self.held.is_empty() {
            return None;
        }
        let next = self.following(offset).next()?;
        self.held.remove_entry(&next)
    }

    /// Whether a late ack of the message keeps its key in order.
    pub(super) fn allows_late_ack(&self, offset: Offset) -> bool {
        self.known.get(&offset).is_some_and(|message| !message.is_revoked)
            && self.previous(offset).is_none()
    }

    pub(super) fn is_held(&self, offset: Offset) -> bool {
        self.held.contains_key(&offset)
    }

    pub(super) fn held(&self) -> impl ExactSizeIterator<Item = Offset> {
        self.held.keys().copied()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let keyed = self.known.values().filter(|message| message.key.is_some()).count();
        if keyed != self.by_key.len() {
            return Err(format!(
                "{keyed} messages have a key, but {} are indexed",
                self.by_key.len()
            ));
        }
        match self.held().find(|offset| self.previous(*offset).is_none()) {
            Some(offset) => Err(format!("message {offset} is held, but is the first of its key")),
            None => Ok(()),
        }
    }
}

pub(super) fn key_hash(record: &Record) -> Option<KeyHash> {
    let timing = record.header().timing;
    if timing.due != WallTime(0) {
        return None;
    }
    // The reader reports an undecodable record.
    let key = record.key().ok().flatten()?;
    let mut hash = Digest::default();
    hash.write(&key.key);
    hash.write_u8(timing.priority.number());
    Some(hash.finish())
}
