//! The leader's path of every append: checks it, deduplicates it, and adds it to the log.
//!
//! 1. `accept` looks for the append's original (`duplicates`), checks a new one (`append_checks`),
//!    and gives its messages the next offsets. A rejected append leaves nothing in the log.
//! 2. `write_accepted` turns the accepted messages into entries, and passes them to replication.
//!    Published messages that arrive together share their entries.
//! 3. `pending_appends` responds when an entry is committed, or earlier if the topic allows it.
//!
//! A duplicate appends nothing. It waits for the commit of its original, which may still be lost.

use super::Partition;
use super::append_checks::Capacity;
use super::duplicates::Candidate;
use super::pending_appends::PendingAppend;
use super::redrive::{check_period, pass_other_keys};
use super::transfer::SlotFilter;
use crate::broker::append::{Append, Conditions, Content, Deduplication};
use crate::broker::context::Context;
use crate::broker::log::{AppendOptions, Message, Packing, Record, Run, Staged, WriterSequence};
use crate::broker::request::Response;
use crate::cluster::topic::Durability;
use crate::error::{AppendError, Refused};
use crate::ids::{IdHash, MessageId, Offset};

/// The appends that one call has accepted, and the facts that hold throughout that call.
struct Accepted {
    packing: Packing,
    capacity: Capacity,
    /// Set if a key range of the topic has ever moved.
    filter: Option<SlotFilter>,
    /// The messages that have no entry yet.
    run: Run,
    records: Vec<Record>,
    pending: Vec<PendingAppend>,
    messages: u64,
    payload_bytes: usize,
}

impl Partition {
    /// Stores the appends that are neither duplicates nor rejected, in order. Each gets its own
    /// response, and must be valid. Only published messages may come several at a time.
    pub(in crate::broker) fn append(&mut self, appends: Vec<Append>, ctx: &mut Context<'_>) {
        let is_published = |append: &Append| matches!(append.content, Content::One(..));
        assert!(appends.len() == 1 || appends.iter().all(is_published), "a batch comes alone");

        let messages = appends.iter().flat_map(|append| append.content.messages());
        let ids: Vec<_> = messages.map(|one| one.id.as_ref().map(MessageId::hash)).collect();
        self.log.replica.state.dedup.prefetch(ids.iter().flatten().copied());

        let view = &ctx.resources.view;
        let mut accepted = Accepted {
            packing: Packing::of(view, &self.log.view),
            filter: self.transfers.slot_filter(view, &self.log),
            capacity: self.capacity(ctx),
            run: Run::default(),
            records: Vec::new(),
            pending: Vec::with_capacity(appends.len()),
            messages: 0,
            payload_bytes: 0,
        };
        let mut later_ids = &ids[..];
        for append in appends {
            let reply = append.reply;
            let own_ids;
            (own_ids, later_ids) = later_ids.split_at(append.content.messages().len());
            match self.accept(append, own_ids, &mut accepted, ctx) {
                Ok(()) => {}
                // The client may know the log of a newer leader, so this one must first confirm
                // that it still leads (rule R9).
                Err(refused) if may_be_stale(&refused) => {
                    self.fenced.respond(reply, Response::Refused(refused), &self.log, ctx);
                }
                Err(refused) => ctx.refuse(reply, refused),
            }
        }
        self.write_accepted(accepted, ctx);
    }

    /// Gives the messages of an append their offsets, unless it is a duplicate. `ids` has the hash
    /// of each message's id.
    fn accept(
        &mut self,
        append: Append,
        ids: &[Option<IdHash>],
        accepted: &mut Accepted,
        ctx: &mut Context<'_>,
    ) -> Result<(), Refused> {
        let Append { reply, source, content, deduplication, conditions } = append;
        let writer = match &deduplication {
            Deduplication::Writer(writer) => Some(WriterSequence::clone(writer)),
            Deduplication::Kafka(sender) => self.writer_of_producer(sender, ctx)?,
            Deduplication::Ids | Deduplication::Lane(_) | Deduplication::Offset => None,
        };
        self.log.check_leading()?;
        if conditions.leader_epoch.is_some_and(|epoch| epoch != self.log.replica.epoch()) {
            return Err(Refused::Append(AppendError::LeaderEpochChanged));
        }

        // Duplicates are found before the checks for new messages. The retry of a stored append
        // must succeed even if its expected offset has passed, or the disk is now full.
        let candidate = Candidate {
            source,
            content: &content,
            ids,
            deduplication: &deduplication,
            writer: writer.as_ref(),
        };
        let mut pending = PendingAppend::new(reply, &content, ctx);
        let filter = accepted.filter.as_ref();
        if let Some(original) = self.find_original(&candidate, filter, ctx)? {
            self.log.await_original(pending, original, ctx);
            return Ok(());
        }

        let expected = self.expected_offset(&content, &conditions, accepted, ctx)?;
        self.check_append(&candidate, expected, &accepted.capacity, ctx)?;
        if let Some(period) = conditions.redrive.and_then(|redrive| redrive.period) {
            check_period(period, ctx)?;
            ctx.resources.queue_counters.redriven += 1;
        }

        self.store(content, ids, &deduplication, writer, accepted, ctx)?;
        pending.last = Offset(self.log.replica.log_end().0 - 1);
        pending.awaits_commit = self.awaits_commit(&deduplication);
        accepted.pending.push(pending);
        Ok(())
    }

