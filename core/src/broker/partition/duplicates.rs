//! Finds the original of an append that is a retry.
//!
//! # A6. Message ids never split a batch
//!
//! A batch without a writer is a duplicate if all its messages have ids that are stored
//! consecutively, in the same order. Any other batch with a known id is rejected.
//!
//! *Without it:* skipping the known messages stores part of a batch, and storing them breaks D1.

use super::Partition;
use super::origin_sequences::origin_of;
use super::partition_log::PartitionLog;
use super::transfer::{SlotFilter, check_slot, find_moved};
use crate::broker::append::{Content, Deduplication};
use crate::broker::context::Context;
use crate::broker::log::{DedupStatus, LaneId, Message, Original, WriterBatch, WriterSequence};
use crate::error::{AppendError, Refused};
use crate::ids::{IdHash, Offset, Source};

/// An append that may be new.
pub(super) struct Candidate<'a> {
    pub(super) source: Source,
    pub(super) content: &'a Content,
    /// The hash of each message's id.
    pub(super) ids: &'a [Option<IdHash>],
    pub(super) deduplication: &'a Deduplication,
    pub(super) writer: Option<&'a WriterSequence>,
}

/// The last message of an earlier copy of an append.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stored {
    /// It is in this log, and may still be uncommitted.
    Here(Offset),
    /// It is committed in the partition that had its key before.
    Moved(Original),
}

impl Partition {
    /// Looks for an earlier copy of an append. `filter` is set in a topic whose ranges have moved.
    ///
    /// # Errors
    ///
    /// Fails if the append can be neither confirmed nor stored in its order.
    pub(super) fn find_original(
        &self,
        candidate: &Candidate<'_>,
        filter: Option<&SlotFilter>,
        ctx: &Context<'_>,
    ) -> Result<Option<Stored>, Refused> {
        let Candidate { source, content, ids, deduplication, writer } = *candidate;
        // The node's own dead letters are routed like publishes, whatever their form.
        let is_routed = matches!(content, Content::One(..)) || source == Source::NODE;
        if let ([message], [Some(id)], None, true) = (content.messages(), ids, writer, is_routed) {
            return self.find_routed(message, *id, deduplication, filter, ctx);
        }

        let batch = writer
            .map(|writer| WriterBatch { writer: writer.clone(), count: content.count() as u32 });
        let found = self.log.find_batch(batch.as_ref(), content.messages(), ids);
        let last = match deduplication {
            Deduplication::Kafka(sender) => self.check_producer(sender, writer, found)?,
            Deduplication::Ids
            | Deduplication::Lane(_)
            | Deduplication::Writer(_)
            | Deduplication::Offset => found?,
        };
        Ok(last.map(Stored::Here))
    }

    /// Remembers the sequence number of a new message for the checks that follow a move (rule V4).
    pub(super) fn record_sequence(
        &mut self,
        message: &Message,
        filter: Option<&SlotFilter>,
        ctx: &Context<'_>,
    ) {
        let Some(sequence) = &message.sequence else { return };
        self.transfers.late_sequences.record(message, ctx.now.since_start);
        if let Some(origin) = self.origin(message, filter, ctx) {
            let latest = self.log.replica.latest_number(&sequence.producer);
            self.transfers.origin_sequences.record(sequence, origin, latest);
        }
    }

