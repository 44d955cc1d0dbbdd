//! The lanes of writers: the generated ids that a partition remembers, outside the dedup window.
//!
//! An SDK, or a node for a client that gives no id, generates ids that start with its name, and
//! sends them in numbered batches. A *lane* has one batch in flight, so only the ids of its newest
//! batch can be retried, and a higher number replaces them. The table thus grows with the number of
//! writers and not with their rate. It is derived from the partition's entries alone.
//!
//! # D9. A lane keeps the ids of its newest batch, and refuses older batches
//!
//! The ids stay for two minutes, whatever else is published, and move with key ranges (V4). A
//! writer gives up a lane whose batch has an unknown outcome, so that those ids stay too.
//!
//! *Without the ids:* a million other messages arrive during an outage, and the retry is stored
//! again. *Without the refusal:* a delayed attempt arrives after the next batch has replaced its
//! ids, and is stored again.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use super::dedup::{Eviction, WINDOW_IDS_MAX, WINDOW_MILLIS_MAX};
use super::delta::StateDelta;
use super::id_queue::IdQueue;
use super::ranges::Original;
use crate::checksum::crc32c;
use crate::ids::{IdHash, MessageId, Offset};
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The most ids of one lane, which is more than a request can have. The newest are kept.
const LANE_IDS_MAX: usize = 16_384;
/// The memory of a lane without its ids, as a number of ids.
const LANE_WEIGHT: usize = 4;
/// The most lanes of one writer in which an id is looked up if its request names no lane.
const SEARCHED_LANES_MAX: usize = 512;

/// A lane of a writer. This is a stored form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LaneId {
    /// A short hash of the writer's name, by which an id leads to its lanes.
    writer: NonZeroU32,
    lane: u64,
}

/// A batch of a lane. This is a stored form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LaneBatch {
    /// The lane.
    pub lane: LaneId,
    /// The batch's number. A higher one says that the lane's earlier batches are finished.
    pub number: u64,
}

/// The newest batch of a lane, as it moves with a key range. This is a stored form.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MovedLane {
    batch: LaneBatch,
    ids: Vec<(IdHash, Original)>,
}

/// The location of a message whose id a lane remembers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Remembered {
    /// The number of the partition that stores the message, unless it is this one.
    pub(crate) partition: Option<u16>,
    pub(crate) offset: Offset,
    /// The table's `elapsed` when the id was added.
    added: u64,
}

/// The lanes of a partition's committed messages.
///
/// Invariant, checked by [`Lanes::check`]: `by_use` has each lane once, and `weight` is at most
/// [`WINDOW_IDS_MAX`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Lanes {
    lanes: BTreeMap<LaneId, Lane>,
    /// The lanes by the time of their last use, which is the order in which they are removed.
    by_use: BTreeSet<(u64, LaneId)>,
    /// The milliseconds during which the partition has had a leader since the table was empty.
    elapsed: u64,
    weight: usize,
}

#[derive(Clone, Debug, Default)]
struct Lane {
    number: u64,
    used: u64,
    ids: IdQueue<Remembered, 0>,
}

/// The table in a checkpoint.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredLanes {
    elapsed: u64,
    lanes: Vec<StoredLane>,
}

#[derive(Serialize, Deserialize)]
struct StoredLane {
    batch: LaneBatch,
    used: u64,
    ids: Vec<(IdHash, Remembered)>,
}

impl LaneId {
    /// Names a lane of the writer whose ids consist of `writer`, a hyphen, and a rest without one.
    /// `lane` must differ from that of every other lane, and be hard to guess for other principals.
    #[must_use]
    pub fn new(writer: &str, lane: u64) -> Self {
        let writer = NonZeroU32::new(crc32c(writer.as_bytes())).unwrap_or(NonZeroU32::MIN);
        Self { writer, lane }
    }
}

impl MovedLane {
    /// The memory of the lane, as a number of ids.
    pub(crate) fn weight(&self) -> usize {
        LANE_WEIGHT + self.ids.len()
    }
}

