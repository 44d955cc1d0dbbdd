//! The checkpoint of a sink: its position in each partition, and the batch that it is writing.
//!
//! # F7a. A sink stops when its input is gone
//!
//! It fails if retention has passed its position or the partition was replaced, until an operator
//! accepts that loss. If offsets start again, it takes a new identity at its destination.
//!
//! *Without it:* the destination misses rows and nothing says so; or it drops the messages of a
//! re-created topic as repeats.
//!
//! # F7b. A moved key range waits for its donor
//!
//! A batch ends at a barrier (V7) until the sink has written the donor's earlier messages. A modulo
//! topic that grew below level 11 has no barriers, so its added partitions wait for all older ones.
//!
//! *Without it:* a lagging sink writes a key's new value from the new partition, then its old value
//! from the old one.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Offset, PartitionId, TopicName};
use sprawl_core::tasks::connectors::SinkDelays;
use sprawl_core::wire::{self, BadFrame};
use sprawl_server_service::Page;

use super::write_history::WriteHistory;

/// The progress of a sink. This is a stored form: add no fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SinkPositions {
    /// The positions, by partition number. Later partitions have not been read.
    pub(super) partitions: Vec<Position>,
    /// The number of partitions that the sink reads. A partition that was added to the topic waits
    /// until the older ones have delivered the earlier messages of its keys (rule F7b).
    pub(super) admitted: u32,
    /// The batch that the destination may have seen, and that must be repeated unchanged.
    pub(super) pending: Option<PendingBatch>,
    /// Whether the sink has stopped because its input is gone.
    pub(super) has_lost_input: bool,
    /// The number of times that offsets started again, in a topic that was re-created.
    pub(super) generation: u64,
    /// The ends of the partly written batches that wait for other rows, by partition (rule F7e).
    #[serde(skip)]
    pub(super) parked: BTreeMap<u32, Offset>,
    /// The delayed messages below the positions that are not written yet (rule F7f).
    #[serde(skip)]
    pub(super) delays: SinkDelays,
    /// Whether `pending` is a release of such messages, and does not start at the position.
    #[serde(skip)]
    pub(super) is_releasing: bool,
    /// The writes that the destination may still lose (rule F7g).
    #[serde(skip)]
    pub(super) history: WriteHistory,
}

/// The progress of a sink in one partition. This is a stored form: add no fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) id: PartitionId,
    /// The offset below which every message is written, dead-lettered or known as delayed.
    pub(super) next: Offset,
    /// Whether the next read may skip messages that retention has removed.
    pub(super) may_skip: bool,
}

/// A batch that starts at its partition's position. This is a stored form: add no fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PendingBatch {
    pub(super) partition: u32,
    /// The offset after the batch.
    pub(super) end: Offset,
    /// The offset below which the batch's dead letters are committed.
    pub(super) dead_below: Offset,
}

/// The way in which a partition has lost unread messages. The text follows the partition's name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum InputLoss {
    #[error("was deleted")]
    Deleted,
    #[error("was deleted and created again, or restored")]
    Replaced,
    #[error("no longer has offsets {first} to {last}, which were not written")]
    Removed { first: Offset, last: u64 },
    #[error("ends at offset {end}, before the position {position}")]
    Truncated { end: Offset, position: Offset },
    #[error("no longer has {count} of its delayed messages, which were not written")]
    Delayed { count: u64 },
}

#[derive(Serialize, Deserialize)]
enum StoredPositions {
    V1(SinkPositions),
    /// With parked batches.
    V2(SinkPositions, BTreeMap<u32, Offset>),
    /// With delayed messages. It needs feature level 11.
    V3 {
        positions: SinkPositions,
        parked: BTreeMap<u32, Offset>,
        delays: SinkDelays,
        is_releasing: bool,
    },
    /// With a history of writes. It needs feature level 11.
    V4 {
        positions: SinkPositions,
        parked: BTreeMap<u32, Offset>,
        delays: SinkDelays,
        is_releasing: bool,
        history: WriteHistory,
    },
}

