//! Fetches the entries below an installed snapshot, one chunk at a time, and serves such requests
//! from other replicas. Each shard limits concurrent requests and bytes per second, so that
//! backfill does not delay new publishes.
//!
//! The leader is asked first, but any replica can serve a request, even while there is no leader:
//! epoch and index identify an entry, and the snapshot records the epochs of committed entries.

use std::time::Duration;

use bytes::Bytes;

use super::message::{APPEND_BYTES_MAX, ReplicaMessage};
use super::snapshot::Place;
use super::{Duty, Part, Replication, Scene};
use crate::broker::log::{Record, Replica, Store};
use crate::error::Unreadable;
use crate::ids::{DiskId, EntryIndex};
use crate::time::Time;

/// Initial and maximum interval between attempts to get a transfer slot.
const TURN: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(1_600));
/// Initial and maximum time to wait for a response before trying another replica.
const AGAIN: (Duration, Duration) = (Duration::from_millis(400), Duration::from_secs(5));

/// The request and retry state of a backfill.
#[derive(Debug)]
pub(crate) struct Older {
    /// The first entry of the request in flight, if any.
    asked: Option<EntryIndex>,
    /// The time of the next request, or the deadline of the one in flight.
    at: Time,
    /// The current response timeout.
    wait: Duration,
    /// Whether a request has timed out since the last chunk arrived.
    is_late: bool,
    /// The current interval between attempts to get a transfer slot.
    turn: Duration,
    /// The number of failed requests, which selects the next source in rotation.
    in_vain: usize,
    /// Held from the request until the received entries are durable.
    place: Option<Place>,
}

impl Default for Older {
    fn default() -> Self {
        let (asked, at, is_late, in_vain, place) = (None, Time(0), false, 0, None);
        Self { asked, at, wait: AGAIN.0, is_late, turn: TURN.0, in_vain, place }
    }
}

impl Older {
    /// Handles a received chunk. The next request follows once it is durable. The timeout shrinks
    /// only if no request timed out.
    fn came(&mut self, now: Time) {
        let wait = if self.is_late { self.wait } else { AGAIN.0.max(self.wait / 2) };
        (self.asked, self.at, self.wait, self.is_late) = (None, now, wait, false);
    }

    /// Handles an unusable response. Tries the next source at once, or backs off if all have
    /// failed.
    fn failed(&mut self, others: usize, now: Time) {
        (self.asked, self.place) = (None, None);
        self.in_vain += 1;
        let is_new = !self.in_vain.is_multiple_of(others.max(1));
        self.at = if is_new { now } else { now + self.wait };
        if !is_new {
            self.wait = (2 * self.wait).min(AGAIN.1);
        }
    }

    /// Handles a timeout. Releases the slot so that other partitions can use it before the retry.
    fn nobody_answered(&mut self, now: Time) {
        (self.asked, self.place, self.is_late) = (None, None, true);
        self.in_vain += 1;
        self.wait = (2 * self.wait).min(AGAIN.1);
        self.at = now + TURN.0;
    }

    /// Backs off because no slot or source is available.
    fn waits(&mut self, now: Time) {
        self.at = now + self.turn;
        self.turn = (2 * self.turn).min(TURN.1);
    }
}

/// The next entry to request, if the log is intact and the previous chunk is durable.
fn missing(replica: &Replica) -> Option<EntryIndex> {
    let is_durable = |next: &EntryIndex| replica.filled().map(EntryIndex::next) == Some(*next);
    replica.lacks().filter(is_durable).filter(|_| replica.damaged().is_none())
}

impl Replication {
    /// The other live replicas, leader first.
    fn sources(&self, scene: &Scene<'_>) -> Vec<DiskId> {
        let Some(partition) = scene.view.partitions.get(&self.id) else { return Vec::new() };
        let is_there = |disk: &DiskId| *disk != self.me.0 && scene.view.is_up(*disk);
        let mut sources: Vec<DiskId> =
            partition.replicas.iter().copied().filter(is_there).collect();
        sources.sort_by_key(|disk| *disk != partition.leader);
        sources
    }

