//! Loads a partition from a backup. Its designated leader installs the checkpoint as a snapshot,
//! backfills the entries from the restore instead of a peer, and then leads (rule BK6).
//!
//! # BK6. A partition leads only once it is loaded
//!
//! The leader says what it needs next, so any node can resume the restore. A partly loaded replica
//! counts as empty in an election. The partitions of tasks are loaded last.
//!
//! *Without it:* an interrupted restore leaves partitions that are empty, or never available.
//!
//! # BK8. Every follower of a restored partition starts from a snapshot
//!
//! A restore changes the checkpoint without writing entries. No replica may therefore build its
//! state from the log alone, even if that is complete.
//!
//! *Without it:* the followers replay the log, and reach the state of the backup's source. After a
//! failover, an ended transaction is open again, and subscriptions lose their restored positions.

use bytes::Bytes;

use super::Partition;
use super::partition_log::PartitionLog;
use crate::broker::command::{CommandResponse, LoadProgress, LoadStep};
use crate::broker::context::Context;
use crate::broker::request::{ReplyTo, Response};
use crate::cluster::remote::Origin;
use crate::error::{ReadFailure, Refused};
use crate::ids::EntryIndex;
use crate::wire::STATE_BYTES_MAX;

impl Partition {
    pub(in crate::broker) fn on_load(
        &mut self,
        reply: ReplyTo,
        origin: Origin,
        step: LoadStep,
        ctx: &mut Context<'_>,
    ) {
        if self.log.view.origin != Some(origin)
            || self.log.view.led_by() != Some(self.log.replication.me().0)
        {
            return ctx.refuse(reply, Refused::NotReady);
        }
        match self.load(step, ctx) {
            Ok(()) => {
                let progress = CommandResponse::Load(self.load_progress());
                ctx.respond(reply, Response::Command(Box::new(progress)));
            }
            Err(refused) => ctx.refuse(reply, refused),
        }
    }

    fn load_progress(&self) -> LoadProgress {
        let next = self.log.replica.last_backfilled().map(EntryIndex::next);
        match self.log.replica.lacks() {
            _ if self.log.replica.serving() => LoadProgress::Done,
            _ if !self.log.is_loading() => LoadProgress::Writing,
            _ if self.log.replica.last() == EntryIndex(0) => {
                LoadProgress::NeedsState(self.loaded_state.len() as u64)
            }
            Some(first) if next == Some(first) => LoadProgress::NeedsEntries(first),
            Some(_) | None => LoadProgress::Writing,
        }
    }

    fn load(&mut self, step: LoadStep, ctx: &mut Context<'_>) -> Result<(), Refused> {
        if let Some(failure) = self.log.replica.damaged() {
            return Err(Refused::Damaged(failure.clone()));
        }
        if step != LoadStep::Status && !ctx.may_write() {
            return Err(Refused::DiskFull);
        }
        let mut result = Ok(());
        match (step, self.load_progress()) {
            (LoadStep::State { size, at, piece }, LoadProgress::NeedsState(have))
                if at == have && size <= STATE_BYTES_MAX as u64 =>
            {
                self.loaded_state.extend_from_slice(&piece);
                if self.loaded_state.len() as u64 >= size {
                    let bytes = Bytes::from(std::mem::take(&mut self.loaded_state));
                    self.replicate(ctx, |it, ctx| result = it.load_state(bytes, ctx));
                    self.on_metadata(self.log.view.clone(), self.log.replication.me(), ctx);
                }
            }
            (LoadStep::Entries(entries), LoadProgress::NeedsEntries(_)) => {
                self.replicate(ctx, |it, ctx| result = it.load_entries(entries, ctx));
            }
            (LoadStep::Status | LoadStep::State { .. } | LoadStep::Entries(_), _) => {}
        }
        let partition = self.log.view.id;
        let index = self.log.replica.lacks().unwrap_or_default();
        result.map_err(|error| {
            Refused::Damaged(ReadFailure { partition, index, reason: error.to_string() })
        })
    }
}

impl PartitionLog {
    /// The origin in the metadata that this replica was opened with.
    pub(in crate::broker) fn origin(&self) -> Option<Origin> {
        self.view.origin
    }

    /// Whether this is the leader of a partition that a restore has yet to fill.
    pub(super) fn is_loading(&self) -> bool {
        self.awaits_backup() && self.view.led_by() == Some(self.replication.me().0)
    }

    /// Whether a restore has begun to fill this replica. In an election it counts as empty, so that
    /// it leads again after a crash, and the restore goes on.
    pub(super) fn is_partly_loaded(&self) -> bool {
        self.awaits_backup() && self.replica.is_filling() && self.replica.damaged().is_none()
    }

    fn awaits_backup(&self) -> bool {
        let origin = self.view.origin.filter(Origin::is_in_backup);
        origin.is_some_and(|origin| self.replica.last_epoch() <= origin.epoch)
    }
}
