//! The leader's path of an atomic batch: checks its conditions, deduplicates it, and appends it.
//!
//! The response waits for the batch's last entry, in the same way as that of a publish.
//!
//! Every check comes before the first append, so a rejected batch leaves nothing in the log.
//!
//! # A6. Message ids never split a batch
//!
//! A batch without a writer is a duplicate if all its messages have ids that are stored
//! consecutively, in the same order. Any other batch with a known id is rejected.
//!
//! *Without it:* skipping the known messages stores part of a batch, and storing them breaks D1.

use bytes::Bytes;

use super::Partition;
use super::partition_log::PartitionLog;
use super::redrive::{check_period, pass_other_keys};
use super::transfer::check_slot;
use crate::broker::command::{AppendBatch, Appended, CommandResponse};
use crate::broker::context::Context;
use crate::broker::log::{
    DedupStatus, ExtendedMessage, Pack, Packing, PublishOptions, WriterBatch,
};
use crate::broker::origin_headers::is_copy_id;
use crate::broker::request::{ReplyTo, Response};
use crate::error::{AppendError, Refused};
use crate::ids::{IdHash, MessageId, Offset, Source};

/// The additional rules for a Kafka producer's batch.
#[derive(Debug, Default)]
pub(in crate::broker) struct BatchOptions {
    /// Whether the response waits for the commit, whatever the topic's durability level.
    pub(super) awaits_commit: bool,
    /// Whether the front end has checked the batch, as it was sent, against the topic's size limit.
    pub(super) is_size_checked: bool,
    /// Whether an unknown writer may start at any sequence number (rule Q9).
    pub(super) resumes: bool,
    /// The error for the batch, unless it is a duplicate.
    pub(super) rejection: Option<Refused>,
    /// The producer's records as they arrived, in place of the batch's messages.
    pub(super) pack: Option<Pack>,
}

impl Partition {
    /// Appends a batch, unless it is a duplicate or is rejected. The batch must be valid.
    pub(in crate::broker) fn append_batch(
        &mut self,
        reply: ReplyTo,
        batch: AppendBatch,
        options: BatchOptions,
        ctx: &mut Context<'_>,
    ) {
        match self.accept_batch(reply, batch, options, ctx) {
            Ok(()) => {}
            Err(refused) if may_be_stale(&refused) => {
                self.fenced.respond(reply, Response::Refused(refused), &self.log, ctx);
            }
            Err(refused) => ctx.refuse(reply, refused),
        }
    }

    fn accept_batch(
        &mut self,
        reply: ReplyTo,
        batch: AppendBatch,
        options: BatchOptions,
        ctx: &mut Context<'_>,
    ) -> Result<(), Refused> {
        let BatchOptions { awaits_commit, is_size_checked, resumes, rejection, pack } = options;
        self.log.check_leading()?;
        let AppendBatch {
            source,
            messages,
            writer,
            mut expected_offset,
            leader_epoch,
            redrive,
            options,
        } = batch;
        if leader_epoch.is_some_and(|epoch| epoch != self.log.replica.epoch()) {
            return Err(Refused::Append(AppendError::LeaderEpochChanged));
        }

        let count = pack.as_ref().map_or(messages.len() as u32, Pack::count);
        let writer = writer.map(|writer| WriterBatch { writer, count });
        let ids: Vec<_> = messages.iter().map(|one| one.id.as_ref().map(MessageId::hash)).collect();
        if source == Source::NODE
            && let ([message], [Some(id)]) = (&messages[..], &ids[..])
            && let Some(filter) = self.transfers.slot_filter(&ctx.resources.view, &self.log)
        {
            // A dead letter is routed like a publish, so its retry follows a key range move.
            let slot = message.key.as_deref().map_or(*id, IdHash::of).slot();
            check_slot(&filter, message.key.as_deref(), slot, &ctx.resources.view, &self.log)?;
            if let Some(original) = self.log.replica.state.dedup.find_inherited(*id) {
                let appended = Appended { first: original.offset, duplicate: true };
                ctx.respond(reply, Response::Command(CommandResponse::Appended(appended).into()));
                return Ok(());
            }
        }

        // The search for an original comes first. The retry of a stored batch must succeed even if
        // a new batch would now be rejected.
        let original = match self.log.find_original(writer.as_ref(), &messages, &ids) {
            Err(Refused::Append(AppendError::UnknownWriter)) if resumes => Ok(None),
            found => found,
        };
        if let Ok(Some(last)) = original {
            self.log.await_duplicate(reply, last, Some(count.into()), ctx);
            return Ok(());
        }
        if let Some(refused) = rejection {
            return Err(refused);
        }
        original?;

        let conditions = redrive.unwrap_or_default();
        if let Some(partition) = conditions.searched_partition
            && let Some(expected) = &mut expected_offset
            && let [ExtendedMessage { key: Some(key), .. }] = &messages[..]
        {
            pass_other_keys(partition, key, expected, &self.log)?;
        }
        let sizes = messages.iter().map(|one| one.payload.as_ref().map_or(0, Bytes::len));
        let expectation = PublishOptions { expected: expected_offset, ..PublishOptions::default() };
        let largest = if is_size_checked { 0 } else { sizes.clone().max().unwrap_or(0) };
        self.validate_publish(source, largest, &expectation, ctx)?;
        let bytes = pack.as_ref().map_or_else(|| sizes.sum(), Pack::payload_bytes);
        if let Some(period) = conditions.period {
            check_period(period, ctx)?;
            ctx.resources.queue_counters.redriven += 1;
        }

        // The messages of a pack have no options, and the state tracks a copy by its entry.
        let is_copy = matches!(&messages[..], [message] if is_copy_id(message.id.as_ref()));
        let may_pack = !is_copy && options.is_empty();
        let mut messages = messages.into_iter().zip(ids).collect();
        let ttl = self.log.view.config.ttl;
        let pack = match pack {
            None if may_pack => {
                Packing::of(&ctx.resources.view, &self.log.view).take(&mut messages)
            }
            pack => pack,
        };
        let records = match pack {
            Some(pack) => vec![self.log.replica.append_pack(pack, writer, ttl, ctx.cluster_time)],
            None => {
                self.log.replica.append_batch(messages, &options, writer, ttl, ctx.cluster_time)
            }
        };
        self.log.uncounted.push(&records, count.into(), bytes);

        if awaits_commit {
            self.log.await_offset(
                reply,
                Offset(self.log.replica.log_end().0 - 1),
                count.into(),
                ctx,
            );
        } else {
            self.log.await_commit(reply, &records, ctx);
        }
        self.log.write(records, ctx);
        Ok(())
    }
}

impl PartitionLog {
    /// Looks for an earlier copy of a batch: by its writer if it has one, and otherwise by its ids
    /// (rule A6). Returns the offset of the copy's last message.
    fn find_original(
        &self,
        writer: Option<&WriterBatch>,
        messages: &[ExtendedMessage],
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

        let offsets = ids.iter().map(|id| self.replica.find((*id)?).offset());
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

/// Whether an error says that the log ends earlier than the client expects. A replaced leader would
/// say so wrongly (rule R9).
fn may_be_stale(refused: &Refused) -> bool {
    matches!(refused, Refused::OffsetMoved { expected, end } if expected > end)
        || matches!(
            refused,
            Refused::Append(
                AppendError::UnknownWriter
                    | AppendError::OutOfSequence { .. }
                    | AppendError::TransactionState
            )
        )
}
