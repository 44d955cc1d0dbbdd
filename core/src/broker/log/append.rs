//! Log operations of a leader: duplicate checks and appends.
//!
//! A message is recognized by its id, by its producer's sequence number, or by its writer's batch.
//! Each check covers the committed state and the uncommitted entries, because a retry can arrive
//! before its original commits. The result says which of the two it was: an uncommitted original
//! can still be truncated.
//!
//! An append assigns the next index and offset, and returns the encoded entry for the caller to
//! write and replicate. It does not change the partition's state.

use std::cmp::Ordering;
use std::time::Duration;

use super::compaction_round::NewBlock;
use super::control::ControlRecord;
use super::delta::StateDelta;
use super::entry::{Body, Header, Record, Timing};
use super::message::{AppendOptions, WriterBatch};
use super::producers::LatestSequence;
use super::survivor_block::compress_block;
use super::survivors::CompactionRecord;
use super::writers::TASK_WRITERS_MAX;
use super::{NextEntry, Replica, Role};
use crate::error::AppendError;
use crate::ids::{IdHash, Offset, ProducerId, Sequence};
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The result of a duplicate check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DedupStatus {
    /// Committed at this offset.
    Committed(Offset),
    /// Appended at this offset, but not committed yet.
    Uncommitted(Offset),
    /// Never seen, or no longer in the dedup window.
    New,
}

impl DedupStatus {
    /// The offset of the original, if there is one.
    pub(crate) fn offset(self) -> Option<Offset> {
        match self {
            Self::Committed(offset) | Self::Uncommitted(offset) => Some(offset),
            Self::New => None,
        }
    }
}

impl Replica {
    /// Looks up a message id in the dedup window and the uncommitted entries.
    pub(crate) fn find(&self, id: IdHash) -> DedupStatus {
        if let Some(offset) = self.state.dedup.find(id) {
            return DedupStatus::Committed(offset);
        }
        self.uncommitted_ids
            .find(id)
            .map_or(DedupStatus::New, |&offset| DedupStatus::Uncommitted(offset))
    }

    /// Whether the dedup window or an uncommitted entry has this id.
    #[must_use]
    pub fn remembers(&self, id: IdHash) -> bool {
        self.find(id) != DedupStatus::New
    }

    /// Checks a producer's sequence number for duplicates: one equal to the producer's latest is a
    /// duplicate, and a higher one is new.
    ///
    /// # Errors
    ///
    /// Returns the producer's latest number if the given one is lower. It is then unknown whether
    /// the message was stored or skipped.
    pub(crate) fn find_sequence(&self, sequence: &Sequence) -> Result<DedupStatus, u64> {
        let Sequence { producer, number } = sequence;
        let committed = self.state.producers.find(producer);
        // After a key range move, an uncommitted number can be the lower one (rule V4).
        let is_newest = |one: &LatestSequence| committed.is_none_or(|it| it.number <= one.number);
        let uncommitted = self.uncommitted_sequences.find(producer).filter(is_newest);
        let Some(newest) = uncommitted.or(committed) else { return Ok(DedupStatus::New) };

        match newest.number.cmp(number) {
            Ordering::Less => Ok(DedupStatus::New),
            Ordering::Equal if uncommitted.is_some() => Ok(DedupStatus::Uncommitted(newest.offset)),
            Ordering::Equal => Ok(DedupStatus::Committed(newest.offset)),
            Ordering::Greater => Err(newest.number),
        }
    }

    /// The highest sequence number of a producer, committed or not.
    pub(crate) fn latest_number(&self, producer: &ProducerId) -> Option<u64> {
        let both = [self.state.producers.find(producer), self.uncommitted_sequences.find(producer)];
        both.into_iter().flatten().map(|latest| latest.number).max()
    }

    /// Checks a writer's batch against the writer's earlier ones, committed or not. For a
    /// duplicate, the status holds the offset of the last message.
    pub(crate) fn find_batch(&self, batch: &WriterBatch) -> Result<DedupStatus, AppendError> {
        let id = &batch.writer.id;
        let Some(writer) = self.uncommitted_writers.get(id).or(self.state.writers.get(id)) else {
            let is_new =
                |id: &&ProducerId| self.state.writers.get(id).is_none() && id.is_task_writer();
            let uncommitted = || self.uncommitted_writers.keys().filter(is_new).count();

            // An unknown writer must start at 0. For any later batch there is no way to tell
            // whether it is a duplicate, or whether an earlier one is missing.
            return if batch.writer.sequence > 0 && !is_planted("writer-gap-accepted") {
                Err(AppendError::UnknownWriter)
            } else if id.is_task_writer()
                && self.state.writers.tasks() + uncommitted() >= TASK_WRITERS_MAX
            {
                Err(AppendError::TooManyWriters(TASK_WRITERS_MAX as u64))
            } else {
                Ok(DedupStatus::New)
            };
        };
        Ok(match writer.admit(batch)? {
            None => DedupStatus::New,
            Some(last) if last < self.state.end => DedupStatus::Committed(last),
            Some(last) => DedupStatus::Uncommitted(last),
        })
    }

