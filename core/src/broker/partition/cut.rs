//! The leader's part of a named backup: it holds its commits at the cut, keeps the checkpoint and
//! the entries of that moment, and serves them (rules BK1 to BK3).
//!
//! The *cut* is the end of the log when `Hold` arrives. The leader commits nothing beyond it until
//! `Release`, which the backup sends once all partitions are held. No partition's copy can then
//! contain an effect whose cause is missing from another's. A hold lapses by itself, so that a
//! backup that fails does not stop the partition for good.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;

use super::Partition;
use crate::broker::command::{CommandResponse, CutCommand, CutResponse};
use crate::broker::context::{Context, ReadPurpose};
use crate::broker::event::ShardEffect;
use crate::broker::log::Record;
use crate::broker::request::{ReplyTo, Response};
use crate::cluster::backups::{CutId, CutPoint, Operation};
use crate::error::{ReadFailure, Refused};
use crate::ids::EntryIndex;
use crate::marks::rare_branch;
use crate::small_limits::Limit;
use crate::time::Time;
use crate::zoo::is_planted;

/// The size of a piece of a checkpoint, and about that of the entries in one response.
const PIECE_BYTES: Limit<usize> = Limit::new(1 << 20, "backup-piece-bytes", &[1_000, 4_000]);
/// The interval at which a leader checks that the backup is still running.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A leader's state for one backup. It ends with the leader epoch.
#[derive(Debug)]
pub(super) struct HeldCut {
    id: CutId,
    point: CutPoint,
    /// Until the release, the time at which the hold lapses. Afterwards, that of the next check.
    pub(super) wakeup: Time,
    /// The checkpoint at the cut, once the log is applied beyond it or a read has asked for it.
    state: Option<Bytes>,
}

impl Partition {
    pub(in crate::broker) fn on_cut_command(
        &mut self,
        reply: ReplyTo,
        command: CutCommand,
        ctx: &mut Context<'_>,
    ) {
        if !self.log.replica.serving() {
            return ctx.refuse(reply, self.log.not_serving());
        }
        let result = match command {
            CutCommand::Hold { cut, hold_time } => {
                self.hold(cut, hold_time, ctx).map(CutResponse::Held)
            }
            CutCommand::Release { cut, point } => return self.release(reply, cut, point, ctx),
            CutCommand::ReadState { cut, at } => self.read_state(cut, at),
            CutCommand::ReadEntries { partition, .. } if partition != self.log.view.id => {
                Err(broken())
            }
            CutCommand::ReadEntries { from, until, .. } => {
                return self.read_entries(reply, from..=until, ctx);
            }
            CutCommand::Clear(before) => {
                if self.cut.as_ref().is_some_and(|held| held.id < before) {
                    self.end_cut(ctx);
                }
                Ok(CutResponse::Done)
            }
        };
        match result {
            Ok(response) => ctx.respond(reply, to_response(response)),
            Err(refused) => ctx.refuse(reply, refused),
        }
    }

    /// Keeps the checkpoint at the cut. Call it before each entry is applied.
    pub(super) fn keep_state_at_cut(&mut self) {
        if let Some(held) = &mut self.cut
            && held.point.index == self.log.replica.commit()
            && held.state.is_none()
        {
            held.state = Some(self.log.replica.state.checkpoint(self.log.view.id).bytes);
        }
    }

    /// Ends a hold that was not released in time, and the cut of a backup that has ended.
    pub(super) fn on_cut_timer(&mut self, ctx: &mut Context<'_>) {
        let now = ctx.now.since_start;
        let Some(held) = self.cut.as_mut().filter(|held| held.wakeup <= now) else { return };
        held.wakeup = now + CHECK_INTERVAL;
        let running = Operation::running(&ctx.resources.view);
        let is_needed = running.is_some_and(|it| it.number == held.id.operation);
        if self.log.replica.commit_limit.is_some() || !is_needed {
            self.end_cut(ctx);
        } else if !ctx.may_write() {
            // A full disk needs its space more than the backup does (rule X2).
            self.log.replica.pin_for_backup(None);
        }
    }

    /// Forgets the cut, without waking the commits that waited for it.
    pub(super) fn drop_cut(&mut self) {
        self.cut = None;
        self.log.replica.commit_limit = None;
        self.log.replica.pin_for_backup(None);
    }

