//! The leader's part of a backup: it uploads a partial segment and then its checkpoint, without
//! waiting for their usual time (rule O12).
//!
//! # O12. Archiving on request ends with a checkpoint that covers its start
//!
//! Before a backup (`docs/internals/design/backups.md`), each leader writes its pending
//! acknowledgements, uploads its messages up to that point, and then uploads its checkpoint. The
//! requesting node repeats the target, so a new leader continues.
//!
//! *Without it:* the archive of a partition with no new messages keeps old consumer positions,
//! because the checkpoint is otherwise uploaded only when the segments change.

use super::Partition;
use super::archive::ArchiveState;
use super::partition_log::PartitionLog;
use crate::broker::command::{BackupCommand, BackupProgress, BackupTarget, CommandResponse};
use crate::broker::context::Context;
use crate::broker::request::{ReplyTo, Response};
use crate::ids::Offset;

const NO_STORE: &str = "the partition's leader has no object store";

impl Partition {
    pub(in crate::broker) fn on_backup_command(
        &mut self,
        reply: ReplyTo,
        command: BackupCommand,
        ctx: &mut Context<'_>,
    ) {
        if !self.log.replica.serving() {
            return ctx.refuse(reply, self.log.not_serving());
        }
        if command == BackupCommand::Start {
            let progress = self.deliveries.flush_now();
            self.log.write_control_records(progress, ctx);
            // An earlier failure says nothing about the store now.
            self.archiving.others = Default::default();
        }
        let index = self.log.replica.last();
        let end = self.log.replica.log_end();
        let target = match command {
            BackupCommand::Start => BackupTarget { index, end },
            // A restart of the only replica may have lost entries that were not committed.
            BackupCommand::Continue(old) => {
                BackupTarget { index: old.index.min(index), end: old.end.min(end) }
            }
        };
        if !self.archiving.is_backed_up(target, ctx) {
            let other = self.archiving.backup.unwrap_or_default();
            let index = target.index.max(other.index);
            let end = target.end.max(other.end);
            self.archiving.backup = Some(BackupTarget { index, end });
        }
        self.archiving.plan(&self.log, &self.access, ctx);
        let progress =
            CommandResponse::Backup(self.archiving.backup_progress(target, &self.log, ctx));
        let response = Response::Command(Box::new(progress));
        match command {
            BackupCommand::Start => self.fenced.respond(reply, response, &self.log, ctx),
            BackupCommand::Continue(_) => ctx.respond(reply, response),
        }
    }
}

impl ArchiveState {
    /// Whether a backup waits for a segment.
    pub(super) fn needs_backup_segment(&self, log: &PartitionLog) -> bool {
        self.committed_backup(log).is_some_and(|target| log.archived_end() < target.end)
    }

    /// Whether a backup has all of its segments, and waits for a checkpoint.
    pub(super) fn needs_backup_state(&self, log: &PartitionLog, ctx: &Context<'_>) -> bool {
        let target = self.committed_backup(log).filter(|target| target.end <= log.archived_end());
        target.is_some_and(|target| !self.is_backed_up(target, ctx))
    }

    fn committed_backup(&self, log: &PartitionLog) -> Option<BackupTarget> {
        self.backup.filter(|target| target.index <= log.replica.commit())
    }

    fn is_backed_up(&self, target: BackupTarget, ctx: &Context<'_>) -> bool {
        let is_covered = self.uploaded_state.is_some_and(|uploaded| {
            uploaded.store == ctx.resources.view.store
                && uploaded.origin.index >= target.index
                && uploaded.end >= target.end
        });
        // A partition that never had a message is restored from the metadata alone.
        is_covered || target.end == Offset(0)
    }

    fn backup_progress(
        &self,
        target: BackupTarget,
        log: &PartitionLog,
        ctx: &Context<'_>,
    ) -> BackupProgress {
        let status = self.status(log);
        let is_complete = self.is_backed_up(target, ctx);
        let problem = match ctx.resources.options.archive {
            None => Some(NO_STORE.to_owned()),
            Some(_) if is_complete => status.problem,
            // Survivors of local compaction are uploaded by the operation that verifies (rule K6).
            Some(_) if log.replica.state.survivors.has_blocks() => status.problem,
            Some(_) => self.others.problem.clone(),
        };
        let messages = status.held.messages;
        let bytes = status.held.bytes;
        BackupProgress { target, is_complete, messages, bytes, problem }
    }
}

impl PartitionLog {
    /// The offset below which all retained messages are in segments.
    pub(super) fn archived_end(&self) -> Offset {
        self.replica.state.archive.end().max(self.replica.state.start)
    }
}
