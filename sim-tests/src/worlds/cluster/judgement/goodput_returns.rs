//! GoodputReturns: when all has healed and links are good, many who publish at one node are served
//! together, and not one after the other.

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_core::cluster::metadata::Partition;
use sprawl_core::ids::TopicName;
use sprawl_io::handle::NodeHandle;

use super::{SETTLE_LIMIT, converges, live};
use crate::worlds::cluster::machine::{Machine, ip};
use crate::worlds::cluster::mail::Mail;
use crate::worlds::cluster::world::World;

/// At how many nodes is published.
const DOORS: usize = 3;
/// How many messages one client sends one after the other, to find out how long one takes.
const ALONE: u32 = 4;
/// How many clients send one each at once.
const TOGETHER: u32 = 16;
/// How many times longer than one message those may take: one after the other they take more than
/// twice that.
const TIMES_MAX: u32 = TOGETHER / 2;
/// How often it is looked at: the lead may move, or a copy be made meanwhile.
const LOOKS: u32 = 3;
/// After what time a client that was refused tries again.
const AGAIN_AFTER: Duration = Duration::from_millis(5);
/// Who publishes.
const CLIENT: u64 = 43_000;
/// For how long one does not reach another before, with one of so many seeds.
const PARTED: Duration = Duration::from_secs(7);
const PARTED_EACH: u64 = 4;

/// Publishes at some nodes to every other one that leads a partition, and compares. One of these
/// the first could not reach a moment ago.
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
                    "one message to '{}' through machine {} takes {one:?}; of {TOGETHER} at once \
                     {taken} are taken, in {many:?}",
                    partition.topic, door.number
                );
                world.findings.violated("GoodputReturns", detail);
            }
        }
    }
}

/// Cuts the link between a node and one that leads until whoever publishes there has given up to
/// reach it again and again.
async fn part(world: &mut World, first: usize) {
    let mut all = live(world);
    let Some(door) = first.checked_rem(all.len()).map(|at| all.remove(at).0) else { return };
    let view = world.watch.newest();
    let led_by = |node: &NodeHandle| {
        let disk = node.identity().disk;
        let mut led = view.partitions.values().filter(|one| one.led_by() == Some(disk));
        led.find(|one| is_mail(one) && !one.frozen).map(|one| one.topic.clone())
    };
    // Without the metadata's leader one of the two would be taken for dead.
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

/// Whether clients publish to it.
pub(super) fn is_mail(partition: &Partition) -> bool {
    partition.topic.as_str().starts_with("mail.")
}

/// How long one takes, how long many do, and how many of them are taken, where that is too long or
/// are too few; nothing where not even one alone is taken, of which others judge.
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

/// Whether many took as long as if they had come one after the other.
fn is_too_long(one: Duration, many: Duration) -> bool {
    many > one * TIMES_MAX
}

/// Publishes a message through a node, and tries again for so long where that is refused; nothing
/// where it is not taken.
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