impl SinkPositions {
    /// Returns the positions of a new sink, given the bounds of each partition.
    pub(super) fn new(pages: &[Page], starts_at_latest: bool, view: &View) -> Self {
        let position = |page: &Page| Position {
            id: page.partition_id,
            next: if starts_at_latest { page.end } else { page.start },
            // Retention is at work, and would often pass the position before the first read.
            may_skip: !starts_at_latest && page.start > Offset(0),
        };
        let mut positions =
            Self { partitions: pages.iter().map(position).collect(), ..Self::default() };
        positions.admitted = match starts_at_latest {
            true => pages.len() as u32,
            false => positions.next_admission(view),
        };
        positions
    }

    pub(super) fn decode(checkpoint: &[u8]) -> Result<Self, BadFrame> {
        wire::decode(checkpoint).map(|stored| match stored {
            StoredPositions::V1(positions) => positions,
            StoredPositions::V2(positions, parked) => Self { parked, ..positions },
            StoredPositions::V3 { positions, parked, delays, is_releasing } => {
                Self { parked, delays, is_releasing, ..positions }
            }
            StoredPositions::V4 { positions, parked, delays, is_releasing, history } => {
                Self { parked, delays, is_releasing, history, ..positions }
            }
        })
    }

    pub(super) fn encode(&self) -> Bytes {
        let positions = self.clone();
        let parked = self.parked.clone();
        let delays = self.delays.clone();
        let is_releasing = self.is_releasing;
        let stored = if !self.history.is_empty() {
            let history = self.history.clone();
            StoredPositions::V4 { positions, parked, delays, is_releasing, history }
        } else if !delays.is_empty() {
            StoredPositions::V3 { positions, parked, delays, is_releasing }
        } else if !parked.is_empty() {
            StoredPositions::V2(positions, parked)
        } else {
            StoredPositions::V1(positions)
        };
        wire::encode(&stored).into()
    }

    /// Encodes the positions for a later return to them, which starts a new history.
    pub(super) fn encode_without_history(&self) -> Bytes {
        Self { history: WriteHistory::default(), ..self.clone() }.encode()
    }

    /// Decodes a checkpoint that this sink has passed. It may come from the destination, so this
    /// returns `None` for any other.
    pub(super) fn decode_earlier(&self, checkpoint: &[u8]) -> Option<Self> {
        let earlier = Self::decode(checkpoint).ok()?;
        let count = earlier.partitions.len();
        let mut pairs = earlier.partitions.iter().zip(&self.partitions);
        let is_behind = count <= self.partitions.len()
            && pairs.all(|(then, now)| then.id == now.id && then.next <= now.next);
        let delayed = earlier.delays.earliest().map(|(number, _)| number);
        let last_used = delayed.chain(earlier.pending.map(|batch| batch.partition)).max();
        let is_consistent = earlier.admitted as usize <= count
            && last_used.is_none_or(|number| (number as usize) < count);
        (is_behind && is_consistent && earlier.generation == self.generation).then_some(earlier)
    }

    /// Passes the messages that the topic no longer has, as far as the sink had got at `later`.
    pub(super) fn skip_removed(&mut self, pages: &[Page], later: &Self) {
        for ((position, page), reached) in
            self.partitions.iter_mut().zip(pages).zip(&later.partitions)
        {
            position.next = position.next.max(page.start.min(reached.next));
        }
        self.pending = None;
        self.is_releasing = false;
        self.parked.clear();
    }

    /// Notes that the sink is done with a partition below `end`.
    pub(super) fn complete(&mut self, number: u32, end: Offset) {
        self.partitions[number as usize].next = end;
        self.parked.remove(&number);
    }

    /// Returns the offset from which the sink has written nothing, apart from the pending batch.
    pub(super) fn unwritten_from(&self, number: u32) -> Offset {
        self.parked.get(&number).copied().unwrap_or_default().max(self.done_below(number))
    }

    /// Returns the offset below which the sink is done with a partition.
    pub(super) fn done_below(&self, number: u32) -> Offset {
        self.partitions.get(number as usize).map_or(Offset(0), |position| position.next)
    }

    /// Adds the partitions that the topic has gained.
    pub(super) fn add_partitions(&mut self, view: &View, topic: &TopicName) {
        let ranges = view.topics.get(topic).into_iter().flat_map(|topic| &topic.partitions);
        let added = ranges.skip(self.partitions.len());
        let start = |id| Position { id, next: Offset(0), may_skip: false };
        self.partitions.extend(added.map(|range| start(range.partition)));
    }

