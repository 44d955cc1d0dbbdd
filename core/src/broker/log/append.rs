//! Log operations of a leader: duplicate checks and appends.

use std::cmp::Ordering;
use std::time::Duration;

use bytes::BytesMut;

use super::control::ControlRecord;
use super::delta::{DeltaKind, StateDelta};
use super::entry::{Body, Draft, Header, PublishOptions, Record, Timing};
use super::producers::LatestSequence;
use super::{Replica, Role};
use crate::ids::{IdHash, Offset, Sequence};
use crate::time::WallTime;
use crate::zoo::{Bug, planted};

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

    /// Whether a message with this id would be a duplicate.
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
        let known = |newest: LatestSequence, known: fn(Offset) -> DedupStatus| match newest
            .number
            .cmp(number)
        {
            Ordering::Less => Ok(DedupStatus::New),
            Ordering::Equal => Ok(known(newest.offset)),
            Ordering::Greater => Err(newest.number),
        };
        if let Some(newest) = self.uncommitted_sequences.find(producer) {
            return known(newest, DedupStatus::Uncommitted);
        }
        let newest = self.state.producers.find(producer);
        newest.map_or(Ok(DedupStatus::New), |newest| known(newest, DedupStatus::Committed))
    }

    /// Appends a message in memory; it is not durable yet. `id` is the hash of its id, and `buffer`
    /// is shared by the entries that are appended together.
    ///
    /// # Panics
    ///
    /// Panics if this replica is not the leader.
    pub fn append_message(
        &mut self,
        draft: Draft,
        id: IdHash,
        options: &PublishOptions,
        topic_ttl: Option<Duration>,
        now: WallTime,
        buffer: &mut BytesMut,
    ) -> Record {
        if planted(Bug::OffsetsByCommit) {
            self.next.1 = self.state.end;
        }
        let offset = self.log_end();
        // Delays and TTLs do not wait for a time that a wrong clock left in the log (rule T6).
        let is_ahead = crate::cluster::time::is_far_ahead(self.next.2, now);
        let timing =
            Timing::of(options, topic_ttl, if is_ahead { now } else { self.next.2.max(now) });
        let sequence = draft.envelope.sequence.clone();
        sequence.iter().for_each(|sequence| self.uncommitted_sequences.insert(sequence, offset));
        let kind = DeltaKind::Message(Some(id), timing, sequence);
        let record = self.append(&Body::Message(draft), kind, now, buffer);
        self.next.1 = offset.next();
        self.uncommitted_ids.push(id, offset);
        record
    }

    /// Appends a control record in memory; it is not durable yet.
    ///
    /// # Panics
    ///
    /// Panics if this replica is not the leader.
    pub fn append_note(&mut self, note: ControlRecord, now: WallTime) -> Record {
        let kind = DeltaKind::Control(note.clone());
        self.append(&Body::Note(note), kind, now, &mut BytesMut::new())
    }

    fn append(
        &mut self,
        body: &Body,
        kind: DeltaKind,
        now: WallTime,
        buffer: &mut BytesMut,
    ) -> Record {
        let Role::Leading { epoch, .. } = self.role else {
            panic!("only the leader may append to partition {}", self.id);
        };
        let (index, offset, least) = self.next;
        let time = least.max(now);
        let (is_message, timing) = match kind {
            DeltaKind::Message(_, timing, _) => (true, timing),
            DeltaKind::Control(_) => (false, Timing::default()),
        };
        let header = Header { epoch, index, offset, time, is_message, timing };
        let record = Record::seal_in(buffer, self.id, header, body);
        self.next = (index.next(), offset, time);
        self.last_epoch = epoch;
        self.checkpointed.bytes_since += record.len();
        self.uncommitted.push_back(StateDelta::of(&record, kind, body.writer_batch()));
        self.cache.push(record.clone());
        record
    }
}