impl Lane {
    fn weight(&self) -> usize {
        LANE_WEIGHT + self.ids.len()
    }
}

impl Lanes {
    pub(crate) fn is_empty(&self) -> bool {
        self.lanes.is_empty()
    }

    /// The memory of the table, as a number of ids.
    pub(crate) fn weight(&self) -> usize {
        self.weight
    }

    /// Looks up an id that a lane sends. The lane may be new to the partition because the writer's
    /// principal has changed since an earlier attempt.
    pub(crate) fn find_in(&self, lane: LaneId, id: &MessageId, hash: IdHash) -> Option<Remembered> {
        match self.lanes.get(&lane) {
            Some(lane) => self.find_recent(lane, hash),
            None => self.find(id, hash),
        }
    }

    /// Looks up an id in the lanes of the writer that it names, as when a user sends it again.
    pub(crate) fn find(&self, id: &MessageId, hash: IdHash) -> Option<Remembered> {
        if self.is_empty() {
            return None;
        }
        let (writer, _) = id.as_str().rsplit_once('-')?;
        let first = LaneId::new(writer, 0);
        let lanes = self.lanes.range(first..=LaneId { lane: u64::MAX, ..first });
        lanes.take(SEARCHED_LANES_MAX).find_map(|(_, lane)| self.find_recent(lane, hash))
    }

    /// The number of the lane's newest batch, if that has finished this one.
    pub(crate) fn successor_of(&self, batch: LaneBatch) -> Option<u64> {
        let newest = self.lanes.get(&batch.lane)?.number;
        (newest > batch.number && !is_planted("finished-batch-accepted")).then_some(newest)
    }

    /// Applies a committed entry. `previous` is the time of the entry before it.
    pub(super) fn apply(&mut self, delta: &StateDelta, previous: WallTime) {
        // As in the dedup window, time without a leader does not count.
        if !self.is_empty() && !delta.is_start() {
            self.elapsed += delta.time.0.saturating_sub(previous.0).min(WINDOW_MILLIS_MAX + 1);
            self.remove_idle(WINDOW_MILLIS_MAX + 1);
        }
        let added = self.elapsed;
        for (batch, ids) in delta.generated() {
            let here = |(id, offset)| (id, Remembered { partition: None, offset, added });
            self.add(batch, ids.map(here));
        }
    }

    /// Adds the lanes of a key range's donor.
    pub(super) fn inherit(&mut self, moved: &[MovedLane]) {
        let added = self.elapsed;
        for MovedLane { batch, ids } in moved {
            let elsewhere = |&(id, Original { partition, offset }): &(IdHash, Original)| {
                (id, Remembered { partition: Some(partition), offset, added })
            };
            self.add(*batch, ids.iter().map(elsewhere));
        }
    }

    /// All lanes, for the receivers of a key range. `number` is this partition's. A lane may use
    /// any key, and must be able to refuse a finished batch wherever that arrives.
    pub(crate) fn moved(&self, number: u16) -> impl Iterator<Item = MovedLane> {
        self.lanes.iter().map(move |(&id, lane)| {
            let recent = lane.ids.iter().filter(|(_, known)| self.is_recent(known));
            let ids = recent.map(|(id, known)| {
                let partition = known.partition.unwrap_or(number);
                (id, Original { partition, offset: known.offset })
            });
            MovedLane { batch: LaneBatch { lane: id, number: lane.number }, ids: ids.collect() }
        })
    }

    /// Plans to reduce the weight to about `kept`, but spares the lanes that were used within
    /// `age_min`. `idle` is the time since the newest entry; both are in milliseconds.
    pub(crate) fn eviction(&self, kept: usize, age_min: u64, idle: u64) -> Option<Eviction> {
        let now = self.elapsed + idle.min(WINDOW_MILLIS_MAX);
        let mut eviction = Eviction { ids: 0, age: 0 };
        for (used, id) in &self.by_use {
            if self.weight - eviction.ids <= kept || now - used < age_min {
                break;
            }
            eviction = Eviction { ids: eviction.ids + self.lanes[id].weight(), age: now - used };
        }
        (eviction.ids > 0).then_some(eviction)
    }