    /// Returns the value of `admitted` that adds the next partitions that were created together.
    pub(super) fn next_admission(&self, view: &View) -> u32 {
        let created =
            |position: &Position| view.partitions.get(&position.id).map(|one| one.created);
        let waiting = self.partitions.get(self.admitted as usize..).unwrap_or_default();
        let mut groups = waiting.chunk_by(|one, next| created(one) == created(next));
        self.admitted + groups.next().map_or(0, |group| group.len() as u32)
    }

    /// Continues with the messages that the topic still has (rule F7a).
    pub(super) fn accept_loss(&mut self, view: &View, topic: &TopicName) {
        let count = view.topics.get(topic).map_or(0, |topic| topic.partitions.len());
        let mut has_restarted = count < self.partitions.len();
        self.parked.retain(|&number, _| {
            let id = self.partitions[number as usize].id;
            view.partition_number(topic, number).is_some_and(|current| current.id == id)
        });
        self.partitions.truncate(count);
        for (number, position) in (0..).zip(&mut self.partitions) {
            let Some(current) = view.partition_number(topic, number) else { continue };
            if current.id != position.id && current.origin.is_none() {
                position.next = Offset(0);
            }
            has_restarted |= current.id != position.id;
            *position = Position { id: current.id, may_skip: true, ..*position };
            self.delays.truncate(number, position.next);
        }
        self.delays.accept_loss(count as u32);
        self.admitted = self.admitted.min(count as u32);
        self.generation += u64::from(has_restarted);
        self.pending = None;
        self.is_releasing = false;
        self.has_lost_input = false;
        self.history = WriteHistory::default();
    }

    /// Returns the number of offsets between the positions and the given ends of the partitions.
    pub(super) fn lag(&self, ends: impl IntoIterator<Item = (PartitionId, Offset)>) -> u64 {
        let lag = |(number, (id, end)): (usize, (PartitionId, Offset))| {
            let position = self.partitions.get(number).filter(|position| position.id == id);
            end.0.saturating_sub(position.map_or(0, |position| position.next.0))
        };
        ends.into_iter().enumerate().map(lag).sum()
    }
}

