//! GoodputReturns: after healing, concurrent publishes through one node are served in parallel, not
//! sequentially.

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_core::cluster::metadata::Partition;
use sprawl_core::ids::TopicName;
use sprawl_io::handle::NodeHandle;

use super::{CONVERGE_LIMIT, converges, running_nodes};
use crate::worlds::cluster::machine::{Machine, ip};
use crate::worlds::cluster::messaging::MessageHistory;
use crate::worlds::cluster::world::World;

/// Number of nodes to publish through.
const ENTRY_NODES: usize = 3;
/// Number of sequential publishes that measure the latency of one message.
const SEQUENTIAL: u32 = 4;
/// Number of concurrent publishes.
const CONCURRENT: u32 = 16;
/// Limit on the total duration of the concurrent publishes, as a multiple of one publish's latency.
/// Serving them sequentially would take twice this limit.
const SLOWDOWN_MAX: u32 = CONCURRENT / 2;
/// The same limit if small limits make the publishes take turns, and some are refused and retried.
const CAPPED_SLOWDOWN_MAX: u32 = CONCURRENT * 4;
/// Maximum number of measurement attempts, because a leadership move or a new replica may disturb
/// one.
const ATTEMPTS: u32 = 3;
const RETRY_BACKOFF: Duration = Duration::from_millis(5);
/// The client identity (`Source`) of this check's publishes.
const CLIENT: u64 = 43_000;
/// Duration of the link cut before the measurement, which happens in one of every few seeds.
const CUT_DURATION: Duration = Duration::from_secs(7);
const CUT_EVERY_SEEDS: u64 = 4;

/// Compares sequential with concurrent publishes from some nodes to every other node that leads a
/// partition. In some seeds the first node was just cut off from one of those leaders.
pub(super) async fn publish_concurrently(world: &mut World) {
    let is_capped = world.plan.limits.caps_concurrency();
    let slowdown_max = if is_capped { CAPPED_SLOWDOWN_MAX } else { SLOWDOWN_MAX };
    let first = world.plan.seed as usize;
    if world.plan.seed.is_multiple_of(CUT_EVERY_SEEDS) {
        cut_link_to_leader(world, first).await;
    }
    let all = running_nodes(world);
    for at in 0..ENTRY_NODES.min(all.len()) {
        let (entry, node) = &all[(first + at) % all.len()];
        let view = node.view();
        let mut measured = BTreeSet::new();
        for partition in view.partitions.values() {
            let leader = partition.led_by().filter(|disk| *disk != node.identity().disk);
            let is_writable = is_workload_partition(partition) && !partition.frozen;
            let Some(leader) = leader else { continue };
            if !is_writable || !measured.insert(leader) {
                continue;
            }
            let mut worst = None;
            for look in 0..ATTEMPTS {
                let name = format!("goodput-{at}-{leader}-{look}");
                let version = node.view().version;
                let was_relayed = !node.broken_links().is_empty();
                worst =
                    too_slow(&world.messages, entry, &name, &partition.topic, slowdown_max).await;
                let is_disturbed = was_relayed || world.observer.newest_view().version != version;
                if worst.is_none() || !is_disturbed {
                    break;
                }
            }
            if let Some((one, many, taken)) = worst {
                let detail = format!(
                    "one publish to '{}' through machine {} takes {one:?}, but {CONCURRENT} \
                     concurrent ones took {many:?} and {taken} were acknowledged",
                    partition.topic, entry.number
                );
                world.findings.violated("GoodputReturns", detail);
            }
        }
    }
}

/// Cuts the link between a node and a partition leader for long enough that forwarded publishes
/// fail repeatedly.
async fn cut_link_to_leader(world: &mut World, first: usize) {
    let mut all = running_nodes(world);
    let Some(entry) = first.checked_rem(all.len()).map(|at| all.remove(at).0) else { return };
    let view = world.observer.newest_view();
    let led_by = |node: &NodeHandle| {
        let disk = node.identity().disk;
        let mut led = view.partitions.values().filter(|one| one.led_by() == Some(disk));
        led.find(|one| is_workload_partition(one) && !one.frozen).map(|one| one.topic.clone())
    };
    // Cutting a link to the metadata leader would get the other node marked down.
    all.retain(|(_, node)| !node.group().is_leader_ready);
    let other = all.into_iter().find_map(|(other, node)| Some((other, led_by(&node)?)));
    let Some((leader, topic)) = other else { return };
    let one = ip(entry.number);
    let other = ip(leader.number);
    let links = [(one, other), (other, one)];
    links.iter().for_each(|&(from, to)| world.net.cut(from, to));
    for number in 0..CONCURRENT {
        let messages = world.messages.clone();
        let entry = entry.clone();
        let id = format!("parted-{number}");
        tokio::spawn(publish(messages, entry, id, topic.clone(), Duration::ZERO));
    }
    world.run_until(world.began.elapsed() + CUT_DURATION).await;
    links.iter().for_each(|&(from, to)| world.net.set(from, to, |knobs| knobs.cut = false));
    converges::within(world, CONVERGE_LIMIT, "a link's return").await;
}

/// Whether the workload publishes to the partition.
pub(super) fn is_workload_partition(partition: &Partition) -> bool {
    partition.topic.as_str().starts_with("mail.")
}

/// Measures sequential and concurrent publishes. If the concurrent ones were too slow or some
/// failed, returns the latency of one publish, their total duration and the number acknowledged.
/// Otherwise returns `None`, as it does if a sequential publish fails, which other checks report.
async fn too_slow(
    messages: &MessageHistory,
    entry: &Machine,
    name: &str,
    topic: &TopicName,
    slowdown_max: u32,
) -> Option<(Duration, Duration, u32)> {
    let began = tokio::time::Instant::now();
    for number in 0..SEQUENTIAL {
        let id = format!("{name}-a{number}");
        publish(messages.clone(), entry.clone(), id, topic.clone(), Duration::ZERO).await?;
    }
    let one = began.elapsed() / SEQUENTIAL;
    let began = tokio::time::Instant::now();
    let limit = one * slowdown_max;
    let send = |number| {
        let id = format!("{name}-t{number}");
        tokio::spawn(publish(messages.clone(), entry.clone(), id, topic.clone(), limit))
    };
    let sent: Vec<_> = (0..CONCURRENT).map(send).collect();
    let mut taken = 0;
    for publish in sent {
        taken += u32::from(publish.await.ok()?.is_some());
    }
    let many = began.elapsed();
    (taken < CONCURRENT || many > limit).then_some((one, many, taken))
}

/// Publishes a message through a node, retrying for the given duration. Returns `None` if it is not
/// acknowledged.
pub(super) async fn publish(
    messages: MessageHistory,
    entry: Machine,
    id: String,
    topic: TopicName,
    retry_for: Duration,
) -> Option<()> {
    let mut pending = vec![(id, topic)];
    let mut uncertain = BTreeSet::new();
    let began = tokio::time::Instant::now();
    messages.begin_publish(&pending);
    messages.attempt(&entry, CLIENT, &mut pending, &mut uncertain).await;
    while !pending.is_empty() && began.elapsed() < retry_for {
        tokio::time::sleep(RETRY_BACKOFF).await;
        messages.attempt(&entry, CLIENT, &mut pending, &mut uncertain).await;
    }
    let is_done = pending.is_empty();
    messages.end_publish(pending, &uncertain);
    is_done.then_some(())
}