    /// Removes the lanes that have not been used for this many milliseconds.
    pub(super) fn remove_idle(&mut self, millis: u64) {
        while self.by_use.first().is_some_and(|(used, _)| self.elapsed - used >= millis) {
            self.remove_oldest();
        }
        if self.is_empty() {
            self.elapsed = 0;
        }
    }

    pub(super) fn to_stored(&self) -> StoredLanes {
        let lanes = self.lanes.iter().map(|(&id, lane)| StoredLane {
            batch: LaneBatch { lane: id, number: lane.number },
            used: lane.used,
            ids: lane.ids.iter().map(|(id, known)| (id, *known)).collect(),
        });
        StoredLanes { elapsed: self.elapsed, lanes: lanes.collect() }
    }

    /// Rebuilds the table from its checkpoint form.
    pub(super) fn from_stored(stored: StoredLanes) -> Result<Self, String> {
        let mut table = Self::default();
        for StoredLane { batch, used, ids } in stored.lanes {
            if used > stored.elapsed || ids.iter().any(|(_, known)| known.added > used) {
                return Err(format!("{batch:?} was used after the checkpoint's time"));
            }
            table.elapsed = used;
            table.add(batch, ids.into_iter());
        }
        table.elapsed = stored.elapsed;
        Ok(table)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        if self.lanes.len() != self.by_use.len() || self.weight > WINDOW_IDS_MAX {
            return Err(format!(
                "{} lanes with {} times of use weigh {} ids; the limit is {WINDOW_IDS_MAX}",
                self.lanes.len(),
                self.by_use.len(),
                self.weight
            ));
        }
        Ok(())
    }

    fn is_recent(&self, known: &Remembered) -> bool {
        self.elapsed - known.added <= WINDOW_MILLIS_MAX
    }

    fn find_recent(&self, lane: &Lane, id: IdHash) -> Option<Remembered> {
        lane.ids.find(id).copied().filter(|known| self.is_recent(known))
    }

    fn add(&mut self, batch: LaneBatch, ids: impl ExactSizeIterator<Item = (IdHash, Remembered)>) {
        let lane = self.lanes.entry(batch.lane).or_default();
        if self.by_use.remove(&(lane.used, batch.lane)) {
            self.weight -= lane.weight();
        }
        let is_replaced = batch.number > lane.number || is_planted("lane-keeps-last-request");
        if is_replaced || lane.ids.len() == 0 {
            lane.number = lane.number.max(batch.number);
            lane.ids = IdQueue::with_capacity(ids.len().min(LANE_IDS_MAX));
        }
        for (id, known) in ids {
            lane.ids.push(id, known);
            if lane.ids.len() > LANE_IDS_MAX {
                lane.ids.pop();
            }
        }
        lane.used = self.elapsed;
        self.by_use.insert((lane.used, batch.lane));
        self.weight += lane.weight();
        while self.weight > WINDOW_IDS_MAX {
            self.remove_oldest();
        }
    }

