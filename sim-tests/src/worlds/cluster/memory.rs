//! `--memory`: puts nodes of a cluster under memory pressure, beside the plan's other faults.
//!
//! The ordinary clients call the nodes below the service layer, which refuses nothing for memory.
//! So they show that replication and the control plane go on. The clients of HTTP, Kafka and MQTT
//! meet the refusals, and [`MemoryClient`] checks them.

use std::time::Duration;

use madsim::runtime::{Handle, NodeHandle};
use sprawl_io::memory::Saving;

use super::endpoints::Endpoints;
use super::event::{Event, selector};
use super::machine::{MachineState, ip};
use super::plan::{ClusterFault, ClusterPlan};
use super::secure_process::HTTP_PORT;
use super::world::World;
use crate::client::{MemoryClient, PressedNode};
use crate::plan::{FaultKind, MemoryDraw, MemoryLevel};

/// The address of the client's machine.
const CLIENT_IP: [u8; 4] = [10, 0, 1, 77];
/// The share of the faults that strike every node.
const ALL_PERCENT: u64 = 40;
/// The memory limit up to which the clients of a run exceed the rate of reads under exhaustion.
const SLOW_READS_LIMIT: usize = 4 << 20;

/// The client of a `--memory` plan, and its machine.
pub(super) struct MemoryWorkload {
    client: MemoryClient,
    machine: NodeHandle,
}

impl ClusterPlan {
    /// Gives the nodes a memory limit, and puts them under pressure if the plan has other faults.
    pub(super) fn with_memory_pressure(mut self) -> Self {
        let MemoryDraw { limit, faults, mut rng } =
            MemoryDraw::of_seed(self.seed, self.chaos_ms, self.faults.is_empty());
        self.memory_limit = Some(limit);
        for fault in faults {
            let FaultKind::Memory { level, for_ms } = fault.what else { continue };
            let draw = if rng.percent(ALL_PERCENT) { u32::MAX.into() } else { selector(&mut rng) };
            let what = Event::Memory { draw, level, for_ms };
            self.faults.push(ClusterFault { at_ms: fault.at_ms, what });
        }
        self.faults.sort_by_key(|fault| fault.at_ms);
        self
    }
}

impl World {
    /// Presses the machines whose bit is set in `draw`, and at least one. They may be down.
    pub(super) fn press(&self, draw: u64, level: MemoryLevel, duration: Duration) -> Option<()> {
        let sure = (draw as usize).checked_rem(self.machines.len())?;
        let all = self.machines.iter();
        all.filter(|one| one.number == sure || draw >> (one.number % 32) & 1 == 1)
            .try_for_each(|machine| machine.memory.press(level, duration))
    }
}

impl MemoryWorkload {
    /// Starts the client, if the plan has a memory limit.
    pub(super) fn start(world: &World) -> Option<Self> {
        world.plan.memory_limit?;
        let machine = Handle::current().create_node().name("memory").ip(CLIENT_IP.into()).build();
        let client = MemoryClient::new(world.findings.clone(), false);
        let endpoints = world.endpoints.clone();
        machine.spawn(client.clone().run(world.plan.seed, move || running_nodes(&endpoints)));
        Some(Self { client, machine })
    }

    pub(super) fn stop(&self) {
        self.client.stop();
    }

    /// Runs the client's final check in the healed cluster.
    pub(super) async fn verify(world: &mut World) {
        let Some(Self { client, machine }) = &world.memory else { return };
        let check = machine.spawn(client.clone().verify(running_nodes(&world.endpoints)));
        while !check.is_finished() {
            world.run_until(world.began.elapsed() + Duration::from_millis(50)).await;
        }
    }

    /// Kills the client, and returns how often each event occurred.
    pub(super) fn finish(&self, world: &World) -> Vec<(&'static str, u64)> {
        Handle::current().kill(self.machine.id());
        let plan = &world.plan;
        if plan.faults.is_empty() {
            return Vec::new();
        }
        let has_slow_reads = plan.memory_limit.is_some_and(|limit| limit <= SLOW_READS_LIMIT);
        let expected = [
            (has_slow_reads, Saving::ReadRejected),
            (has_slow_reads, Saving::ResponseWithheld),
            (plan.mqtt.is_some(), Saving::MqttConnectionDelayed),
            (plan.mqtt.is_some(), Saving::MqttQueueShrunk),
            (plan.streams.is_some(), Saving::JobFetchDelayed),
            (plan.streams.is_some(), Saving::TableShrunk),
            (plan.connectors.is_some(), Saving::BatchShrunk),
            (plan.cache_bytes == 1, Saving::DiskReadPaced),
        ];
        let expected: Vec<_> = expected.iter().filter(|one| one.0).map(|one| one.1).collect();
        let machines: Vec<_> = world.machines.iter().map(|one| one.memory.clone()).collect();
        self.client.counts(&machines, &expected)
    }
}

fn running_nodes(endpoints: &Endpoints) -> Vec<PressedNode> {
    let all = endpoints.all().into_iter();
    let running = all.filter(|one| one.state() == MachineState::Up && one.handle().is_some());
    let nodes = running.map(|machine| PressedNode {
        address: format!("{}:{HTTP_PORT}", ip(machine.number)),
        token: endpoints.admin_token(),
        memory: machine.memory,
    });
    nodes.collect()
}