    /// Looks for an earlier copy of a message that was routed here by its key or id: by its id, and
    /// then by its producer's sequence number.
    fn find_routed(
        &self,
        message: &Message,
        id: IdHash,
        deduplication: &Deduplication,
        filter: Option<&SlotFilter>,
        ctx: &Context<'_>,
    ) -> Result<Option<Stored>, Refused> {
        // If key ranges have moved, the key may belong elsewhere.
        if let Some(filter) = filter {
            check_slot(filter, message, &ctx.resources.view, &self.log)?;
        }

        let batch =
            if let Deduplication::Lane(batch) = deduplication { Some(*batch) } else { None };
        if let Some(stored) = self.log.find_id(message, id, batch.map(|batch| batch.lane)) {
            return Ok(Some(stored));
        }
        if filter.is_some()
            && let Some(original) = find_moved(id, message, &self.log)?
        {
            return Ok(Some(Stored::Moved(original)));
        }
        if let Some(batch) = batch
            && let Some(newest) = self.log.replica.state.lanes.successor_of(batch)
        {
            return Err(Refused::NumberPassed { number: batch.number, newest });
        }

        let Some(sequence) = &message.sequence else { return Ok(None) };
        let is_overtaken = || {
            let origin = self.origin(message, filter, ctx);
            self.transfers.late_sequences.is_new(message)
                || origin.is_some_and(|at| self.transfers.origin_sequences.is_new(sequence, at))
        };
        match self.log.replica.find_sequence(sequence) {
            Ok(status) => Ok(status.offset().map(Stored::Here)),
            Err(_) if is_overtaken() => Ok(None),
            Err(newest) => Err(Refused::NumberPassed { number: sequence.number, newest }),
        }
    }

    /// The partition that had a message's key before any move. Sequence numbers are compared by
    /// origin, because they arrive in order only within each (rule V4).
    fn origin(
        &self,
        message: &Message,
        filter: Option<&SlotFilter>,
        ctx: &Context<'_>,
    ) -> Option<u32> {
        filter.and_then(|_| origin_of(&ctx.resources.view, &self.log.view.topic, message))
    }
}

impl PartitionLog {
    /// Looks up a message's id in the dedup window, the uncommitted entries and the lanes. All are
    /// searched, because two attempts may differ in whether they name a lane.
    fn find_id(&self, message: &Message, id: IdHash, lane: Option<LaneId>) -> Option<Stored> {
        if let Some(offset) = self.replica.find(id).offset() {
            return Some(Stored::Here(offset));
        }
        let lanes = &self.replica.state.lanes;
        let text = message.id.as_ref()?;
        let known = match lane {
            Some(lane) => lanes.find_in(lane, text, id)?,
            None => lanes.find(text, id)?,
        };
        Some(match known.partition {
            Some(partition) => Stored::Moved(Original { partition, offset: known.offset }),
            None => Stored::Here(known.offset),
        })
    }

    /// Looks for an earlier copy of a batch: by its writer if it has one, and otherwise by its ids
    /// (rule A6). Returns the offset of the copy's last message.
    fn find_batch(
        &self,
        writer: Option<&WriterBatch>,
        messages: &[Message],
        ids: &[Option<IdHash>],
    ) -> Result<Option<Offset>, Refused> {
        if let Some(batch) = writer {
            match self.replica.find_batch(batch) {
                Ok(DedupStatus::New) => {}
                Ok(status) => return Ok(status.offset()),
                // The sender takes this error as proof that the batch is stored (rule A4).
                Err(AppendError::SequencePassed { .. }) if !self.replica.has_committed(batch) => {
                    return Err(Refused::NotReady);
                }
                Err(error) => return Err(Refused::Append(error)),
            }
        }

        let offsets = messages.iter().zip(ids).map(|(message, id)| {
            match self.find_id(message, (*id)?, None)? {
                Stored::Here(offset) => Some(offset),
                Stored::Moved(_) => None,
            }
        });
        let mut known = messages.iter().zip(offsets.clone());
        let Some((id, first)) = known.find_map(|(one, offset)| one.id.as_ref().zip(offset)) else {
            return Ok(None);
        };

        // The batch is a retry only if all its ids are stored at consecutive offsets. After a
        // partial match, it can be neither confirmed nor appended as a whole.
        let end = first.0 + ids.len() as u64;
        if writer.is_none() && offsets.eq((first.0..end).map(|offset| Some(Offset(offset)))) {
            Ok(Some(Offset(end - 1)))
        } else {
            Err(Refused::Append(AppendError::DuplicateId(id.clone(), first)))
        }
    }
}