    /// Requests the next chunk, unless one is in flight or being written.
    pub(super) fn ask_older(&mut self, scene: &mut Scene<'_>) {
        let replica = &*scene.replica;
        if !replica.is_filling() || replica.damaged().is_some() || self.leads() {
            // A leader's log is complete, and a corrupt log cannot be extended.
            self.older = Older::default();
            return;
        }
        let Some(from) = missing(replica).filter(|_| self.older.at <= scene.now) else { return };
        if self.older.asked.is_some() {
            return self.older.nobody_answered(scene.now);
        }
        self.older.place = None;
        let sources = self.sources(scene);
        let (place, turn) = (scene.images.to_fill(scene.now), self.older.in_vain);
        let (Some(&to), Some(place)) = (sources.get(turn % sources.len().max(1)), place) else {
            return self.older.waits(scene.now);
        };
        let at = scene.now + self.older.wait;
        (self.older.asked, self.older.at, self.older.turn) = (Some(from), at, TURN.0);
        self.older.place = Some(place);
        let bytes_max = self.thresholds.older_bytes;
        let (partition, message) = (self.id, ReplicaMessage::Lacks { from, bytes_max });
        scene.duties.push(Duty::Send { partition, to, message });
    }

    /// The time at which to call `poll_backfill` next.
    pub(super) fn asks_at(&self, replica: &Replica) -> Option<Time> {
        missing(replica).map(|_| self.older.at)
    }

    /// Handles another replica's backfill request. Serves it even if this log is corrupt elsewhere,
    /// because it may hold the only copy.
    pub(super) fn lacked(
        &mut self,
        to: DiskId,
        (from, bytes_max): (EntryIndex, u32),
        scene: &mut Scene<'_>,
    ) {
        let (partition, replica) = (self.id, &*scene.replica);
        let ends_before = replica.damaged().is_none() && from > replica.persisted();
        let known = scene.view.partitions.get(&partition);
        if !known.is_some_and(|known| known.replicas.contains(&to)) {
            return;
        }
        if ends_before {
            return self.give_older(to, from, Vec::new(), scene);
        }
        self.older_reads.insert(to, from);
        let bytes_max = APPEND_BYTES_MAX.min(bytes_max as usize);
        scene.duties.push(Duty::Read { partition, to, from, bytes_max, is_older: true });
    }

    /// Handles a completed disk read. Returns `false` if it was not for a backfill request.
    pub(super) fn older_read(
        &mut self,
        (to, from): (DiskId, EntryIndex),
        result: &Result<Vec<Record>, Unreadable>,
        scene: &mut Scene<'_>,
    ) -> bool {
        if self.older_reads.get(&to) != Some(&from) {
            return false;
        }
        self.older_reads.remove(&to);
        let is_there = |one: &Record| one.header().index == from;
        let (records, damage) = match result {
            Ok(records) if records.first().is_some_and(is_there) => (&records[..], None),
            Ok(_) => (&[][..], scene.replica.missing(from)),
            Err(damage) => (&[][..], Some(damage.clone())),
        };
        self.give_older(to, from, records.iter().map(|one| one.bytes().clone()).collect(), scene);
        if let Some(damage) = damage {
            if damage.index > EntryIndex(0) {
                self.finds_damage(damage, scene);
            }
        } else if let Part::Leader(leader) = &mut self.part
            && records.is_empty()
            && leader.knows_lack(to, from)
        {
            leader.older_gone(to, scene);
        }
        true
    }

    fn give_older(&self, to: DiskId, from: EntryIndex, records: Vec<Bytes>, scene: &mut Scene<'_>) {
        let (partition, message) = (self.id, ReplicaMessage::Older { from, records });
        scene.duties.push(Duty::Send { partition, to, message });
    }

    /// Handles the response to this replica's backfill request.
    pub(super) fn take_older(
        &mut self,
        by: DiskId,
        (from, records): (EntryIndex, Vec<Bytes>),
        scene: &mut Scene<'_>,
    ) {
        if self.older.asked != Some(from) {
            // A late response; another replica has responded meanwhile.
            return;
        }
        let partition = scene.view.partitions.get(&self.id);
        let is_leader = partition.is_some_and(|one| one.led_by() == Some(by));
        let bytes = records.iter().map(Bytes::len).sum();
        scene.images.filled(bytes, self.thresholds.older_rate, scene.now);
        let fresh = self.admit(records, |record| {
            let is_wanted = scene.replica.is_wanted(record.header().index);
            if is_wanted { scene.replica.fill(record, is_leader).map(|()| true) } else { Ok(false) }
        });
        if fresh.is_empty() {
            let others = self.sources(scene).len();
            self.older.failed(others, scene.now);
            self.ask_older(scene);
        } else {
            self.older.came(scene.now);
            self.store(Store::of(self.id), fresh, scene);
        }
    }
}
