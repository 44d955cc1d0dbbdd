//! The checkpoint of a sink: its position in each partition, and the batch that it is writing.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Offset, PartitionId, TopicName};
use sprawl_core::wire::{self, BadFrame};
use sprawl_server_service::Page;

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
}

/// The progress of a sink in one partition. This is a stored form: add no fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) id: PartitionId,
    /// The offset below which every message is written or dead-lettered.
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

#[derive(Serialize, Deserialize)]
enum StoredPositions {
    V1(SinkPositions),
    /// With parked batches. It needs feature level 9.
    V2(SinkPositions, BTreeMap<u32, Offset>),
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
        })
    }

    pub(super) fn encode(&self) -> Bytes {
        let stored = match self.parked.is_empty() {
            true => StoredPositions::V1(self.clone()),
            false => StoredPositions::V2(self.clone(), self.parked.clone()),
        };
        wire::encode(&stored).into()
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
        }
        self.admitted = self.admitted.min(count as u32);
        self.generation += u64::from(has_restarted);
        self.pending = None;
        self.has_lost_input = false;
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
    /// Returns a description of the loss if the page shows that unread messages are gone.
    pub(super) fn align(&mut self, page: &Page) -> Result<(), String> {
        let Self { id, next, may_skip } = *self;
        if page.partition_id != id {
            return Err("was deleted and created again, or restored".to_owned());
        }
        if page.start > next && !may_skip {
            let last = page.start.0 - 1;
            return Err(format!("no longer has offsets {next} to {last}, which were not written"));
        }
        if page.next < next && !may_skip {
            return Err(format!("ends at offset {}, before the position {next}", page.end));
        }
        *self = Self { id, next: next.max(page.start).min(page.next), may_skip: false };
        Ok(())
    }
}