    fn remove_oldest(&mut self) {
        let oldest = self.by_use.pop_first().and_then(|(_, id)| self.lanes.remove(&id));
        self.weight -= oldest.expect("every time of use belongs to a lane").weight();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::dedup::tests::entry_delta;

    fn batch(lane: u64, number: u64) -> LaneBatch {
        LaneBatch { lane: LaneId::new("writer", lane), number }
    }

    fn id(number: u64) -> MessageId {
        format!("writer-{number:x}").parse().expect("a valid id")
    }

    fn add(lanes: &mut Lanes, batch: LaneBatch, ids: std::ops::Range<u32>) {
        let added = lanes.elapsed;
        let here = |at: u32| {
            (id(at.into()).hash(), Remembered { partition: None, offset: Offset(at.into()), added })
        };
        lanes.add(batch, ids.map(here));
    }

    fn find(lanes: &Lanes, number: u64) -> Option<(Option<u16>, u64)> {
        let found = lanes.find(&id(number), id(number).hash())?;
        Some((found.partition, found.offset.0))
    }

    /// Applies an entry after `millis`, which is a leader's first one if `is_start`.
    fn wait(lanes: &mut Lanes, millis: u64, is_start: bool) {
        lanes.apply(&entry_delta(1, millis, (!is_start).then_some(0)), WallTime(0));
    }

    #[test]
    fn higher_number_replaces_the_ids_of_its_lane_only() {
        let mut lanes = Lanes::default();
        add(&mut lanes, batch(0, 1), 0..50);
        add(&mut lanes, batch(0, 1), 50..60);
        add(&mut lanes, batch(1, 1), 60..70);
        assert!((0..70).all(|at| find(&lanes, at) == Some((None, at))));

        add(&mut lanes, batch(0, 2), 70..80);
        assert_eq!([0, 60, 70].map(|at| find(&lanes, at).is_some()), [false, true, true]);
        let successors = [batch(0, 1), batch(0, 2), batch(1, 1)].map(|it| lanes.successor_of(it));
        assert_eq!(successors, [Some(2), None, None]);
        assert_eq!((lanes.weight(), lanes.check()), (20 + 2 * LANE_WEIGHT, Ok(())));
    }

    #[test]
    fn ids_last_for_two_minutes_with_a_leader() {
        let mut lanes = Lanes::default();
        add(&mut lanes, batch(0, 1), 0..1);
        wait(&mut lanes, 10 * WINDOW_MILLIS_MAX, true);
        wait(&mut lanes, WINDOW_MILLIS_MAX, false);
        assert!(find(&lanes, 0).is_some());

        add(&mut lanes, batch(0, 1), 1..2);
        wait(&mut lanes, 1, false);
        assert_eq!([0, 1].map(|at| find(&lanes, at).is_some()), [false, true]);
        wait(&mut lanes, WINDOW_MILLIS_MAX, false);
        assert_eq!((lanes.is_empty(), lanes.weight()), (true, 0));
    }

    #[test]
    fn table_survives_a_checkpoint_and_two_moves() {
        let mut donor = Lanes::default();
        add(&mut donor, batch(0, 5), 0..20);
        wait(&mut donor, 1_000, false);
        add(&mut donor, batch(1, 3), 20..21);
        let stored = crate::wire::encode_state(&donor.to_stored());
        let stored = crate::wire::decode_state(&stored).expect("a valid frame");
        let donor = Lanes::from_stored(stored).expect("a valid table");

        let mut receiver = Lanes::default();
        add(&mut receiver, batch(0, 5), 30..31);
        add(&mut receiver, batch(1, 2), 31..32);
        receiver.inherit(&donor.moved(7).collect::<Vec<_>>());
        let mut next = Lanes::default();
        next.inherit(&receiver.moved(8).collect::<Vec<_>>());
        let found = [19, 20, 30, 31].map(|at| find(&next, at));
        assert_eq!(found, [Some((Some(7), 19)), Some((Some(7), 20)), Some((Some(8), 30)), None]);
        assert_eq!(next.successor_of(batch(1, 2)), Some(3));
    }

    #[test]
    fn eviction_takes_the_idlest_lanes_and_spares_recent_ones() {
        let mut lanes = Lanes::default();
        for lane in 0..4 {
            add(&mut lanes, batch(lane.into(), 1), lane * 96..(lane + 1) * 96);
            wait(&mut lanes, 10_000, false);
        }
        assert!(lanes.eviction(400, 15_000, 0).is_none());
        assert_eq!(lanes.eviction(0, 15_000, 0).map(|it| (it.ids, it.age)), Some((300, 20_000)));
        let eviction = lanes.eviction(250, 15_000, 0).expect("two lanes are too many");
        lanes.remove_idle(eviction.age);
        assert_eq!(
            (lanes.weight(), find(&lanes, 96), find(&lanes, 192).is_some()),
            (200, None, true)
        );
    }
}
