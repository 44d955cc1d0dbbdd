//! ReplicasHeal: if each entry is intact on some disk, all replicas become intact without help.
//!
//! LastCopyIsKept: no step of that deletes the last intact copy of a retained entry.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::ids::{EntryIndex, PartitionId};

use super::copies_are_made::{await_replica_counts, first_under_replicated};
use super::trouble::Trouble;
use super::{CONVERGE_LIMIT, converges, poll_until, running_nodes};
use crate::env::disk::Corruption;
use crate::invariants::wording;
use crate::plan::SimRng;
use crate::worlds::cluster::machine::Machine;
use crate::worlds::cluster::world::World;

const STREAM: u64 = 64_000;
const KINDS: [Corruption; 4] =
    [Corruption::Bit, Corruption::Sector, Corruption::Lost, Corruption::Misdirected];
/// The most entries that are damaged in one partition.
const DAMAGED_MAX: u64 = 6;
/// Time limit for all replicas to become intact after the last crash.
const HEAL_LIMIT: Duration = Duration::from_secs(90);
/// The interval at which idle scrubbers start another pass.
const SCRUB_INTERVAL: Duration = Duration::from_secs(2);

/// The original of each damaged entry.
type Originals = BTreeMap<(PartitionId, EntryIndex), Bytes>;

/// Damages all replicas of most partitions in different places, and crashes nodes during the
/// repair. Some seeds first lower a replication factor to 1, before anything has found the damage.
pub(super) async fn damage_all_replicas(world: &mut World) {
    if !world.plan.repair || running_nodes(world).len() < 3 || !await_replica_counts(world).await {
        return;
    }
    let mut rng = SimRng::new(world.plan.seed, STREAM);
    world.observer.count_marks(true);
    let originals = damage(world, &mut rng);
    world.observer.log_world(&format!("one intact copy is left of {:?}", originals.keys()));
    let trouble = world.plan.overlap.then(|| Trouble::start(world, "repair", &mut rng));
    if rng.percent(40) {
        drop_replicas(world, &originals).await;
        watch(world, &originals, Duration::from_secs(3)).await;
    }
    for _ in 0..rng.range(0, 4) {
        if rng.percent(70) {
            scrub(world);
        }
        watch(world, &originals, Duration::from_millis(rng.pick(&[0, 50, 200, 1_500]))).await;
        let percent = rng.pick(&[30, 100]);
        for (machine, _) in running_nodes(world) {
            if rng.percent(percent) {
                machine.restart(rng.percent(50), Duration::from_millis(rng.range(10, 2_000)));
            }
        }
        watch(world, &originals, Duration::from_millis(rng.range(0, 2_500))).await;
    }
    if let Some(trouble) = trouble {
        scrub(world);
        trouble.end(world).await;
    }
    world.observer.count_marks(false);
    let limit = world.began.elapsed() + HEAL_LIMIT;
    loop {
        scrub(world);
        watch(world, &originals, SCRUB_INTERVAL).await;
        match unhealed(world, &originals).await {
            None => break,
            Some(what) if world.began.elapsed() >= limit => {
                return world
                    .findings
                    .violated("ReplicasHeal", format!("after {HEAL_LIMIT:?}, {what}"));
            }
            Some(_) => {}
        }
    }
    converges::within(world, CONVERGE_LIMIT, "the repair").await;
}

/// The machines that have a replica of a partition.
fn holders(world: &World, partition: PartitionId) -> Vec<&Machine> {
    let view = world.observer.newest_view();
    let holds = |machine: &&Machine| {
        let disk = world.observer.raft_id(machine.number).and_then(|id| view.nodes.disk_of(id));
        view.partitions
            .get(&partition)
            .zip(disk)
            .is_some_and(|(it, disk)| it.replicas.contains(&disk))
    };
    world.machines.iter().filter(holds).collect()
}

