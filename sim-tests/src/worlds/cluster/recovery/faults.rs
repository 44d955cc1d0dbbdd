//! The faults that strike a step of an operation. One lasts at a time, and each ends by itself.

use std::time::Duration;

use sprawl_core::cluster::backups::Operation;
use tokio::time::sleep;

use super::cluster::{Cluster, retry};
use crate::plan::SimRng;
use crate::worlds::cluster::machine::{Machine, MachineState, ip};

/// The shortest and the longest fault. The longer ones cause elections.
const DOWN_MS: (u64, u64) = (50, 8_000);
/// An outage of the object store that outlasts the retries of an operation.
const LONG_OUTAGE: Duration = Duration::from_secs(18);
/// Percentage of faults of a node or its links that strike the node that took the request.
const ASKED_PERCENT: u64 = 60;
/// The time in which the requests that a fault has held up arrive.
const LATE_REQUEST_TIME: Duration = Duration::from_secs(2);

impl Cluster {
    /// Makes a node or its links fail, or the object store if the operation `uses_store`. Returns
    /// once the fault and its delayed effects are over.
    pub(super) async fn strike(&self, asked: &Machine, uses_store: bool, rng: &mut SimRng) {
        let victim = if rng.percent(ASKED_PERCENT) { asked.clone() } else { self.pick(rng) };
        let mut down = Duration::from_millis(rng.log_range(DOWN_MS.0, DOWN_MS.1));
        if uses_store && rng.percent(30) {
            down = rng.pick(&[down, LONG_OUTAGE]);
            self.observer.log_world(&format!("the object store fails for {down:?}"));
            self.count("outages of the store");
            self.store.fail_for(down);
            sleep(down).await;
        } else if self.machines.len() > 1 && rng.percent(30) {
            self.observer.log_world(&format!("machine {} is isolated", victim.number));
            self.count("isolated nodes");
            self.set_isolated(&victim, true);
            sleep(down).await;
            self.set_isolated(&victim, false);
        } else {
            self.count("stopped nodes");
            victim.disrupt(rng.range(0, 2), down);
            sleep(down).await;
        }
        sleep(LATE_REQUEST_TIME).await;
    }

    /// Waits until all nodes run with the same view, in which nothing is under way.
    pub(super) async fn settle(&self) -> Result<(), String> {
        retry("settle", || async move {
            let view = self.observer.newest_view();
            for machine in &self.machines {
                let node = machine.handle().filter(|_| machine.state() == MachineState::Up);
                let is_current = node.is_some_and(|node| {
                    view.nodes.has_registered(node.identity().disk, node.identity().boot)
                        && node.view().version == view.version
                });
                if !is_current {
                    return Err(format!("machine {} is down or behind", machine.number));
                }
            }
            if let Some(operation) = Operation::running(&view) {
                return Err(format!("operation {} does not end", operation.number));
            }
            if view.nodes.values().any(|node| node.down.is_some()) {
                return Err("a node counts as down".to_owned());
            }
            let mut topics = view.topics.keys();
            match topics.find(|topic| !view.settings.range_moves(topic).is_empty()) {
                Some(topic) => Err(format!("keys of '{topic}' still move")),
                None => Ok(()),
            }
        })
        .await
    }

    fn set_isolated(&self, machine: &Machine, is_cut: bool) {
        let own = ip(machine.number);
        for other in self.machines.iter().map(|one| ip(one.number)).filter(|one| *one != own) {
            machine.net.set(own, other, |link| link.cut = is_cut);
            machine.net.set(other, own, |link| link.cut = is_cut);
        }
    }
}
