//! Subscribing while the only replica of a partition is down.

use sprawl_core::cluster::event::{ControlInput, ControlRequest, ControlResponse, Report};
use sprawl_core::cluster::metadata::Change;
use sprawl_core::cluster::subscription::{DeliveryAsked, StartFrom};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::*;

use super::cluster::World;
use crate::world::topic;

/// Subscribes on process `at`, has every live leader commit the start offset, and returns the
/// response.
fn subscribe(world: &mut World, at: usize, name: &str, from: StartFrom) -> Option<ControlResponse> {
    let id: SubscriptionId = name.parse().expect("valid name");
    let (topics, delivery) = (vec![topic().into()], DeliveryAsked::default());
    world.ask(at, ControlRequest::Subscribe { id: id.clone(), topics, from, delivery });
    world.pass(100);
    let view = world.view();
    let created = view.subscriptions[&id].created;
    for held in view.partitions.values() {
        let leader = world.processes.iter().position(|one| one.said.disk == held.leader);
        let report = Report::CursorFixed { subscription: id.clone(), created, partition: held.id };
        world.feed(leader.expect("leader has a process"), ControlInput::Reported { from: ShardId(0), report });
    }
    world.pass(500);
    world.processes[at].replies.pop()
}

#[test]
fn only_a_new_subscription_from_latest_waits_for_a_partition_that_is_down() {
    let mut world = World::cluster(3, 4, 0);
    let config = TopicConfig { partitions: 6, replication: 1, ..TopicConfig::default() };
    world.append(Change::CreateTopic { name: topic(), config });
    world.pass(100);
    let subscribed = Some(ControlResponse::Subscribed { topics: vec![topic().into()] });
    assert_eq!(subscribe(&mut world, 0, "old", StartFrom::Latest), subscribed);
    world.kill(2);
    world.pass(3_000);
    assert_eq!(subscribe(&mut world, 1, "old", StartFrom::Latest), subscribed);
    assert_eq!(subscribe(&mut world, 1, "all", StartFrom::Earliest), subscribed);
    assert_eq!(subscribe(&mut world, 1, "new", StartFrom::Latest), None);
}
