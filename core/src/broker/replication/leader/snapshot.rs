//! Sends snapshots to followers that need entries the leader has removed, or whose disk is too full
//! to store the control record that would free space.

use std::time::Duration;

use super::Leader;
use crate::broker::replication::message::ReplicaMessage;
use crate::broker::replication::progress::{Progress, ProgressStage};
use crate::broker::replication::snapshot::{BASE_SNAPSHOT_BYTES_MAX, SnapshotSender};
use crate::broker::replication::{Action, ReplicationContext};
use crate::ids::{Boot, DiskId, EntryIndex};
use crate::level::SETTINGS_LEVEL;
use crate::marks::rare_branch;
use crate::zoo::is_planted;

/// Time without progress after which a follower with a full disk counts as stuck.
const STUCK_AFTER: Duration = Duration::from_secs(10);

impl Leader {
    /// Handles a follower's acknowledgement of snapshot chunks.
    pub(in super::super) fn on_install_response(
        &mut self,
        (from, boot): (DiskId, Boot),
        (round, have): (u64, u64),
        ctx: &mut ReplicationContext<'_>,
    ) {
        let now = ctx.now;
        let Some(progress) = self.responder(from, boot, round, now) else { return };
        if progress.snapshot.as_mut().is_some_and(|sender| sender.on_ack(have, now)) {
            progress.on_chunk_acked(now);
            self.send_due(ctx);
        }
    }

    /// Handles a follower whose backfill needs entries that the leader has removed. The follower
    /// gets a newer snapshot only after leaving the ISR, because it may hold the only copy of an
    /// entry.
    pub(in super::super) fn on_backfill_removed(
        &mut self,
        to: DiskId,
        ctx: &mut ReplicationContext<'_>,
    ) {
        if let Some(progress) = self.followers.get_mut(&to) {
            progress.is_outdated = true;
        }
        self.poll(ctx);
    }

    /// Whether the state began as the checkpoint of a backup, so that an empty follower cannot
    /// derive it from the log (rule BK8).
    pub(super) fn has_state_from_backup(&self, ctx: &ReplicationContext<'_>) -> bool {
        let origin = ctx.view.partitions.get(&self.id).and_then(|partition| partition.origin);
        // A leader that has applied nothing has only its log to offer.
        origin.is_some_and(|origin| origin.is_in_backup())
            && ctx.replica.commit() > EntryIndex(0)
            && !is_planted("restored-log-replayed")
    }

    /// Schedules a new snapshot for followers outside the ISR that need one.
    pub(super) fn schedule_snapshots(&mut self, ctx: &mut ReplicationContext<'_>) {
        let needs = |(disk, one): &(&DiskId, &Progress)| {
            (one.is_outdated || Self::is_stuck_on_full_disk(**disk, one, ctx))
                && !self.relies_on(**disk)
        };
        let followers = self.all_progress().filter(needs);
        let followers: Vec<DiskId> = followers.map(|(disk, _)| *disk).collect();
        followers.into_iter().for_each(|disk| self.replace_follower_log(disk, ctx));
    }

    /// Schedules a snapshot for a follower that may hold retained entries. The snapshot erases
    /// them, so it waits until this log is verified, and repaired if necessary (rule P8b).
    pub(super) fn replace_follower_log(&mut self, of: DiskId, ctx: &mut ReplicationContext<'_>) {
        let progress = self.followers.get_mut(&of).expect("known follower");
        progress.reset(ProgressStage::NeedsSnapshot, ctx.now);
        let holes = &mut ctx.replica.holes;
        if progress.verification <= holes.verified && !is_planted("erased-before-verified") {
            progress.verification = holes.request_verification();
        }
    }

    /// Whether a follower is stuck because its disk is too full to store the control record that
    /// would free space. A snapshot helps if the leader has deleted entries since the follower's
    /// last one.
    fn is_stuck_on_full_disk(
        disk: DiskId,
        progress: &Progress,
        ctx: &ReplicationContext<'_>,
    ) -> bool {
        let has_removable_entries =
            progress.snapshot_start < ctx.replica.deleted_below && !progress.is_oldest_first;
        let is_behind = match progress.stage {
            ProgressStage::Streaming => progress.durable < ctx.replica.last(),
            // A former leader cannot even store the new epoch.
            ProgressStage::Reconciling => true,
            ProgressStage::NeedsSnapshot | ProgressStage::Installing | ProgressStage::Diverged => {
                false
            }
        };
        progress.is_up
            && has_removable_entries
            && is_behind
            && ctx.now.since(progress.progressed_at) >= STUCK_AFTER
            && ctx.view.is_full(disk)
    }

    /// Starts sending a snapshot to a follower, if a transfer slot is free.
    pub(super) fn start_snapshot(&mut self, to: DiskId, ctx: &mut ReplicationContext<'_>) {
        let now = ctx.now;
        let progress = self.followers.get_mut(&to).expect("known follower");
        if progress.verification > ctx.replica.holes.verified {
            return progress.wait_for_slot(now);
        }
        let Some(slot) = ctx.images.acquire_send() else { return progress.wait_for_slot(now) };
        let snapshot = ctx.replica.snapshot();
        if snapshot.bytes.len() > BASE_SNAPSHOT_BYTES_MAX && ctx.view.level < SETTINGS_LEVEL {
            // Too large for older nodes: send the whole log instead, if it is still there.
            let stage = if progress.is_oldest_first {
                ProgressStage::Diverged
            } else {
                ProgressStage::Reconciling
            };
            progress.is_oldest_first = true;
            return progress.enter(stage, now);
        }
        rare_branch("snapshot-started", Some(self.id));
        progress.start_snapshot(SnapshotSender::begin(snapshot, slot, now), now);
        self.send_chunk(to, ctx);
    }

    /// Sends the next snapshot chunk, or abandons a stalled transfer.
    pub(super) fn send_chunk(&mut self, to: DiskId, ctx: &mut ReplicationContext<'_>) {
        let progress = self.followers.get_mut(&to).expect("known follower");
        let Some(sender) = progress.snapshot.as_ref().filter(|one| !one.is_stalled(ctx.now)) else {
            // Free the transfer slot for other followers.
            progress.reconcile(ctx.now);
            return progress.schedule_retry(ctx.now);
        };
        let snapshot = sender.meta();
        let (at, piece) = sender.next_chunk();
        progress.schedule_retry(ctx.now);
        let message = ReplicaMessage::Install {
            epoch: self.epoch,
            round: progress.ensure_round(&mut self.rounds),
            image: snapshot,
            at,
            piece,
        };
        ctx.duties.push(Action::Send { partition: self.id, to, message });
    }
}
