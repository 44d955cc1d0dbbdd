//! The partition state that key range moves leave: the latest cession, the barriers, and the
//! sequence numbers that producers reached in other partitions.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::lanes::MovedLane;
use super::producers::PRODUCERS_MAX;
use crate::cluster::layout::Transfer;
use crate::cluster::topic::PARTITIONS_MAX;
use crate::ids::{IdHash, NAME_BYTES_MAX, Offset, ProducerId};
use crate::small_limits::Limit;

/// The maximum number of barriers that a subscription has yet to pass in one partition. Further
/// moves to the partition wait.
pub const UNPASSED_BARRIERS_MAX: usize = 1_024;
/// The maximum number of barriers per partition; the oldest is dropped. Every subscription has
/// passed it, even if all other partitions were donating when the limit above was reached.
const BARRIERS_MAX: usize = UNPASSED_BARRIERS_MAX + PARTITIONS_MAX as usize;
/// The maximum number of message ids in one [`Inheritance`].
pub(crate) const INHERITANCE_IDS_MAX: Limit<usize> = Limit::new(32_768, "inherited-ids", &[4, 16]);
/// The maximum number of producers in one [`Inheritance`].
pub(crate) const INHERITANCE_PRODUCERS_MAX: Limit<usize> =
    Limit::new(2_048, "inherited-producers", &[1]);

/// A step of a key range move, as a control record.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RangeRecord {
    /// The donor accepts no further publish in the range.
    Ceded(Transfer),
    /// The receiver remembers messages that are stored in other partitions.
    Inherited(Inheritance),
    /// The receiver's later messages follow the donor's messages up to this cession.
    Acquired(Cession),
    /// A mirrored partition takes the barriers of its source in place of its own (rule F13a).
    Copied(BarrierList),
    /// The receiver takes over lanes of writers (rule D9). Needs feature level 11.
    InheritedLanes(Vec<MovedLane>),
}

/// The barriers of a partition, as another cluster copies them.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BarrierList {
    /// The highest stamp that the partition has issued or acquired.
    pub(crate) clock: u64,
    /// The first withheld offset of each barrier, in log order.
    pub(crate) barriers: Vec<(Offset, Cession)>,
}

impl BarrierList {
    pub(crate) fn bytes(&self) -> usize {
        size_of_val(self.barriers.as_slice())
    }

    /// Whether a log that ends at `end` can have these barriers.
    pub(crate) fn fits(&self, end: Offset) -> bool {
        self.barriers.len() <= BARRIERS_MAX
            && self.barriers.iter().map(|(offset, _)| *offset).chain([end]).is_sorted()
    }
}

/// The position of a `Ceded` record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Cession {
    /// The donor's number.
    pub donor: u32,
    /// The donor's end offset.
    pub offset: Offset,
    /// A Lamport timestamp, above that of every cession that the donor had acquired (rule V8).
    pub stamp: u64,
}

/// A part of the deduplication state that moves with a key range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Inheritance {
    /// Message ids, oldest first.
    pub ids: Vec<MovedId>,
    /// The latest message of each producer.
    pub producers: Vec<(ProducerId, MovedSequence)>,
}

/// The location of a committed message within its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Original {
    /// The partition's number.
    pub partition: u16,
    /// The message's offset.
    pub offset: Offset,
}

/// A message id that moves with its key range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MovedId {
    /// The hash of the id.
    pub id: IdHash,
    /// The highest 16 bits of the message's slot.
    pub slot_prefix: u16,
    /// The message.
    pub original: Original,
}

/// A producer's latest sequence number in another partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MovedSequence {
    /// The sequence number.
    pub number: u64,
    /// The message.
    pub original: Original,
}

/// The position of an `Acquired` record. Subscriptions wait here for the donor (rule V7).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Barrier {
    /// The barrier's position among all that the partition has had.
    pub(crate) number: u64,
    /// The first offset that is withheld.
    pub(crate) offset: Offset,
    pub(crate) cession: Cession,
}

/// The state that [`RangeRecord`]s build. It is part 20 of a checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct RangeState {
    /// The highest stamp that this partition has issued or acquired.
    clock: u64,
    ceded: Option<(Transfer, Cession)>,
    /// The barriers in log order. A trim drops none, because the donor may still have messages that
    /// precede the remaining ones.
    barriers: VecDeque<Barrier>,
    /// The number of records applied, which numbers barriers and inherited producers.
    applied: u64,
    /// At most [`PRODUCERS_MAX`] sequences, each with the number of the record that brought it.
    producers: BTreeMap<ProducerId, (MovedSequence, u64)>,
}

impl Inheritance {
    /// An upper bound of the encoded size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.ids.len() * size_of::<MovedId>()
            + self.producers.len() * (NAME_BYTES_MAX + size_of::<MovedSequence>())
    }

    /// Whether it is small enough for one control record.
    pub(crate) fn is_within_limits(&self) -> bool {
        self.ids.len() <= INHERITANCE_IDS_MAX.normal()
            && self.producers.len() <= INHERITANCE_PRODUCERS_MAX.normal()
    }
}

impl RangeState {
    /// Whether the partition has never taken part in a move.
    pub(crate) fn is_empty(&self) -> bool {
        self.applied == 0
    }

