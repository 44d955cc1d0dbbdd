//! ProposalsAgreed: a metadata change commits through every node, and reaches all nodes.

use std::time::Duration;

use sprawl_core::ids::TopicName;

use super::leader_within::LEADER_LIMIT;
use super::{converges, live};
use crate::worlds::cluster::clients::Fate;
use crate::worlds::cluster::machine::Standing;
use crate::worlds::cluster::world::World;

/// Attempts per node. The first may coincide with an election.
const TRIES: u32 = 3;

pub(super) async fn propose_everywhere(world: &mut World) {
    for (machine, _) in live(world) {
        let mut fate = Fate::Unknown;
        for attempt in 0..TRIES {
            let name = format!("last-{}-{attempt}", machine.number);
            let name: TopicName = name.parse().expect("the topic name is valid");
            fate = world.book.ask(&machine, &name, true).await;
            if fate == Fate::Agreed || machine.standing() == Standing::Gone {
                break;
            }
            world.pass_until(world.began.elapsed() + Duration::from_millis(500)).await;
        }
        if fate != Fate::Agreed && machine.standing() != Standing::Gone {
            let detail = format!("no metadata change committed through machine {}", machine.number);
            world.findings.violated("ProposalsAgreed", detail);
        }
    }
    converges::within(world, LEADER_LIMIT, "the final metadata changes").await;
}