impl Position {
    /// Moves to the first offset that a page read from this position can hold.
    ///
    /// Fails if the page shows that unread messages are gone.
    pub(super) fn align(&mut self, page: &Page) -> Result<(), InputLoss> {
        let Self { id, next, may_skip } = *self;
        if page.partition_id != id {
            return Err(InputLoss::Replaced);
        }
        if page.start > next && !may_skip {
            return Err(InputLoss::Removed { first: next, last: page.start.0 - 1 });
        }
        if page.next < next && !may_skip {
            return Err(InputLoss::Truncated { end: page.end, position: next });
        }
        *self = Self { id, next: next.max(page.start).min(page.next), may_skip: false };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: PartitionId = PartitionId(1);

    /// Returns a page that was read to the end of a log with these bounds.
    fn page(start: u64, end: u64) -> Page {
        Page {
            partition_id: ID,
            partition: 0,
            records: Vec::new(),
            next: Offset(end),
            start: Offset(start),
            end: Offset(end),
        }
    }

    fn at(next: u64) -> Position {
        Position { id: ID, next: Offset(next), may_skip: false }
    }

    fn sink_at(next: u64) -> SinkPositions {
        SinkPositions { partitions: vec![at(next)], admitted: 1, ..SinkPositions::default() }
    }

    #[test]
    fn new_sink_may_skip_only_if_it_starts_where_retention_is_at_work() {
        let view = View::default();
        let first = |page, is_latest| SinkPositions::new(&[page], is_latest, &view).partitions[0];
        assert_eq!(first(page(0, 9), false), at(0));
        assert_eq!(first(page(3, 9), false), Position { may_skip: true, ..at(3) });
        assert_eq!(first(page(3, 9), true), at(9));
    }

    #[test]
    fn removal_of_unread_messages_is_a_loss() {
        let mut position = at(5);
        assert_eq!(position.align(&page(5, 9)), Ok(()));
        let loss = InputLoss::Removed { first: Offset(5), last: 6 };
        assert_eq!(position.align(&page(7, 9)), Err(loss));
        assert_eq!(position, at(5));
    }

    #[test]
    fn log_that_ends_before_the_position_is_a_loss() {
        assert_eq!(at(5).align(&page(0, 5)), Ok(()));
        let loss = InputLoss::Truncated { end: Offset(4), position: Offset(5) };
        assert_eq!(at(5).align(&page(0, 4)), Err(loss));
    }

    #[test]
    fn permission_to_skip_lasts_for_one_read() {
        let mut position = Position { may_skip: true, ..at(5) };
        assert_eq!(position.align(&page(7, 9)), Ok(()));
        assert_eq!(position, at(7));
        assert!(position.align(&page(8, 9)).is_err());
    }

    #[test]
    fn permission_to_skip_does_not_cover_a_replaced_partition() {
        let mut position = Position { id: PartitionId(2), may_skip: true, ..at(5) };
        assert_eq!(position.align(&page(0, 9)), Err(InputLoss::Replaced));
    }

    #[test]
    fn parked_batch_may_be_written_but_is_not_done_until_it_completes() {
        let mut sink = sink_at(5);
        sink.parked.insert(0, Offset(8));
        assert_eq!(sink.done_below(0), Offset(5));
        assert_eq!(sink.unwritten_from(0), Offset(8));
        sink.complete(0, Offset(8));
        assert_eq!(sink, sink_at(8));
    }

    #[test]
    fn checkpoint_takes_the_newer_form_only_for_parked_batches() {
        let mut sink = sink_at(5);
        let stored: StoredPositions = wire::decode(&sink.encode()).expect("a checkpoint");
        assert!(matches!(stored, StoredPositions::V1(_)));
        sink.parked.insert(0, Offset(8));
        let decoded = SinkPositions::decode(&sink.encode());
        assert_eq!(decoded, Ok(sink));
    }

    #[test]
    fn checkpoint_keeps_delayed_messages() {
        let mut sink = SinkPositions { is_releasing: true, ..sink_at(5) };
        sink.parked.insert(0, Offset(8));
        sink.delays.complete_batch(0, &[(Offset(3), sprawl_core::time::WallTime(9_000))]);
        assert_eq!(SinkPositions::decode(&sink.encode()), Ok(sink));
    }

    #[test]
    fn checkpoint_keeps_the_way_back_to_an_earlier_one() {
        let mut sink = sink_at(9);
        sink.history.record(sink_at(5).encode(), 1, Bytes::from_static(b"receipt"));
        assert_eq!(SinkPositions::decode(&sink.encode()).as_ref(), Ok(&sink));
        assert_eq!(sink.encode_without_history(), sink_at(9).encode());
        assert_eq!(sink.decode_earlier(&sink.history.checkpoint_before(0)), Some(sink_at(5)));
        assert_eq!(sink.decode_earlier(&sink_at(10).encode()), None);
        assert_eq!(sink.decode_earlier(b"other"), None);
    }

    #[test]
    fn repeat_skips_only_removed_messages_that_were_written() {
        for (start, expected) in [(0, 2), (4, 4), (8, 6)] {
            let mut sink = sink_at(2);
            sink.skip_removed(&[page(start, 9)], &sink_at(6));
            assert_eq!(sink, sink_at(expected));
        }
    }

    #[test]
    fn accepting_the_loss_of_a_topic_starts_a_new_generation() {
        let mut sink = sink_at(5);
        sink.has_lost_input = true;
        sink.pending = Some(PendingBatch { partition: 0, end: Offset(8), dead_below: Offset(5) });
        sink.parked.insert(0, Offset(8));
        let topic: TopicName = "orders".parse().expect("a valid name");
        sink.accept_loss(&View::default(), &topic);
        assert_eq!(sink, SinkPositions { generation: 1, ..SinkPositions::default() });
    }

    #[test]
    fn lag_counts_new_and_replaced_partitions_from_their_start() {
        let sink = sink_at(5);
        assert_eq!(sink.lag([(ID, Offset(9))]), 4);
        assert_eq!(sink.lag([(ID, Offset(9)), (PartitionId(2), Offset(3))]), 7);
        assert_eq!(sink.lag([(PartitionId(2), Offset(9))]), 9);
    }
}
