//! RoomReturns: a full disk whose data is archived frees space on its own, and every replica
//! becomes complete again.

use std::time::Duration;

use super::copies_are_made::{await_full_replication, first_under_replicated};
use super::{running_nodes, wait_until};
use crate::invariants::wording;
use crate::worlds::cluster::world::World;

/// Shortest local retention for which the check runs. It outlasts the check, so that nothing is
/// evicted by age.
pub(crate) const LOCAL_RETENTION_MIN: Duration = Duration::from_secs(600);
/// Time limit for freeing space and completing all replicas. The entries needed to rebuild the
/// dedup window stay for two minutes.
const FREE_SPACE_LIMIT: Duration = Duration::from_secs(400);
/// Disk usage in percent: the starting level of a nearly full disk that still accepts a few
/// entries, and the level below which a disk has recovered.
const NEARLY_FULL: usize = 92;
const RECOVERED: usize = 80;
/// Usage in percent at which a node considers its disk full. If the node never reported the disk as
/// full, dropping below this level counts as recovery.
const FULL: usize = 90;
/// Minimum log size on a disk, in bytes, for the check to run. A disk capped at less might fit no
/// data at all.
const HELD_MIN: usize = 4_000;

/// Caps the fullest disk's capacity at its current usage, or slightly more, and checks recovery:
/// the other replicas must continue without it, archived data must be evicted, and its replicas
/// must catch up.
pub(super) async fn fill_a_disk(world: &mut World) {
    let keeps = world.plan.bucket.as_ref().map(|plan| Duration::from_millis(plan.keep_ms));
    let all = running_nodes(world);
    if keeps.is_none_or(|keeps| keeps < LOCAL_RETENTION_MIN)
        || all.len() < 3
        || !await_full_replication(world).await
    {
        return;
    }
    let fullest = all.iter().max_by_key(|(machine, _)| machine.disk().log_bytes());
    let Some((machine, node)) = fullest else { return };
    let own = node.identity().disk;
    let mut was_full = false;
    let disk = machine.disk();
    let has_some = world.plan.seed.is_multiple_of(2);
    let held = disk.log_bytes();
    if held < HELD_MIN {
        return;
    }
    let bound = if has_some { held * 100 / NEARLY_FULL } else { held };
    disk.lock().capacity = Some(bound);
    world.observer.log_world(&format!("the disk of machine {} is full", machine.number));
    let probe = world.messages.probe("disk-full", world.plan.seed);
    let limit = world.began.elapsed() + FREE_SPACE_LIMIT;
    let has_recovered = |world: &World| {
        was_full |= world.observer.newest_view().nodes.is_full(own);
        let is_replicated = probe.took().is_some() && first_under_replicated(world).is_none();
        let below = if was_full { RECOVERED } else { FULL };
        is_replicated && disk.log_bytes() * 100 < bound * below
    };
    if !wait_until(world, limit, has_recovered).await {
        let holds = disk.log_bytes_by_partition();
        let lacks = first_under_replicated(world);
        let used = holds.iter().map(|(id, bytes)| format!("{bytes} bytes of partition {id}"));
        let lacks = lacks.map(|one| {
            format!("partition {} is under-replicated: it has {}", one.id, wording::replicas(&one))
        });
        let detail = format!(
            "a disk of {bound} bytes has not recovered after {FREE_SPACE_LIMIT:?}; it holds {}; {}",
            wording::list(used),
            wording::optional(lacks, "no partition is under-replicated")
        );
        world.findings.violated("RoomReturns", detail);
    }
    disk.lock().capacity = None;
}