    /// The offset that the append's first message must get, if any.
    fn expected_offset(
        &mut self,
        content: &Content,
        conditions: &Conditions,
        accepted: &mut Accepted,
        ctx: &Context<'_>,
    ) -> Result<Option<Offset>, Refused> {
        let Some(mut expected) = conditions.expected_offset else { return Ok(None) };
        // A redriven dead letter conflicts only with later messages of its own key, so its expected
        // offset may pass over those of other keys.
        if let Some(partition) = conditions.redrive.as_ref().and_then(|it| it.searched_partition)
            && let [Message { key: Some(key), .. }] = content.messages()
        {
            // Staged messages are not in the cache yet.
            self.end_run(None, accepted, ctx);
            pass_other_keys(partition, key, &mut expected, &self.log)?;
        }
        Ok(Some(expected))
    }

    /// Adds new messages to the log, in memory. It fails only for a malformed copy.
    fn store(
        &mut self,
        content: Content,
        ids: &[Option<IdHash>],
        deduplication: &Deduplication,
        writer: Option<WriterSequence>,
        accepted: &mut Accepted,
        ctx: &mut Context<'_>,
    ) -> Result<(), Refused> {
        match content {
            Content::One(message, options) => {
                self.record_sequence(&message, accepted.filter.as_ref(), ctx);
                let mut staged = self.staged(message, ids[0], options, accepted, ctx);
                if let Deduplication::Lane(batch) = deduplication
                    && accepted.packing.has_level_11
                {
                    staged.lane = Some(*batch);
                }
                if accepted.run.ends_before(&staged) {
                    self.end_run(None, accepted, ctx);
                }
                self.log.replica.stage(&mut accepted.run, staged);
            }
            Content::Batch(messages, options) => {
                for (at, message) in messages.into_iter().enumerate() {
                    let options = options.get(at).copied().unwrap_or_default();
                    let staged = self.staged(message, ids[at], options, accepted, ctx);
                    self.log.replica.stage(&mut accepted.run, staged);
                }
                self.end_run(writer, accepted, ctx);
            }
            Content::Records(pack) => {
                accepted.messages += u64::from(pack.count());
                accepted.payload_bytes += pack.payload_bytes();
                let replica = &mut self.log.replica;
                let now = ctx.cluster_time;
                let timing =
                    replica.timing(&AppendOptions::default(), self.log.view.config.ttl, now);
                accepted.records.push(replica.append_pack(*pack, writer, timing, now));
            }
            Content::Copies(copy) => {
                let (records, messages, bytes) = self.append_copies(&copy, ctx)?;
                accepted.records.extend(records);
                accepted.messages += messages;
                accepted.payload_bytes += bytes;
            }
        }
        Ok(())
    }

    /// Counts a new message, and applies its options.
    fn staged(
        &self,
        mut message: Message,
        id: Option<IdHash>,
        options: AppendOptions,
        accepted: &mut Accepted,
        ctx: &Context<'_>,
    ) -> Staged {
        accepted.messages += 1;
        accepted.payload_bytes += message.payload_bytes().len();
        message.tombstone_copy = options.tombstone_copy;
        let timing = self.log.replica.timing(&options, self.log.view.config.ttl, ctx.cluster_time);
        Staged { message, id, timing, lane: None }
    }

    fn end_run(
        &mut self,
        writer: Option<WriterSequence>,
        accepted: &mut Accepted,
        ctx: &Context<'_>,
    ) {
        let Accepted { run, packing, records, .. } = accepted;
        self.log.replica.append_run(run, writer, *packing, ctx.cluster_time, records);
    }

    /// Whether the response waits for the commit, whatever the topic's durability level.
    fn awaits_commit(&self, deduplication: &Deduplication) -> bool {
        match deduplication {
            Deduplication::Kafka(sender) => {
                let is_leader_only = self.log.view.config.durability == Durability::Leader;
                sender.is_transactional || sender.needs_replicas && is_leader_only
            }
            Deduplication::Offset => true,
            Deduplication::Ids | Deduplication::Lane(_) | Deduplication::Writer(_) => false,
        }
    }

    fn write_accepted(&mut self, mut accepted: Accepted, ctx: &mut Context<'_>) {
        self.end_run(None, &mut accepted, ctx);
        let Accepted { records, pending, messages, payload_bytes, .. } = accepted;
        if records.is_empty() {
            return;
        }
        self.log.uncounted.push(&records, messages, payload_bytes);
        // The appends must be waiting before the write: under `leader` durability, it responds to
        // them.
        self.log.await_entries(pending, &records, ctx);
        self.log.write(records, ctx);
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