    /// Applies a committed record. `end` is the offset of the next message.
    pub(super) fn apply(&mut self, record: &RangeRecord, end: Offset) {
        self.applied = self.applied.saturating_add(1);
        match record {
            RangeRecord::Ceded(transfer) => {
                self.clock = self.clock.saturating_add(1);
                let donor = transfer.pending.range.from;
                let stamp = self.clock;
                self.ceded = Some((transfer.clone(), Cession { donor, offset: end, stamp }));
            }
            RangeRecord::Inherited(inheritance) => self.inherit_producers(&inheritance.producers),
            RangeRecord::InheritedLanes(_) => {}
            RangeRecord::Copied(list) if !list.fits(end) => {}
            // Several copiers may write a partition's barriers, and one of them may be late.
            RangeRecord::Copied(list) if self.has_barrier_after(list) => {
                self.clock = self.clock.max(list.clock);
            }
            RangeRecord::Copied(list) => {
                self.clock = self.clock.max(list.clock);
                self.barriers.clear();
                for &(offset, cession) in &list.barriers {
                    self.applied = self.applied.saturating_add(1);
                    self.barriers.push_back(Barrier { number: self.applied, offset, cession });
                }
            }
            RangeRecord::Acquired(cession) if self.has_acquired(cession) => {}
            RangeRecord::Acquired(cession) => {
                self.clock = self.clock.max(cession.stamp);
                let barrier = Barrier { number: self.applied, offset: end, cession: *cession };
                self.barriers.push_back(barrier);
                if self.barriers.len() > BARRIERS_MAX {
                    self.barriers.pop_front();
                }
            }
        }
    }

    pub(crate) fn barrier_list(&self) -> BarrierList {
        let barriers = self.barriers.iter().map(|one| (one.offset, one.cession)).collect();
        BarrierList { clock: self.clock, barriers }
    }

    /// Adapts the state to a restored log that ends at `end`. An unfinished transfer starts again,
    /// and inherited sequences are dropped, because their messages may be lost (rule V9).
    pub(crate) fn restore(&mut self, end: Offset) {
        self.barriers.iter_mut().for_each(|barrier| barrier.offset = barrier.offset.min(end));
        self.ceded = None;
        self.producers.clear();
    }

    /// The position at which this partition ceded the range of a transfer, if it has.
    pub(crate) fn cession_of(&self, transfer: &Transfer) -> Option<Cession> {
        self.ceded.as_ref().filter(|(ceded, _)| ceded == transfer).map(|(_, cession)| *cession)
    }

    /// Whether a barrier for this cession exists.
    pub(crate) fn has_acquired(&self, cession: &Cession) -> bool {
        self.barriers.iter().rev().any(|barrier| barrier.cession == *cession)
    }

    /// The barriers from number `first` on, in log order.
    pub(crate) fn barriers_from(&self, first: u64) -> impl ExactSizeIterator<Item = &Barrier> {
        self.barriers.range(self.barriers.partition_point(|barrier| barrier.number < first)..)
    }

    /// The latest message of a producer in other partitions.
    pub(crate) fn producer(&self, id: &ProducerId) -> Option<MovedSequence> {
        self.producers.get(id).map(|(sequence, _)| *sequence)
    }

    /// All inherited sequences.
    pub(crate) fn producers(&self) -> impl Iterator<Item = (&ProducerId, MovedSequence)> {
        self.producers.iter().map(|(id, (sequence, _))| (id, *sequence))
    }

    /// Checks the order of the barriers, and the limits. `end` is the offset of the next message.
    pub(super) fn check(&self, end: Offset) -> Result<(), String> {
        let is_ordered = (self.barriers.iter())
            .is_sorted_by(|one, next| one.number < next.number && one.offset <= next.offset);
        let is_past = |last: &Barrier| last.offset <= end && last.number <= self.applied;
        if !is_ordered || !self.barriers.back().is_none_or(is_past) {
            return Err(format!("barriers are out of order, or beyond offset {end}"));
        }
        let barriers = self.barriers.len();
        let producers = self.producers.len();
        if barriers > BARRIERS_MAX || producers > PRODUCERS_MAX {
            return Err(format!("{barriers} barriers or {producers} producers exceed their limit"));
        }
        Ok(())
    }

    /// Whether the last barrier of a list exists here, and is followed by another.
    fn has_barrier_after(&self, list: &BarrierList) -> bool {
        let mut earlier = self.barriers.iter().rev().skip(1);
        earlier.any(|one| list.barriers.last() == Some(&(one.offset, one.cession)))
    }

    /// Keeps the highest number of each producer, and the most recently inherited producers.
    fn inherit_producers(&mut self, producers: &[(ProducerId, MovedSequence)]) {
        for (id, sequence) in producers {
            let known = self.producer(id).filter(|known| known.number > sequence.number);
            self.producers.insert(id.clone(), (known.unwrap_or(*sequence), self.applied));
        }
        let excess = self.producers.len().saturating_sub(PRODUCERS_MAX);
        if excess > 0 {
            let mut by_age: Vec<_> =
                self.producers.iter().map(|(id, (_, record))| (*record, id.clone())).collect();
            by_age.sort_unstable();
            for (_, id) in by_age.iter().take(excess) {
                self.producers.remove(id);
            }
        }
    }
}
