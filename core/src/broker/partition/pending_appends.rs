//! The appends that wait for their response, which follows the topic's durability level.
//!
//! Once a message is appended, it is rejected only if its entry can never commit. If this node
//! cannot tell, as after a timeout, it responds that the outcome is unknown. The client can then
//! retry with the same id.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::duplicates::Stored;
use super::partition_log::PartitionLog;
use crate::broker::append::Content;
use crate::broker::command::{Appended, CommandResponse};
use crate::broker::context::Context;
use crate::broker::log::{Header, Record};
use crate::broker::replication::message::EntryId;
use crate::broker::request::{ReplyTo, Response};
use crate::cluster::topic::Durability;
use crate::error::Refused;
use crate::ids::{EntryIndex, Offset};
use crate::small_limits::Limit;
use crate::time::Time;
use crate::zoo::is_planted;

/// The longest wait for a commit. After it, the client is told that the outcome is unknown.
pub(in crate::broker) const PUBLISH_WAIT: Duration = Duration::from_secs(10);
/// The maximum duplicates per partition that wait for their original to commit.
pub(in crate::broker) const DUPLICATES_MAX: Limit<usize> =
    Limit::new(4_096, "waiting-duplicates", &[2, 8]);

/// An append that waits for the commit of its last message.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingAppend {
    reply: ReplyTo,
    /// The offset of the last message, once it is known.
    pub(super) last: Offset,
    /// The number of messages, unless the append is a published message.
    batch: Option<u64>,
    /// The time at which to respond that the outcome is unknown.
    deadline: Time,
    /// Whether an earlier request appended the messages.
    duplicate: bool,
    /// Whether the response waits for the commit, whatever the topic's durability level.
    pub(super) awaits_commit: bool,
}

impl PendingAppend {
    pub(super) fn new(reply: ReplyTo, content: &Content, ctx: &Context<'_>) -> Self {
        let batch = (!matches!(content, Content::One(..))).then(|| content.count());
        let deadline = ctx.now.since_start + PUBLISH_WAIT;
        Self { reply, last: Offset(0), batch, deadline, duplicate: false, awaits_commit: false }
    }

    /// Responds that the messages are stored.
    fn complete(self, partition: u32, ctx: &mut Context<'_>) {
        let Self { reply, last: offset, batch, duplicate, .. } = self;
        let counters = ctx.counters();
        if duplicate {
            counters.duplicates += batch.unwrap_or(1);
        } else {
            counters.appended_batches += u64::from(batch.is_some());
        }
        let response = match batch {
            None => Response::Published { partition, offset, duplicate },
            Some(count) => {
                let first = Offset(offset.0 + 1 - count);
                Response::Command(CommandResponse::Appended(Appended { first, duplicate }).into())
            }
        };
        ctx.respond(reply, response);
    }
}

/// The publishes of a partition that wait for a response.
#[derive(Debug, Default)]
pub(super) struct PendingAppends {
    /// Publishes that appended an entry, in log order and therefore in deadline order. They outlive
    /// their leader epoch: this node still responds if the next leader commits the entry.
    originals: VecDeque<(EntryId, PendingAppend)>,
    /// Duplicates, by the offset of their original, which their response reports. New batches that
    /// must wait for their commit are here too.
    duplicates: BTreeMap<Offset, Vec<PendingAppend>>,
    duplicates_len: usize,
    /// The next check for expired duplicates; never later than their earliest deadline.
    duplicates_check_at: Option<Time>,
}

impl PartitionLog {
    /// Makes appends wait for `records`, which have just been appended and hold their messages.
    pub(super) fn await_entries(
        &mut self,
        appends: Vec<PendingAppend>,
        records: &[Record],
        ctx: &mut Context<'_>,
    ) {
        self.fail_truncated_publishes(records[0].header().index, ctx);
        let mut records = records.iter().peekable();
        for pending in appends {
            while records.next_if(|record| record.end() <= pending.last).is_some() {}
            let record = records.peek().expect("an accepted message has an entry");
            let Header { index, epoch, .. } = *record.header();
            if pending.awaits_commit {
                self.await_end(pending, ctx);
            } else {
                self.publishes.originals.push_back((EntryId { epoch, index }, pending));
            }
        }
    }