    pub(super) fn on_cut_entries_read(
        &mut self,
        reply: ReplyTo,
        wanted: RangeInclusive<EntryIndex>,
        result: Result<Vec<Record>, ReadFailure>,
        ctx: &mut Context<'_>,
    ) {
        let from = *wanted.start();
        let records = match result {
            Ok(records) if records.first().is_some_and(|it| it.header().index == from) => records,
            Err(transient) if transient.index == EntryIndex(0) => {
                return ctx.refuse(reply, Refused::NotReady);
            }
            other => {
                // An entry that was removed on purpose is not damage, and needs no repair.
                let Some(missing) = self.log.replica.missing(from) else {
                    return ctx.respond(reply, to_response(CutResponse::Entries(Vec::new())));
                };
                let failure = other.err().unwrap_or(missing);
                let hole = failure.clone();
                self.replicate(ctx, |replication, ctx| replication.finds_damage(hole, ctx));
                return ctx.refuse(reply, Refused::Damaged(failure));
            }
        };
        let records = records.iter().take_while(|one| wanted.contains(&one.header().index));
        let entries = records.map(|record| record.bytes().clone()).collect();
        ctx.respond(reply, to_response(CutResponse::Entries(entries)));
    }

    fn hold(
        &mut self,
        id: CutId,
        hold_time: Duration,
        ctx: &mut Context<'_>,
    ) -> Result<CutPoint, Refused> {
        // A repeated command gets the same cut, and a late one must not replace a newer cut.
        if let Some(held) = self.cut.as_ref().filter(|held| held.id >= id) {
            return if held.id == id { Ok(held.point) } else { Err(broken()) };
        }
        // Acknowledgements that are still in memory must be appended to be part of the cut.
        if ctx.may_record() {
            let progress = self.deliveries.flush_now();
            self.log.write_control_records(progress, ctx);
        }
        let epoch = self.log.replica.epoch();
        let index = self.log.replica.last();
        let point = CutPoint { partition: self.log.view.id, epoch, index };
        let wakeup = ctx.now.since_start + hold_time;
        self.cut = Some(Box::new(HeldCut { id, point, wakeup, state: None }));
        self.log.replica.commit_limit =
            if is_planted("hold-commits-on") { None } else { Some(index) };
        self.log
            .replica
            .pin_for_backup(Some(self.log.replica.first().min(self.log.replica.begins())));
        rare_branch("cut-held", Some(self.log.view.id));
        Ok(point)
    }

    fn release(&mut self, reply: ReplyTo, id: CutId, point: CutPoint, ctx: &mut Context<'_>) {
        let Some(held) = self.cut.as_mut().filter(|held| (held.id, held.point) == (id, point))
        else {
            return ctx.refuse(reply, broken());
        };
        held.wakeup = ctx.now.since_start + CHECK_INTERVAL;
        self.log.replica.commit_limit = None;
        // A deposed leader's hold has stopped no commit.
        self.fenced.respond(reply, to_response(CutResponse::Done), &self.log, ctx);
        self.on_replication_timer(ctx);
    }

    fn end_cut(&mut self, ctx: &mut Context<'_>) {
        self.drop_cut();
        self.on_replication_timer(ctx);
    }

    fn read_state(&mut self, id: CutId, at: u64) -> Result<CutResponse, Refused> {
        self.keep_state_at_cut();
        let held = self.cut.as_mut().filter(|held| held.id == id).ok_or_else(broken)?;
        if is_planted("state-taken-late") && at == 0 {
            held.state = Some(self.log.replica.state.checkpoint(self.log.view.id).bytes);
        }
        let state = held.state.as_ref().ok_or(Refused::NotReady)?;
        let start = usize::try_from(at).unwrap_or(usize::MAX).min(state.len());
        let piece = state.slice(start..state.len().min(start + PIECE_BYTES.get()));
        Ok(CutResponse::State { size: state.len() as u64, piece })
    }

    fn read_entries(
        &mut self,
        reply: ReplyTo,
        wanted: RangeInclusive<EntryIndex>,
        ctx: &mut Context<'_>,
    ) {
        let partition = self.log.view.id;
        let from = *wanted.start();
        if *wanted.end() > self.log.replica.commit() {
            return ctx.refuse(reply, Refused::NotReady);
        }
        match ctx.register_read(partition, ReadPurpose::Backup(reply, wanted)) {
            Ok(read) => {
                let bytes_max = PIECE_BYTES.get();
                ctx.effects.push(ShardEffect::Scan { read, partition, from, bytes_max });
            }
            Err(_) => ctx.refuse(reply, Refused::NotReady),
        }
    }
}

fn to_response(response: CutResponse) -> Response {
    Response::Command(Box::new(CommandResponse::Cut(response)))
}

/// The error for a hold that has lapsed, or has ended with its leader.
fn broken() -> Refused {
    Refused::Changed("the partition or its leader".to_owned())
}
