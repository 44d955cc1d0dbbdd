//! Who is given the state in place of the log: whoever lacks what was removed here, and whoever has
//! no room for the entry by which it would remove that too.

use std::time::Duration;

use super::Leader;
use crate::broker::replication::message::ReplicaMessage;
use crate::broker::replication::progress::{Progress, Stage};
use crate::broker::replication::snapshot::{BASE_IMAGE_BYTES_MAX, Sending};
use crate::broker::replication::{Duty, Scene};
use crate::ids::{Boot, DiskId};
use crate::level::SETTINGS_LEVEL;

/// After what time without a step forward a follower with a full disk is taken to be stuck.
const STUCK_AFTER: Duration = Duration::from_secs(10);

impl Leader {
    /// So much of the state has arrived.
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

    /// What a follower lacks of what is older was removed here: it needs a newer state, and is
    /// given one when it does not count; before, what it has may be all that there is.
    pub(in super::super) fn older_gone(&mut self, to: DiskId, scene: &mut Scene<'_>) {
        if let Some(progress) = self.followers.get_mut(&to) {
            progress.is_outdated = true;
        }
        self.work(scene);
    }

    /// Gives a new state to those who need one and do not count, or not any more.
    pub(super) fn renew(&mut self, scene: &Scene<'_>) {
        let needs = |(disk, one): &(&DiskId, &Progress)| {
            (one.is_outdated || Self::finds_no_room(**disk, one, scene)) && !self.counts(**disk)
        };
        let those = self.followers.iter().filter(needs);
        let those: Vec<DiskId> = those.map(|(disk, _)| *disk).collect();
        for disk in those {
            let progress = self.followers.get_mut(&disk).expect("it needs one");
            progress.loses_all(Stage::Lacking, scene.now);
        }
    }

    /// Whether a follower's disk is full of what was removed here since it was given a state, if it
    /// ever was: the entry that says so finds no room there.
    fn finds_no_room(disk: DiskId, progress: &Progress, scene: &Scene<'_>) -> bool {
        let is_longer = progress.begins < scene.replica.cut && !progress.is_oldest_first;
        let waits = match progress.stage {
            Stage::Streaming => progress.held < scene.replica.last(),
            // Who led before cannot even store that another one does.
            Stage::Matching => true,
            Stage::Lacking | Stage::Installing | Stage::Apart => false,
        };
        progress.is_up
            && is_longer
            && waits
            && scene.now.since(progress.moved) >= STUCK_AFTER
            && scene.view.is_full(disk)
    }

    /// Begins to give the state to a follower, if it is its turn.
    pub(super) fn begin_install(&mut self, to: DiskId, scene: &mut Scene<'_>) {
        let now = scene.now;
        let progress = self.followers.get_mut(&to).expect("it is due");
        let Some(place) = scene.images.to_send() else { return progress.waits(now) };
        let image = scene.replica.image();
        if image.bytes.len() > BASE_IMAGE_BYTES_MAX && scene.view.level < SETTINGS_LEVEL {
            // It may have all of the log, if all of it is there.
            let stage = if progress.is_oldest_first { Stage::Apart } else { Stage::Matching };
            progress.is_oldest_first = true;
            return progress.begin(stage, now);
        }
        progress.install(Sending::begin(image, place, now), now);
        self.send_piece(to, scene);
    }

    /// Sends a piece of the state, unless that has led to nothing for too long.
    pub(super) fn send_piece(&mut self, to: DiskId, scene: &mut Scene<'_>) {
        let progress = self.followers.get_mut(&to).expect("it is due");
        let Some(sending) = progress.sending.as_ref().filter(|one| !one.is_stuck(scene.now)) else {
            // Others may get theirs meanwhile.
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
