//! Logs which node is the controller, and the times without one.

use std::time::Duration;

use sprawl_io::handle::NodeHandle;
use tokio::time::timeout;

/// The least time between two lines, so that a series of elections does not flood the log.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Logs changes of the metadata group's leader until the node stops.
pub(crate) async fn log_controller(node: NodeHandle) {
    let mut logged = None;
    while timeout(LOG_INTERVAL, node.ended()).await.is_err() {
        let raft = node.group();
        let view = node.view();
        if raft.leader == logged {
            continue;
        }
        if let Some(leader) = raft.leader {
            // A joining node learns of the leader before it has the leader's name.
            let Some(leader) = view.nodes.values().find(|one| one.id == leader) else { continue };
            tracing::info!(controller = %leader.name, term = raft.term, "the controller changed");
        } else {
            tracing::warn!(term = raft.term, "this node knows of no controller");
        }
        logged = raft.leader;
    }
}
