//! UncleanElectionResumes: in a topic that allows it, a replica outside the ISR takes over when the
//! only member dies, and that member follows it once it is back.
//!
//! OffsetsNeverReused: no later message gets the offset of one that such an election has lost.

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::log::{Message, PublishOptions, PublishRequest};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{DeletionRule, Partition};
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::ids::{DiskId, Offset, Source, TopicName};

use super::{CONVERGE_LIMIT, converges, poll_until, running_nodes};
use crate::plan::SimRng;
use crate::worlds::cluster::machine::{Machine, MachineState};
use crate::worlds::cluster::world::World;

const STREAM: u64 = 66_000;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Time for which the client waits for one response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The publisher of the topic.
struct Publisher {
    topic: TopicName,
    sent: u64,
    last: Option<Offset>,
}

/// Lets the follower of a topic fall behind, and then kills the leader.
pub(super) async fn lose_the_isr(world: &mut World) {
    let is_wanted = world.plan.kafka.as_ref().is_some_and(|kafka| kafka.is_kafka_4);
    // The checkers of `--groups` hold every log to what it has committed.
    if !is_wanted || world.plan.groups.is_some() || running_nodes(world).len() < 3 {
        return;
    }
    let topic = "unclean".parse().expect("a valid name");
    if let Err(detail) = play(world, Publisher { topic, sent: 0, last: None }).await {
        world.findings.violated("UncleanElectionResumes", detail.to_owned());
    }
    converges::within(world, CONVERGE_LIMIT, "an unclean election").await;
}

async fn play(world: &mut World, mut publisher: Publisher) -> Result<(), &'static str> {
    let mut rng = SimRng::new(world.plan.seed, STREAM);
    let topic = publisher.topic.clone();
    create(world, &topic).await.ok_or("the topic was not created")?;
    publisher.publish(world, 3).await.ok_or("the topic accepts no message")?;
    let before = await_in_sync(world, &topic).await.ok_or("the topic has no full ISR")?;
    let other = before.members().find(|disk| *disk != before.leader);
    let follower = other.and_then(|disk| machine_of(world, disk));
    let Some((leader, follower)) = machine_of(world, before.leader).zip(follower) else {
        return Ok(());
    };
    kill(&follower);
    publisher.publish(world, rng.range(1, 30)).await.ok_or("the leader alone accepts nothing")?;
    kill(&leader);
    follower.start();
    publisher.publish(world, rng.range(1, 30)).await.ok_or("no replica takes over")?;
    leader.start();
    let after = await_in_sync(world, &topic).await.ok_or("the ISR stays incomplete")?;
    // The log of the first leader must now have every message that its successor has accepted.
    let Some(successor) = machine_of(world, after.leader) else { return Ok(()) };
    kill(&successor);
    publisher.publish(world, 1).await.ok_or("the other member does not take over")?;
    successor.start();
    Ok(())
}

async fn create(world: &mut World, topic: &TopicName) -> Option<()> {
    let limit = world.began.elapsed() + CONVERGE_LIMIT;
    while !world.observer.newest_view().allows_unclean_election(topic) {
        if world.began.elapsed() >= limit {
            return None;
        }
        let (_, node) = running_nodes(world).pop()?;
        let patch = ConfigPatch { replication: Some(2), ..ConfigPatch::default() };
        node.control(ControlRequest::ConfigureTopic { name: topic.clone(), patch, reset: false })
            .await;
        node.control(ControlRequest::Set(vec![DeletionRule::UncleanElection.turn_on(topic)])).await;
        world.run_until(world.began.elapsed() + RETRY_INTERVAL).await;
    }
    Some(())
}

/// Waits until the partition has exactly two replicas, both complete and live.
async fn await_in_sync(world: &mut World, topic: &TopicName) -> Option<Arc<Partition>> {
    let limit = world.began.elapsed() + 2 * CONVERGE_LIMIT;
    let in_sync = |world: &World| {
        let view = world.observer.newest_view();
        let found = view.partition_number(topic, 0).filter(|it| it.replicas.len() == 2);
        found.filter(|it| !view.is_under_replicated(it)).cloned()
    };
    poll_until(world, limit, in_sync).await
}

fn machine_of(world: &World, disk: DiskId) -> Option<Machine> {
    let found = running_nodes(world).into_iter().find(|(_, node)| node.identity().disk == disk);
    found.map(|(machine, _)| machine)
}

fn kill(machine: &Machine) {
    machine.set_state(MachineState::Faulted);
    machine.kill(false);
}

impl Publisher {
    /// Publishes messages one after another, and checks that their offsets ascend.
    async fn publish(&mut self, world: &mut World, count: u64) -> Option<()> {
        let limit = world.began.elapsed() + CONVERGE_LIMIT;
        let end = self.sent + count;
        while self.sent < end {
            if world.began.elapsed() >= limit {
                return None;
            }
            let (_, node) = running_nodes(world).pop()?;
            let response = tokio::time::timeout(RESPONSE_TIMEOUT, node.request(self.next())).await;
            let Ok(Response::Published { offset, .. }) = response else {
                world.run_until(world.began.elapsed() + RETRY_INTERVAL).await;
                continue;
            };
            if let Some(last) = self.last.replace(offset).filter(|last| *last >= offset) {
                let detail = format!("a message got offset {offset} after one had got {last}");
                world.findings.violated("OffsetsNeverReused", detail);
            }
            self.sent += 1;
        }
        Some(())
    }

    fn next(&self) -> Request {
        let id = format!("unclean-{}", self.sent).parse().expect("a valid id");
        Request::Publish(PublishRequest {
            source: Source(STREAM),
            topic: self.topic.clone(),
            message: Message::published(id, ""),
            options: PublishOptions::default(),
        })
    }
}
