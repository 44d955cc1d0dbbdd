//! TransactionIsAtomic after a restore from the archive. A new cluster restores the object store as
//! it was while the Kafka workload ran, when each partition had archived up to another point.

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_core::broker::request::Response;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{ClusterId, Offset, TopicName};
use sprawl_core::time::WallTime;
use sprawl_io::archive::{ArchiveClient, ArchiveReadError, ArchivedTopic};

use super::cluster::{Cluster, Counts, PAGE, retry};
use super::first_machine;
use crate::invariants::kafka::{OUTPUTS, TopicPartition};
use crate::plan::SimRng;
use crate::worlds::cluster::ending::Ending;
use crate::worlds::cluster::machine::MachineState;
use crate::worlds::cluster::messaging::fetch;
use crate::worlds::cluster::world::World;

/// RNG stream of the time to restore to.
const TIME_STREAM: u64 = 78_504;
/// Percentage of restores to a point in time, and its greatest distance from the archive's end.
const EARLIER_PERCENT: u64 = 30;
const EARLIER_MS_MAX: u64 = 10_000;
/// The partitions that transactions write to, and from which nothing removes records.
const PARTITIONS: [TopicPartition; 2] = [(OUTPUTS, 0), (OUTPUTS, 1)];

/// Remembers the object store for [`check`].
pub(in crate::worlds::cluster) fn take_snapshot(world: &World) {
    // Before the upgrade, a commit does not name its other partitions.
    if let Some(store) = &world.object_store
        && world.plan.ends_with(Ending::Restore)
        && world.plan.upgrades_ms.is_empty()
    {
        store.take_snapshot();
    }
}

/// Ends the world's own cluster, restores the snapshot, and checks that each transaction is visible
/// with all of its records or with none.
pub(in crate::worlds::cluster) async fn check(world: &World) {
    let Some((kafka, store)) = world.kafka.as_ref().zip(world.object_store.as_ref()) else {
        return;
    };
    let (observer, findings) = world.observer.for_second_cluster("a restored archive");
    let Some(store) = store.with_snapshot(findings) else { return };
    let Some(source) = world.observer.newest_view().cluster else { return };
    for machine in world.machines.iter().filter(|machine| machine.state() != MachineState::Gone) {
        machine.set_state(MachineState::Gone);
        machine.kill(true);
    }
    let machine = world.new_machine(first_machine(world), &observer);
    let machine = machine.bootstrapping().with_object_store(store.clone());
    machine.start();
    let cluster = Cluster::new(vec![machine], observer, store, Counts::default());
    let rng = SimRng::new(world.plan.seed, TIME_STREAM);
    let visible = restore_and_read(&cluster, source, rng).await;
    cluster.machines[0].set_state(MachineState::Gone);
    cluster.kill();
    match visible {
        Ok(visible) => kafka.check_restored_archive(&PARTITIONS, &visible),
        Err(problem) => world.findings.violated("RestoreIsAPrefix", problem),
    }
}

/// Returns the offsets that a committed reader gets from the restored partitions.
async fn restore_and_read(
    cluster: &Cluster,
    source: ClusterId,
    mut rng: SimRng,
) -> Result<BTreeSet<(TopicPartition, i64)>, String> {
    cluster.await_ready().await?;
    let node = cluster.node()?;
    let archive = node.archive().ok_or("the node has no object store")?;
    let name: TopicName = OUTPUTS.parse().expect("the topic name is valid");
    let earlier_ms = rng.percent(EARLIER_PERCENT).then(|| rng.log_range(1, EARLIER_MS_MAX));
    let mut visible = BTreeSet::new();
    let Some(view) = archive.metadata(source).await? else { return Ok(visible) };
    let topic = match plan_restore(archive, &view, &name, earlier_ms).await {
        Ok(Some(topic)) => topic,
        // The store has lost a segment that the cluster had yet to upload again.
        Ok(None) | Err(ArchiveReadError::Damaged(_)) => return Ok(visible),
        Err(error @ (ArchiveReadError::Away(_) | ArchiveReadError::MissingKey(_))) => {
            return Err(error.into());
        }
    };
    cluster.control(topic.request()).await?;
    for partition in PARTITIONS {
        let mut from = Offset(0);
        loop {
            let request = &fetch(&name, partition.1 as u32, from, PAGE, Duration::ZERO);
            let (records, next, end) = retry("read the restored transactions", || async move {
                let response = cluster.node()?.request(request.clone()).await;
                if let Response::Fetched { records, next, end, .. } = response
                    && (next > from || next >= end)
                {
                    return Ok((records, next, end));
                }
                Err(format!("a committed reader stays at offset {from}"))
            })
            .await?;
            let offsets = records.iter().flat_map(|one| one.header().offset.0..one.end().0);
            visible.extend(offsets.map(|offset| (partition, offset as i64)));
            if next >= end {
                break;
            }
            from = next;
        }
    }
    Ok(visible)
}

/// Prepares the restore of a topic to its archive's end, or to `earlier_ms` before that. Returns
/// `None` if the archive lacks the topic, or if rule O15 does not cover it.
async fn plan_restore(
    archive: &ArchiveClient,
    view: &View,
    name: &TopicName,
    earlier_ms: Option<u64>,
) -> Result<Option<ArchivedTopic>, ArchiveReadError> {
    let Some(topic) = view.topics.get(name) else { return Ok(None) };
    let mut topic = archive.archived_topic(view, topic).await?;
    let segments: Vec<_> = topic.left.iter().flatten().flat_map(|it| it.segments.clone()).collect();
    for (home, segment) in segments {
        // A scan ends with the first merged segment. Those of a run cover seconds, not hours.
        if segment.is_compacted() {
            return Ok(None);
        }
        archive.find(home, segment).await?;
    }
    let newest = topic.left.iter().flatten().filter_map(|point| point.newest).max();
    let until = newest.zip(earlier_ms).map(|(newest, ms)| WallTime(newest.0.saturating_sub(ms)));
    if let Some(until) = until {
        let cut = archive.find_cut(&topic, until).await?;
        topic.cut(&cut);
    }
    archive.abort_partial_transactions(view, &mut topic, until).await?;
    Ok(Some(topic))
}
