//! ProposalsAgreed: a metadata change commits through every node, and reaches all nodes.

use std::time::Duration;

use sprawl_core::ids::TopicName;

use super::leader_within::LEADER_LIMIT;
use super::{converges, running_nodes};
use crate::worlds::cluster::machine::MachineState;
use crate::worlds::cluster::metadata_clients::ChangeOutcome;
use crate::worlds::cluster::world::World;

/// Attempts per node. The first may coincide with an election.
const ATTEMPTS: u32 = 3;

pub(super) async fn propose_everywhere(world: &mut World) {
    for (machine, _) in running_nodes(world) {
        let mut outcome = ChangeOutcome::Unknown;
        for attempt in 0..ATTEMPTS {
            let name = format!("last-{}-{attempt}", machine.number);
            let name: TopicName = name.parse().expect("the topic name is valid");
            outcome = world.metadata.request_change(&machine, &name, true).await;
            if outcome == ChangeOutcome::Agreed || machine.state() == MachineState::Gone {
                break;
            }
            world.run_until(world.began.elapsed() + Duration::from_millis(500)).await;
        }
        if outcome != ChangeOutcome::Agreed && machine.state() != MachineState::Gone {
            let detail = format!("no metadata change committed through machine {}", machine.number);
            world.findings.violated("ProposalsAgreed", detail);
        }
    }
    converges::within(world, LEADER_LIMIT, "the final metadata changes").await;
}