    /// Responds to a duplicate once its original is committed.
    pub(super) fn await_original(
        &mut self,
        pending: PendingAppend,
        original: Stored,
        ctx: &mut Context<'_>,
    ) {
        let duplicate = |last| PendingAppend { last, duplicate: true, ..pending };
        let end = self.replica.state.end;
        match original {
            Stored::Moved(moved) => duplicate(moved.offset).complete(moved.partition.into(), ctx),
            Stored::Here(last) if last < end && is_planted("repeat-answered-with-last") => {
                duplicate(Offset(end.0 - 1)).complete(self.view.number, ctx);
            }
            Stored::Here(last) if is_planted("repeat-answered-early") => {
                duplicate(last).complete(self.view.number, ctx);
            }
            Stored::Here(last) => self.await_end(duplicate(last), ctx),
        }
    }

    fn await_end(&mut self, pending: PendingAppend, ctx: &mut Context<'_>) {
        let PendingAppend { reply, last: offset, .. } = pending;
        if self.replica.serving() && offset < self.replica.state.end {
            pending.complete(self.view.number, ctx);
        } else if DUPLICATES_MAX.is_reached(self.publishes.duplicates_len) {
            ctx.counters().unknown += 1;
            ctx.respond(reply, Response::Unknown);
        } else {
            self.publishes.push_duplicate(pending);
        }
    }

    /// Responds before the commit, if the topic's durability level allows it.
    pub(super) fn respond_before_commit(&mut self, ctx: &mut Context<'_>) {
        if self.publishes.originals.is_empty() || !self.replica.serving() {
            return;
        }
        let last = match self.view.config.durability {
            Durability::Fsync => return,
            Durability::Replicated if is_planted("receipt-not-awaited") => self.replica.last(),
            Durability::Replicated => self.replication.received_by_all(),
            Durability::Leader => self.replica.last(),
        };
        self.complete_publishes(self.replica.within_commit_limit(last), ctx);
    }

    /// Responds to the publishes whose entries are at or below `to`. A publish whose entry was
    /// replaced in another leader epoch is not stored anywhere, and is rejected.
    pub(super) fn complete_publishes(&mut self, to: EntryIndex, ctx: &mut Context<'_>) {
        let originals = &mut self.publishes.originals;
        while let Some((entry, first)) = originals.pop_front_if(|(entry, _)| entry.index <= to) {
            // The index alone proves nothing, because a later leader may have put another entry
            // there. The epoch tells, as long as the log remembers it (rule P2).
            match self.replica.epoch_at(entry.index) {
                Some(epoch) if epoch == entry.epoch || is_planted("deposed-acknowledges") => {
                    first.complete(self.view.number, ctx);
                }
                Some(_) => ctx.refuse(first.reply, Refused::NotReady),
                None => {
                    ctx.counters().unknown += 1;
                    ctx.respond(first.reply, Response::Unknown);
                }
            }
        }
    }

    /// Rejects publishes of earlier leader epochs whose entries lie beyond a committed entry of a
    /// later epoch. Epochs never decrease along a log, so these entries can no longer commit, and
    /// there is no need to wait until they are overwritten.
    pub(super) fn reject_stale_publishes(&mut self, ctx: &mut Context<'_>) {
        let epoch = self.replica.state.epoch;
        let is_stale = |(entry, _): &mut (EntryId, PendingAppend)| entry.epoch < epoch;
        while let Some((_, first)) = self.publishes.originals.pop_front_if(is_stale) {
            ctx.refuse(first.reply, Refused::NotReady);
        }
    }

