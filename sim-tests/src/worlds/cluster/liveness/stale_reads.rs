//! IsolatedLeaderRefuses: a node that is cut off, and has been replaced as a leader, does not tell
//! its readers that nothing is new (rule R11).

use std::time::Duration;

use sprawl_core::broker::command::CommandResponse;
use sprawl_core::broker::log::Isolation;
use sprawl_core::broker::request::{FetchFrom, LocalRequest, LogWatch, Request, Response};
use sprawl_core::cluster::metadata::Partition;
use sprawl_core::error::Refused;
use sprawl_core::ids::{NUMBER_MAX, Offset};
use sprawl_io::handle::NodeHandle;
use tokio::time::timeout;

use super::faults::Damage;
use crate::worlds::cluster::messaging::fetch;
use crate::worlds::cluster::world::World;

/// The 5 s for which a node relies on its last contact, with a margin for a controller that has yet
/// to notice the loss of its quorum.
const PROOF_AGE_MAX: Duration = Duration::from_secs(7);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The reader of the watches, which no other client uses.
const READER: u64 = 49_400;

/// Reads at the end of one replaced partition on each machine that is cut off. The faults began at
/// `since`.
pub(super) async fn check(world: &mut World, damage: &Damage, since: Duration) {
    if damage.cut_off().is_empty() {
        return;
    }
    // A packet that was sent before the faults may arrive after their start.
    let delay = world.findings.lock().skew.planned.link_delay;
    world.run_until(since + delay + PROOF_AGE_MAX).await;
    let newest = world.observer.newest_view();
    for machine in damage.cut_off() {
        let Some(node) = machine.running_node() else { continue };
        let is_replaced = |known: &Partition| {
            known.topic.as_str().starts_with("mail.")
                && known.led_by() == Some(node.identity().disk)
                && newest.partitions.get(&known.id).is_some_and(|now| now.leader != known.leader)
        };
        let view = node.view();
        let Some(partition) = view.partitions.values().find(|one| is_replaced(one)) else {
            continue;
        };
        if let Some(read) = find_answered_read(&node, partition).await {
            let detail = format!(
                "machine {} is cut off and no longer leads '{}', but answers {read}",
                machine.number, partition.topic
            );
            world.findings.violated("IsolatedLeaderRefuses", detail);
        }
    }
}

/// Names a read that gets an answer which only the current leader can give.
async fn find_answered_read(node: &NodeHandle, partition: &Partition) -> Option<&'static str> {
    let ask = async |request| timeout(RESPONSE_TIMEOUT, node.request(request)).await.ok();
    let from = |offset| fetch(&partition.topic, partition.number, offset, 1, Duration::ZERO);
    if let Some(Response::Fetched { end, .. }) = ask(from(Offset(0))).await
        && let Some(Response::Fetched { records, .. }) = ask(from(end)).await
        && records.is_empty()
    {
        return Some("a fetch at its end with an empty page");
    }

    let lookup = Request::Fetch {
        topic: partition.topic.clone(),
        partition: partition.number,
        from: FetchFrom::Id("unpublished".parse().expect("the message id is valid")),
        count_max: 1,
        wait: Duration::ZERO,
    };
    if let Some(Response::Refused(Refused::NoMessage(_))) = ask(lookup).await {
        return Some("that a message does not exist");
    }

    // Kafka's front end learns the end offset from such a watch.
    let watch = LogWatch {
        reader: READER,
        positions: vec![(partition.id, Offset(NUMBER_MAX))],
        isolation: Isolation::ReadUncommitted,
        wait: Duration::ZERO,
        accepts_follower: false,
    };
    let Response::Command(response) =
        ask(Request::Local(LocalRequest::Watch(watch).into())).await?
    else {
        return None;
    };
    let has_end = matches!(*response, CommandResponse::Bounds(ref all) if all[0].is_some());
    has_end.then_some("with its end offset")
}
