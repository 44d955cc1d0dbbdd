//! Prefetched messages, whose leases may end without counting an attempt (rule S10).
//!
//! The leader cannot tell which message of a consumer's buffer was in a handler when the consumer
//! failed. It therefore charges none of them, and makes each a *suspect*. A suspect is delivered
//! alone, so that the next failure can be charged to it.
//!
//! # S10. An attempt counts only if a handler may have caused the failure
//!
//! A nack always counts, and a release, a rewind or a leader's crash never does.
//!
//! *Without it:* a message that crashes its worker takes the 99 behind it to the dead-letter topic.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{Lease, Subscriber};
use crate::broker::delivery::key_order::key_hash;
use crate::broker::log::{Cursor, Record};
use crate::broker::request::StreamId;
use crate::ids::{ChangeIndex, Offset};
use crate::time::{Time, WallTime};
use crate::zoo::is_planted;

/// The due time of a suspect that waits for another lease to end.
const DEFERRED: WallTime = WallTime(u64::MAX);

/// The end of a lease without a settlement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::broker::delivery) enum Lapse {
    /// The lease or the member's session expired.
    Expired,
    /// The stream broke. That is usually an orderly restart, so only the second makes a suspect.
    Disconnected,
    /// A static member joined again. That may be an orderly restart, so the first is free even
    /// after an ordinary pull.
    Replaced,
}

/// The unacknowledged messages whose leases have lapsed for free under this leader.
#[derive(Debug)]
pub(in crate::broker::delivery) struct Lapses {
    /// The creation of the cursor, and its number of rewinds.
    cursor: (ChangeIndex, u32),
    is_suspect: BTreeMap<Offset, bool>,
}

impl Lapses {
    pub(super) fn new(cursor: &Cursor) -> Self {
        let cursor = (cursor.created(), cursor.ownership().restarts);
        Self { cursor, is_suspect: BTreeMap::new() }
    }

    pub(in crate::broker::delivery) fn count(&self) -> usize {
        self.is_suspect.len()
    }

    pub(super) fn contains(&self, offset: Offset) -> bool {
        self.is_suspect.contains_key(&offset)
    }

    pub(super) fn is_suspect(&self, offset: Offset) -> bool {
        self.is_suspect.get(&offset) == Some(&true)
    }

    pub(super) fn forget(&mut self, range: Range<Offset>) {
        while let Some((&offset, _)) = self.is_suspect.range(range.clone()).next() {
            self.is_suspect.remove(&offset);
        }
    }
}

impl Subscriber {
    /// Records the lapse of a lease, and returns `true`, unless it counts as an attempt. The caller
    /// ends the lease.
    pub(in crate::broker::delivery) fn excuse(&mut self, offset: Offset, lapse: Lapse) -> bool {
        let lease = if is_planted("prefetch-charged") { None } else { self.leases.get(&offset) };
        if lapse == Lapse::Replaced && lease.is_some_and(|lease| !lease.is_prefetched) {
            let is_first = !self.lapses.contains(offset);
            self.lapses.is_suspect.entry(offset).or_insert(false);
            return is_first;
        }
        let is_excused = lease.is_some_and(|lease| lease.is_prefetched && !lease.is_suspect);
        if is_excused {
            // A group revokes the later leases of the key. Any of them may be the cause, because
            // a crash also loses the latest acks.
            let later = self.keys.iter().flat_map(|keys| keys.following(offset));
            let revoked = later.take_while(|at| self.leases.get(at).is_some_and(|one| one.is_sent));
            for offset in revoked.chain([offset]) {
                let is_suspect = lapse != Lapse::Disconnected || self.lapses.contains(offset);
                self.lapses.is_suspect.insert(offset, is_suspect);
            }
        }
        is_excused
    }

    /// The messages that are leased to a stream.
    pub(in crate::broker::delivery) fn leases_of(
        &self,
        stream: StreamId,
    ) -> impl Iterator<Item = Offset> {
        let is_held = move |lease: &Lease| lease.is_sent && lease.stream == Some(stream);
        self.leases.iter().filter(move |(_, lease)| is_held(lease)).map(|(&offset, _)| offset)
    }

    pub(in crate::broker::delivery) fn take_lapses(&mut self) -> Lapses {
        std::mem::replace(&mut self.lapses, Lapses::new(&self.cursor))
    }

    /// Takes over the lapses under the partition's previous owner, unless the cursor was rewound.
    pub(in crate::broker::delivery) fn inherit_lapses(&mut self, mut lapses: Lapses) {
        if lapses.cursor == self.lapses.cursor {
            lapses.is_suspect.retain(|offset, _| !self.cursor.contains(*offset));
            self.lapses = lapses;
        }
    }

    /// Parks a reserved suspect while a retry or suspect of its key is leased, and returns the
    /// deadline of the reservation. Concurrent handlers keep key order, so it would wait in the
    /// buffer, and pay for the other message's failure. A group's key order has the same effect.
    pub(in crate::broker::delivery) fn defer_suspect(&mut self, record: &Record) -> Option<Time> {
        let offset = record.header().offset;
        let lease = self.leases.get_mut(&offset)?;
        if self.keys.is_some() || lease.attempt == 1 && !lease.is_suspect {
            return None;
        }
        lease.key = key_hash(record);
        if !lease.is_prefetched || !lease.is_suspect {
            return None;
        }
        let key = lease.key?;
        let mut others = self.leases.iter().filter(|(at, _)| **at != offset);
        let (&ahead, _) = others.find(|(_, other)| other.key == Some(key))?;
        let deadline = self.park_until(offset, DEFERRED)?;
        self.deferred.insert((ahead, offset));
        Some(deadline)
    }

    /// Makes the suspects ready that waited for the lease of `ended`.
    pub(super) fn resume_deferred(&mut self, ended: Offset) {
        let waiting = (ended, Offset(0))..(ended.next(), Offset(0));
        while let Some(&(_, offset)) = self.deferred.range(waiting.clone()).next() {
            self.deferred.remove(&(ended, offset));
            self.on_retry_due(offset, DEFERRED);
        }
    }
}