    /// Fails publishes of an earlier leader epoch whose entries were truncated, because the log now
    /// continues at `next`. Until this epoch commits an entry, another leader may still commit
    /// them, so their outcome is unknown.
    fn fail_truncated_publishes(&mut self, next: EntryIndex, ctx: &mut Context<'_>) {
        let originals = &mut self.publishes.originals;
        let serving = self.replica.serving();
        while let Some((_, first)) = originals.pop_back_if(|(entry, _)| entry.index >= next) {
            if serving {
                ctx.refuse(first.reply, Refused::NotReady);
            } else {
                ctx.counters().unknown += 1;
                ctx.respond(first.reply, Response::Unknown);
            }
        }
    }

    /// Responds to the duplicates whose original is committed.
    pub(super) fn complete_duplicates(&mut self, ctx: &mut Context<'_>) {
        let waiting = self.publishes.duplicates.split_off(&self.replica.state.end);
        let committed = std::mem::replace(&mut self.publishes.duplicates, waiting);
        for publish in committed.into_values().flatten() {
            self.publishes.duplicates_len -= 1;
            publish.complete(self.view.number, ctx);
        }
    }
}

impl PendingAppends {
    pub(super) fn shrink_to_fit(&mut self) {
        self.originals.shrink_to_fit();
    }

    fn push_duplicate(&mut self, publish: PendingAppend) {
        self.duplicates_len += 1;
        self.duplicates_check_at.get_or_insert(publish.deadline);
        self.duplicates.entry(publish.last).or_default().push(publish);
    }

    /// Responds with an unknown outcome to the publishes whose deadline has passed.
    pub(super) fn expire(&mut self, ctx: &mut Context<'_>) {
        let now = ctx.now.since_start;
        while let Some((_, publish)) = self.originals.pop_front_if(|(_, one)| one.deadline <= now) {
            ctx.counters().unknown += 1;
            ctx.respond(publish.reply, Response::Unknown);
        }
        if self.duplicates_check_at.is_some_and(|at| at <= now) {
            self.duplicates.retain(|_, waiting| {
                for duplicate in waiting.extract_if(.., |duplicate| duplicate.deadline <= now) {
                    self.duplicates_len -= 1;
                    ctx.counters().unknown += 1;
                    ctx.respond(duplicate.reply, Response::Unknown);
                }
                !waiting.is_empty()
            });
            self.duplicates_check_at =
                self.duplicates.values().flatten().map(|again| again.deadline).min();
        }
    }

    /// Responds with an unknown outcome to all publishes, because the partition is being removed.
    pub(super) fn abandon(&mut self, ctx: &mut Context<'_>) {
        for (_, publish) in self.originals.drain(..) {
            ctx.counters().unknown += 1;
            ctx.respond(publish.reply, Response::Unknown);
        }
        self.abandon_duplicates(ctx);
    }

    /// Responds with an unknown outcome to all duplicates, because this node no longer leads.
    pub(super) fn abandon_duplicates(&mut self, ctx: &mut Context<'_>) {
        for publish in std::mem::take(&mut self.duplicates).into_values().flatten() {
            ctx.counters().unknown += 1;
            ctx.respond(publish.reply, Response::Unknown);
        }
        self.duplicates_len = 0;
        self.duplicates_check_at = None;
    }

    /// The next time at which a pending publish or duplicate may time out.
    pub(super) fn wakeup(&self) -> Option<Time> {
        let first = self.originals.front().map(|(_, publish)| publish.deadline);
        [first, self.duplicates_check_at].into_iter().flatten().min()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let repeats: usize = self.duplicates.values().map(Vec::len).sum();
        if repeats != self.duplicates_len || repeats > DUPLICATES_MAX.normal() {
            return Err(format!(
                "{repeats} duplicates wait for their originals, which differs from the recorded \
                 count or exceeds the limit of {DUPLICATES_MAX}"
            ));
        }
        Ok(())
    }
}
