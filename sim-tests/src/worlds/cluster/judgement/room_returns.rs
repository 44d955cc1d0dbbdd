//! RoomReturns: a disk is full, and the object store has what it holds; it gets room by itself, and
//! every copy is whole again.

use std::time::Duration;

use super::copies_are_made::{has_copies, lacks};
use super::{live, until};
use crate::worlds::cluster::world::World;

/// From when on the disks keep what is archived for longer than all of this takes.
const KEPT: Duration = Duration::from_secs(600);
/// How long it may take until the disk has room, and all copies are whole: what the window of known
/// ids is read back from stays for two minutes.
const ROOM_LIMIT: Duration = Duration::from_secs(400);
/// Of a hundred bytes that a disk has room for as many are taken, where it is full and has room for
/// some entries more; and where it has room again.
const NEARLY_FULL: usize = 92;
const ROOMY: usize = 80;
/// From here on a disk is full for its node. One that gave something up before its node looked was
/// not, and may keep the rest.
const FULL: usize = 90;
/// A disk that holds fewer bytes than these has room for nothing at all.
const HELD_MIN: usize = 4_000;

/// One disk takes nothing more, or only a little, as long as it holds what it does. The others go
/// on without it, keep less, and give it what follows.
pub(super) async fn fill_a_disk(world: &mut World) {
    let keeps = world.plan.bucket.as_ref().map(|plan| Duration::from_millis(plan.keep_ms));
    let all = live(world);
    if keeps.is_none_or(|keeps| keeps < KEPT) || all.len() < 3 || !has_copies(world).await {
        return;
    }
    let fullest = all.iter().max_by_key(|(machine, _)| machine.disk().log_bytes());
    let Some((machine, node)) = fullest else { return };
    let (own, mut was_full) = (node.identity().disk, false);
    let (disk, has_some) = (machine.disk(), world.plan.seed.is_multiple_of(2));
    let held = disk.log_bytes();
    if held < HELD_MIN {
        return;
    }
    let bound = if has_some { held * 100 / NEARLY_FULL } else { held };
    disk.lock().bound = Some(bound);
    world.watch.world(&format!("the disk of machine {} is full", machine.number));
    let probe = world.mail.probe("disk-full", world.plan.seed);
    let limit = world.began.elapsed() + ROOM_LIMIT;
    let has_room = |world: &World| {
        was_full |= world.watch.newest().is_full(own);
        let is_whole = probe.took().is_some() && lacks(world).is_none();
        let below = if was_full { ROOMY } else { FULL };
        (is_whole && disk.log_bytes() * 100 < bound * below).then_some(())
    };
    if until(world, limit, has_room).await.is_none() {
        let (holds, lacks) = (disk.log_bytes_of_each(), lacks(world));
        let detail = format!("{ROOM_LIMIT:?}: {holds:?}, the bound is {bound}; {lacks:?}");
        world.findings.violated("RoomReturns", detail);
    }
    disk.lock().bound = None;
}
