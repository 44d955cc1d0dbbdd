//! RoomReturns: a full disk whose data is archived frees space on its own, and every replica
//! becomes complete again.

use std::time::Duration;

use super::copies_are_made::{has_copies, lacks};
use super::{live, until};
use crate::worlds::cluster::world::World;

/// Shortest local retention for which the check runs. Longer than the check, so that nothing is
/// evicted by age.
const KEPT: Duration = Duration::from_secs(600);
/// Time limit for freeing space and completing all replicas. The entries needed to rebuild the
/// dedup window stay for two minutes.
const ROOM_LIMIT: Duration = Duration::from_secs(400);
/// Disk usage in percent: of a full disk that still takes a few entries, and of one that has
/// recovered.
const NEARLY_FULL: usize = 92;
const ROOMY: usize = 80;
/// Usage in percent at which a node considers its disk full. A disk that dropped below this before
/// the node measured it need not free any more.
const FULL: usize = 90;
/// Fewest stored bytes for which the check runs. A smaller disk could hold nothing at all.
const HELD_MIN: usize = 4_000;

/// Limits one disk to its current size, or slightly more. The other replicas must continue without
/// it, evict archived data, and bring it up to date.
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
        let detail = format!("not recovered after {ROOM_LIMIT:?}: bytes used {holds:?}, capacity {bound}, under-replicated: {lacks:?}");
        world.findings.violated("RoomReturns", detail);
    }
    disk.lock().bound = None;
}