fn damage(world: &World, rng: &mut SimRng) -> Originals {
    let mut originals = Originals::new();
    let earlier = world.observer.corrupt_partitions();
    for &id in world.observer.newest_view().partitions.keys().filter(|id| !earlier.contains(id)) {
        let all = holders(world, id);
        let last = all.iter().map(|machine| machine.log_end(id)).min().flatten();
        let Some(last) = last else { continue };
        if all.len() < 2 {
            continue;
        }
        // A short span puts damage next to each other, into one batch, or above the checkpoint.
        let span = rng.pick(&[8, 40, last.0]).min(last.0);
        for turn in 0..rng.range(all.len() as u64, DAMAGED_MAX.max(all.len() as u64)) {
            let key = (id, EntryIndex(last.0 - rng.range(0, span - 1)));
            let copies: Vec<_> = all.iter().map(|it| it.disk().readable_entry(key)).collect();
            let Some(Some(original)) =
                copies.iter().all(|it| *it == copies[0]).then(|| copies[0].clone())
            else {
                continue;
            };
            originals.insert(key, original);
            let keeper = all[turn as usize % all.len()].number;
            for machine in all.iter().filter(|it| it.number != keeper) {
                if machine.disk().corrupt_at(key, rng.pick(&KINDS), rng.range(0, u64::MAX - 1)) {
                    world.observer.mark_corrupt(machine.number, id);
                }
            }
        }
    }
    originals
}

async fn drop_replicas(world: &World, originals: &Originals) {
    let view = world.observer.newest_view();
    let mut topics = originals.keys().filter_map(|(id, _)| Some(&view.partitions.get(id)?.topic));
    let name = topics.find(|name| name.as_str().starts_with("mail."));
    if let Some((name, (_, node))) = name.cloned().zip(running_nodes(world).pop()) {
        let patch =
            ConfigPatch { replication: Some(1), min_in_sync: Some(None), ..ConfigPatch::default() };
        node.control(ControlRequest::ConfigureTopic { name, patch, reset: false }).await;
    }
}

fn scrub(world: &World) {
    for (_, node) in running_nodes(world) {
        let status = node.scrubber().status();
        if status.completed == status.requested {
            node.scrubber().request_pass();
        }
    }
}

/// Lets time pass, and checks LastCopyIsKept.
async fn watch(world: &mut World, originals: &Originals, duration: Duration) {
    let gone = |world: &World| {
        originals.iter().find_map(|(&key, original)| {
            let has = |it: &Machine| it.disk().readable_entry(key).as_ref() == Some(original);
            let is_needed = || {
                let (partition, index) = key;
                let all = holders(world, partition);
                !all.is_empty() && all.iter().all(|it| it.disk().retains(partition, index))
            };
            (!world.machines.iter().any(has) && is_needed()).then_some(key)
        })
    };
    let limit = world.began.elapsed() + duration;
    if let Some((partition, index)) = poll_until(world, limit, gone).await {
        let detail = format!("no disk has entry {index} of partition {partition} any more");
        world.findings.violated("LastCopyIsKept", detail);
        world.run_until(limit).await;
    }
}

async fn unhealed(world: &World, originals: &Originals) -> Option<String> {
    for (&key, original) in originals {
        let (partition, index) = key;
        let lacks = |it: &&Machine| it.disk().readable_entry(key).as_ref() != Some(original);
        let needs = |it: &&Machine| it.disk().must_repair(partition, index);
        if let Some(machine) = holders(world, partition).into_iter().filter(lacks).find(needs) {
            return Some(format!(
                "machine {} lacks entry {index} of partition {partition}",
                machine.number
            ));
        }
    }
    if let Some(why) = converges::divergence(world) {
        return Some(why);
    }
    let mut unserved: BTreeSet<_> = originals.keys().map(|(partition, _)| *partition).collect();
    let view = world.observer.newest_view();
    unserved.extend(view.partitions.values().filter(|it| !view.is_lost(it)).map(|it| it.id));
    unserved.retain(|id| view.partitions.contains_key(id));
    for (machine, node) in running_nodes(world) {
        if machine.is_stopping() && !machine.is_decommissioning() {
            return Some(format!("machine {} is stopping", machine.number));
        }
        for shard in node.describe().await.unwrap_or_default() {
            for served in shard.partitions.iter().filter(|it| it.serving) {
                unserved.remove(&served.partition);
            }
        }
        let (damage, _) = node.damage().await.unwrap_or_default();
        if let Some(damage) = damage.iter().find(|it| it.is_offline) {
            return Some(format!(
                "machine {} still reports its replica of partition {} as offline: {}",
                machine.number, damage.partition, damage.reason
            ));
        }
    }
    if let Some(partition) = unserved.first() {
        return Some(format!("no node serves partition {partition}"));
    }
    first_under_replicated(world).map(|one| {
        format!("partition {} is under-replicated: it has {}", one.id, wording::replicas(&one))
    })
}