    /// The sequence number at which a writer's next batch in `epoch` starts.
    pub(crate) fn next_sequence(&self, id: &ProducerId, epoch: u64) -> u64 {
        let writer = self.uncommitted_writers.get(id).or(self.state.writers.get(id));
        writer.map_or(0, |writer| writer.next_sequence(epoch))
    }

    /// Whether all sequence numbers of a writer's batch are committed.
    pub(crate) fn has_committed(&self, batch: &WriterBatch) -> bool {
        let found = self.state.writers.get(&batch.writer.id).map(|writer| writer.admit(batch));
        matches!(found, Some(Ok(Some(_)) | Err(AppendError::SequencePassed { .. })))
    }

    /// Adds an uncommitted batch, whose last message is at `last`, to the overlay.
    pub(super) fn track_writer(&mut self, batch: &WriterBatch, last: Offset) {
        let id = &batch.writer.id;
        let committed = || self.state.writers.get(id).cloned().unwrap_or_default();
        self.uncommitted_writers.entry(id.clone()).or_insert_with(committed).push(batch, last);
    }

    /// Removes a writer from the overlay if this committed entry ends its latest batch.
    pub(super) fn untrack_writer(&mut self, delta: &StateDelta) {
        if let Some(batch) = &delta.batch
            && let Some(writer) = self.uncommitted_writers.get(&batch.writer.id)
            && writer.last() == Some(delta.last())
        {
            self.uncommitted_writers.remove(&batch.writer.id);
        }
    }

    /// Records the id and the sequence number of an uncommitted message. A mirror's copies are not
    /// deduplicated, so an id may repeat; it then refers to its latest message.
    pub(super) fn track_id(&mut self, id: IdHash, sequence: Option<&Sequence>, offset: Offset) {
        if let Some(known) = self.uncommitted_ids.push(id, offset) {
            *known = offset;
        }
        if let Some(sequence) = sequence {
            self.uncommitted_sequences.insert(sequence, offset);
        }
    }

    /// The timing of the next message.
    pub(crate) fn timing(
        &self,
        options: &AppendOptions,
        ttl: Option<Duration>,
        now: WallTime,
    ) -> Timing {
        // Delays and TTLs do not wait for a time that a wrong clock left in the log (rule T6).
        let is_ahead = crate::cluster::time::is_far_ahead(self.next.time, now);
        Timing::of(options, ttl, if is_ahead { now } else { self.next.time.max(now) })
    }

    /// Appends a control record in memory; it is not durable yet.
    ///
    /// # Panics
    ///
    /// Panics if this replica is not the leader.
    pub fn append_note(&mut self, note: ControlRecord, now: WallTime) -> Record {
        let record = Record::seal(self.id, self.next_header(None, now), &Body::Note(note.clone()));
        self.push_entry(&record, StateDelta::of_control(&record, note));
        record
    }

    /// Appends a block of survivors in memory, with its payload; it is not durable yet.
    pub(crate) fn append_block(
        &mut self,
        block: NewBlock,
        compresses: bool,
        now: WallTime,
    ) -> Record {
        let NewBlock { mut record, mut payload } = block;
        if compresses && let CompactionRecord::Block { summary, .. } = &mut record {
            payload = compress_block(payload);
            summary.bytes = payload.len() as u32;
        }
        let note = ControlRecord::Compaction(Box::new(record));
        let bare = Record::seal(self.id, self.next_header(None, now), &Body::Note(note.clone()));
        let record = bare.with_payload(self.id, &payload);
        self.push_entry(&record, StateDelta::of_control(&record, note));
        record
    }

    /// The header of the leader's next entry. Only messages have a timing.
    pub(super) fn next_header(&self, timing: Option<Timing>, now: WallTime) -> Header {
        let Role::Leading { epoch, .. } = self.role else {
            panic!("only the leader may append to partition {}", self.id);
        };
        let NextEntry { index, offset, time: earliest } = self.next;
        let is_message = timing.is_some();
        Header {
            epoch,
            index,
            offset,
            // Followers and recovery reject an entry that is older than the one before it.
            time: earliest.max(now),
            is_message,
            timing: timing.unwrap_or_default(),
        }
    }

    /// Makes an entry the last of the log.
    pub(super) fn push_entry(&mut self, record: &Record, delta: StateDelta) {
        // A leader takes the position from `next`, and a follower has checked it against `next`.
        assert_eq!(delta.index, self.next.index, "entries must be appended in order");
        assert!(delta.follows(self.next.offset), "{delta:?} must continue the log's offsets");

        self.next = NextEntry::after(&delta);
        self.last_epoch = delta.epoch;
        self.checkpointed.bytes_since += record.len();
        self.pending_cursors.on_appended(&delta);
        self.uncommitted.push_back(delta);
        self.cache.push(record.clone());
    }
}
