//! The clients, administration and divergent logs that a repair or a restore meets in an
//! `--overlap` plan. The final read-back checks the messages and the changes.

use std::time::Duration;

use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::ids::TopicName;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::goodput_returns::publish;
use super::{CONVERGE_LIMIT, FAILOVER_LIMIT, converges, no_oscillation, running_nodes, wait_until};
use crate::plan::SimRng;
use crate::worlds::cluster::machine::{Machine, ip};
use crate::worlds::cluster::messaging::{TOPICS, topic};
use crate::worlds::cluster::world::World;

/// The time within which the requests begin.
const SPAN_MS: u64 = 4_000;
/// The number of messages that are published through each node.
const MESSAGES: u64 = 12;

/// The requests in progress.
pub(super) struct Trouble(Vec<JoinHandle<()>>);

impl Trouble {
    /// Publishes through every node while one is cut off, so that its logs diverge. `name` makes
    /// the ids unique.
    pub(super) fn start(world: &mut World, name: &str, rng: &mut SimRng) -> Self {
        let machines = rng.shuffled(running_nodes(world).into_iter().map(|(machine, _)| machine));
        let mut trouble = Self(Vec::new());
        for machine in &machines {
            for number in 0..MESSAGES {
                let id = format!("{name}-{}-{number}", machine.number);
                let messages = world.messages.clone();
                let to = topic(number % TOPICS);
                let request = publish(messages, machine.clone(), id, to, Duration::ZERO);
                trouble.schedule(request, rng);
            }
            trouble.administer(world, machine.clone(), name, rng);
        }
        if let Some(victim) = machines.first() {
            let duration = Duration::from_millis(rng.range(500, SPAN_MS));
            world.isolate(&[ip(victim.number)], duration, true, true);
        }
        trouble
    }

    /// Waits until no request can take effect any more.
    pub(super) async fn end(self, world: &mut World) {
        // Every request has a timeout.
        let have_ended = |_: &World| self.0.iter().all(JoinHandle::is_finished);
        wait_until(world, Duration::MAX, have_ended).await;
        no_oscillation::settle(world).await;
        converges::within(world, CONVERGE_LIMIT, "the return of an isolated node").await;
    }

    /// Creates a topic through a machine, and asks for a rebalance.
    fn administer(&mut self, world: &World, machine: Machine, name: &str, rng: &mut SimRng) {
        let metadata = world.metadata.clone();
        let created = format!("{name}-{}", machine.number);
        let created: TopicName = created.parse().expect("the topic name is valid");
        let requests = async move {
            metadata.request_change(&machine, &created, true).await;
            let node = machine.handle()?;
            timeout(FAILOVER_LIMIT, node.control(ControlRequest::Rebalance)).await.ok()
        };
        self.schedule(requests, rng);
    }

    fn schedule(&mut self, request: impl Future + Send + 'static, rng: &mut SimRng) {
        let delay = Duration::from_millis(rng.range(0, SPAN_MS));
        self.0.push(tokio::spawn(async move {
            sleep(delay).await;
            request.await;
        }));
    }
}
