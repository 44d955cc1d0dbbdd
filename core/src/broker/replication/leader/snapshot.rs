//! Sends snapshots to followers that need entries the leader has removed, or whose disk is too full
//! to store the control record that would free space.

use std::time::Duration;

use super::Leader;
use crate::broker::replication::message::ReplicaMessage;
use crate::broker::replication::progress::{Progress, Stage};
use crate::broker::replication::snapshot::{BASE_IMAGE_BYTES_MAX, Sending};
use crate::broker::replication::{Duty, Scene};
use crate::ids::{Boot, DiskId};
use crate::level::SETTINGS_LEVEL;

/// Time without progress after which a follower with a full disk counts as stuck.
const STUCK_AFTER: Duration = Duration::from_secs(10);

impl Leader {
    /// Handles a follower's acknowledgement of snapshot chunks.
    pub(in super::super) fn install_answered(
        &mut self,
        (from, boot): (DiskId, Boot),
        (round, have): (u64, u64),
        scene: &mut Scene<'_>,
    ) {
        let now = scene.now;
        let Some(progress) = self.heard(from, boot, round, now) else { return };
        if progress.sending.as_mut().is_some_and(|sending| sending.has(have, now)) {
            progress.comes_on(now);
            self.repeat(scene);
        }
    }

    /// Handles a follower whose backfill needs entries that were removed here. It gets a newer
    /// snapshot only after leaving the ISR, because it may hold the only copy of an entry.
    pub(in super::super) fn older_gone(&mut self, to: DiskId, scene: &mut Scene<'_>) {
        if let Some(progress) = self.followers.get_mut(&to) {
            progress.is_outdated = true;
        }
        self.work(scene);
    }

    /// Schedules a new snapshot for followers outside the ISR that need one.
    pub(super) fn renew(&mut self, scene: &Scene<'_>) {
        let needs = |(disk, one): &(&DiskId, &Progress)| {
            (one.is_outdated || Self::finds_no_room(**disk, one, scene)) && !self.counts(**disk)
        };
        let those = self.followers.iter().filter(needs);
        let those: Vec<DiskId> = those.map(|(disk, _)| *disk).collect();
        for disk in those {
            let progress = self.followers.get_mut(&disk).expect("known follower");
            progress.loses_all(Stage::Lacking, scene.now);
        }
    }

    /// Whether a follower's disk is full of entries that the leader has deleted since the
    /// follower's last snapshot, so that it cannot store the control record that removes them.
    fn finds_no_room(disk: DiskId, progress: &Progress, scene: &Scene<'_>) -> bool {
        let is_longer = progress.begins < scene.replica.cut && !progress.is_oldest_first;
        let waits = match progress.stage {
            Stage::Streaming => progress.held < scene.replica.last(),
            // A former leader cannot even store the new epoch.
            Stage::Matching => true,
            Stage::Lacking | Stage::Installing | Stage::Apart => false,
        };
        progress.is_up
            && is_longer
            && waits
            && scene.now.since(progress.moved) >= STUCK_AFTER
            && scene.view.is_full(disk)
    }

    /// Starts sending a snapshot to a follower, if a transfer slot is free.
    pub(super) fn begin_install(&mut self, to: DiskId, scene: &mut Scene<'_>) {
        let now = scene.now;
        let progress = self.followers.get_mut(&to).expect("known follower");
        let Some(place) = scene.images.to_send() else { return progress.waits(now) };
        let image = scene.replica.image();
        if image.bytes.len() > BASE_IMAGE_BYTES_MAX && scene.view.level < SETTINGS_LEVEL {
            // Too large for older nodes: send the whole log instead, if it is still there.
            let stage = if progress.is_oldest_first { Stage::Apart } else { Stage::Matching };
            progress.is_oldest_first = true;
            return progress.begin(stage, now);
        }
        progress.install(Sending::begin(image, place, now), now);
        self.send_piece(to, scene);
    }

    /// Sends the next snapshot chunk, or abandons a stalled transfer.
    pub(super) fn send_piece(&mut self, to: DiskId, scene: &mut Scene<'_>) {
        let progress = self.followers.get_mut(&to).expect("known follower");
        let Some(sending) = progress.sending.as_ref().filter(|one| !one.is_stuck(scene.now)) else {
            // Free the transfer slot for other followers.
            progress.rematch(scene.now);
            return progress.sent(scene.now);
        };
        let (image, (at, piece)) = (sending.image(), sending.piece());
        progress.sent(scene.now);
        let (epoch, round) = (self.epoch, progress.number(&mut self.rounds));
        let message = ReplicaMessage::Install { epoch, round, image, at, piece };
        scene.duties.push(Duty::Send { partition: self.id, to, message });
    }
}
