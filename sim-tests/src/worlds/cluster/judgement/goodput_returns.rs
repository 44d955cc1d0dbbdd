//! GoodputReturns: after healing, concurrent publishes through one node are served in parallel, not
//! sequentially.

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_core::cluster::metadata::Partition;
use sprawl_core::ids::TopicName;
use sprawl_io::handle::NodeHandle;

use super::{SETTLE_LIMIT, converges, live};
use crate::worlds::cluster::machine::{Machine, ip};
use crate::worlds::cluster::mail::Mail;
use crate::worlds::cluster::world::World;

/// Number of nodes to publish through.
const DOORS: usize = 3;
/// Number of sequential publishes that measure the latency of one message.
const ALONE: u32 = 4;
/// Number of concurrent publishes.
const TOGETHER: u32 = 16;
/// Limit on the duration of the concurrent publishes, as a multiple of the latency of one. Serving
/// them sequentially takes twice as long.
const TIMES_MAX: u32 = TOGETHER / 2;
/// Number of measurements, because a leadership move or a new replica may disturb one.
const LOOKS: u32 = 3;
const AGAIN_AFTER: Duration = Duration::from_millis(5);
/// The publisher's `Source`.
const CLIENT: u64 = 43_000;
/// Duration of the link cut before the measurement, which happens in one of every few seeds.
const PARTED: Duration = Duration::from_secs(7);
const PARTED_EACH: u64 = 4;

/// Compares sequential with concurrent publishes from some nodes to every other node that leads a
/// partition. In some seeds the first node was just cut off from one of those leaders.
pub(super) async fn publish_together(world: &mut World) {
    let first = world.plan.seed as usize;
    if world.plan.seed.is_multiple_of(PARTED_EACH) {
        part(world, first).await;
    }
    let all = live(world);
    for at in 0..DOORS.min(all.len()) {
        let (door, node) = &all[(first + at) % all.len()];
        let (view, mut asked) = (node.view(), BTreeSet::new());
        for partition in view.partitions.values() {
            let leader = partition.led_by().filter(|disk| *disk != node.identity().disk);
            let may = is_mail(partition) && !partition.frozen;
            let Some(leader) = leader.filter(|_| may) else { continue };
            if !asked.insert(leader) {
                continue;
            }
            let mut worst = None;
            for look in 0..LOOKS {
                let name = format!("goodput-{at}-{leader}-{look}");
                worst = too_slow(&world.mail, door, (&name, &partition.topic)).await;
                if worst.is_none() {
                    break;
                }
            }
            if let Some((one, many, taken)) = worst {
                let detail = format!(
                    "one publish to '{}' through machine {} takes {one:?}, but {TOGETHER} concurrent ones took {many:?} and {taken} were acknowledged",
                    partition.topic, door.number
                );
                world.findings.violated("GoodputReturns", detail);
            }
        }
    }
}

/// Cuts the link between a node and a partition leader for long enough that forwarded publishes
/// fail repeatedly.
async fn part(world: &mut World, first: usize) {
    let mut all = live(world);
    let Some(door) = first.checked_rem(all.len()).map(|at| all.remove(at).0) else { return };
    let view = world.watch.newest();
    let led_by = |node: &NodeHandle| {
        let disk = node.identity().disk;
        let mut led = view.partitions.values().filter(|one| one.led_by() == Some(disk));
        led.find(|one| is_mail(one) && !one.frozen).map(|one| one.topic.clone())
    };
    // Cutting a link to the metadata leader would get the other node marked down.
    all.retain(|(_, node)| !node.group().is_leader_ready);
    let other = all.into_iter().find_map(|(other, node)| Some((other, led_by(&node)?)));
    let Some((leader, topic)) = other else { return };
    let (one, other) = (ip(door.number), ip(leader.number));
    let links = [(one, other), (other, one)];
    links.iter().for_each(|&(from, to)| world.net.cut(from, to));
    for number in 0..TOGETHER {
        let (mail, door, id) = (world.mail.clone(), door.clone(), format!("parted-{number}"));
        tokio::spawn(publish(mail, door, id, topic.clone(), Duration::ZERO));
    }
    world.pass_until(world.began.elapsed() + PARTED).await;
    links.iter().for_each(|&(from, to)| world.net.set(from, to, |knobs| knobs.cut = false));
    converges::within(world, SETTLE_LIMIT, "a link's return").await;
}

/// Whether the workload publishes to the partition.
pub(super) fn is_mail(partition: &Partition) -> bool {
    partition.topic.as_str().starts_with("mail.")
}

/// Returns the latency of one publish, the duration of the concurrent ones and the number
/// acknowledged, if they were too slow or some failed. Returns `None` if even a single publish
/// fails, which other checks report.
async fn too_slow(
    mail: &Mail,
    door: &Machine,
    (name, topic): (&str, &TopicName),
) -> Option<(Duration, Duration, u32)> {
    let began = tokio::time::Instant::now();
    for number in 0..ALONE {
        let id = format!("{name}-a{number}");
        publish(mail.clone(), door.clone(), id, topic.clone(), Duration::ZERO).await?;
    }
    let one = began.elapsed() / ALONE;
    let (began, limit) = (tokio::time::Instant::now(), one * TIMES_MAX);
    let send = |number| {
        let id = format!("{name}-t{number}");
        tokio::spawn(publish(mail.clone(), door.clone(), id, topic.clone(), limit))
    };
    let sent: Vec<_> = (0..TOGETHER).map(send).collect();
    let mut taken = 0;
    for publish in sent {
        taken += u32::from(publish.await.ok()?.is_some());
    }
    let many = began.elapsed();
    (taken < TOGETHER || is_too_long(one, many)).then_some((one, many, taken))
}

/// Whether the concurrent publishes took about as long as sequential ones would.
fn is_too_long(one: Duration, many: Duration) -> bool {
    many > one * TIMES_MAX
}

/// Publishes a message through a node, retrying for the given duration. Returns `None` if it is not
/// acknowledged.
pub(super) async fn publish(
    mail: Mail,
    door: Machine,
    id: String,
    topic: TopicName,
    lasts: Duration,
) -> Option<()> {
    let (mut open, mut doubtful) = (vec![(id, topic)], BTreeSet::new());
    let began = tokio::time::Instant::now();
    mail.begins(&open);
    mail.attempt(&door, CLIENT, &mut open, &mut doubtful).await;
    while !open.is_empty() && began.elapsed() < lasts {
        tokio::time::sleep(AGAIN_AFTER).await;
        mail.attempt(&door, CLIENT, &mut open, &mut doubtful).await;
    }
    let is_done = open.is_empty();
    mail.gives_up(open, &doubtful);
    is_done.then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_may_take_longer_than_one_and_not_as_long_as_one_after_the_other() {
        let one = Duration::from_millis(20);
        assert!(!is_too_long(one, one));
        assert!(!is_too_long(one, 3 * one));
        assert!(is_too_long(one, TOGETHER * one));
    }
}
