//! Probes: steady clients of each feature, which measure its outage and check its results.
//!
//! Each feature has one probe per coordinator partition, so that every run fails some coordinators
//! and spares others. The Kafka and MQTT probes are next to the connections of their protocols.

mod client;
mod consumers;
mod jobs;
mod track;

use std::time::Duration;

use madsim::runtime::{Handle, NodeHandle};
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::ids::TopicName;

pub(crate) use client::{Probe, name_for_coordinator, partition};
use track::Tracks;
pub(crate) use track::{Feature, Recovery};

use super::plan::MassFailurePlan;
use super::survivors::Damage;
use crate::worlds::cluster::world::World;
use crate::worlds::cluster::{kafka, mqtt};

/// The most probes per feature: the number of each coordinator's partitions that serve clients.
pub(super) const PROBES_MAX: u32 = 4;
/// Time from the end of the writes within which the clients of a lost coordinator have an error,
/// and the others have checked their results. A node retries the calls of an MQTT session for 30 s,
/// and the last one may take 10 s.
pub(super) const SETTLE_LIMIT: Duration = Duration::from_secs(45);
/// The address of the probes' machine.
const CLIENTS_IP: [u8; 4] = [10, 0, 1, 50];

/// The probes of a run.
pub(super) struct Probes {
    /// The machine on which the probes run.
    clients: NodeHandle,
    pub(super) tracks: Tracks,
}

impl Probes {
    pub(super) fn new() -> Self {
        let clients = Handle::current().create_node().name("probes").ip(CLIENTS_IP.into()).build();
        Self { clients, tracks: Tracks::default() }
    }

    /// Returns the topics that must exist before the probes start.
    pub(super) fn topics(plan: &MassFailurePlan) -> Vec<(TopicName, ConfigPatch)> {
        let of_probe =
            |number| [kafka::probes::topics(number), jobs::topics(number)].into_iter().flatten();
        let shared = (plan.probes > 0).then(|| (mqtt::probes::topic(), ConfigPatch::default()));
        (0..plan.probes).flat_map(of_probe).chain(shared).collect()
    }

    pub(super) fn start(&self, world: &World, plan: &MassFailurePlan) {
        // The probes start at consecutive machines.
        let mut entries = (0..world.machines.len()).cycle();
        let mut probe = || Probe::new(world, &self.tracks, entries.next().unwrap_or(0));
        for number in 0..plan.probes {
            self.clients.spawn(consumers::subscribe(probe(), number, plan.partitions));
            self.clients.spawn(consumers::join_group(probe(), number, plan.partitions));
            self.clients.spawn(kafka::probes::produce(probe(), number));
            self.clients.spawn(kafka::probes::consume(probe(), number));
            self.clients.spawn(kafka::probes::transact(probe(), number));
            self.clients.spawn(mqtt::probes::keep_session(probe(), number));
            self.clients.spawn(jobs::feed(probe(), number));
        }
    }

    /// Records the moment of the failure, and the requirement on each probe.
    pub(super) fn on_failure(&self, damage: &Damage) {
        self.tracks.on_failure(damage);
    }

    pub(super) fn kill(&self) {
        Handle::current().kill(self.clients.id());
    }
}
