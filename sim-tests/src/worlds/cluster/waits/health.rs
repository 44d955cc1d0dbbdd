//! Decides when a cluster is healthy.
//!
//! It is healthy if, for [`RECOVERY`], all of this has held:
//!
//! - Every machine runs, and the metadata has it as a live node.
//! - Every partition has all its replicas in sync, and none is moving.
//! - No process, no leader of a partition or of the metadata, and no ISR has changed.
//! - No connection between nodes has been slower than its link's usual latency.
//! - No backup is in progress, because its cut holds commits back on purpose.
//!
//! The creation, resizing and deletion of topics, and the clients' own failures, do not end a
//! healthy period.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{ChangeIndex, Epoch, PartitionId};

use crate::invariants::waits::with_checker;
use crate::time::elapsed;
use crate::worlds::cluster::final_checks::under_replicated;
use crate::worlds::cluster::machine::MachineState;
use crate::worlds::cluster::world::World;

/// The time in which tasks load their state, and the backoffs of failed calls run out.
const RECOVERY: Duration = Duration::from_secs(2);

/// The state of the cluster at the last look.
#[derive(Default)]
pub(super) struct HealthWatch {
    /// The sums of the machines' disruptions and of their Raft terms.
    restarts: Option<(u64, u64)>,
    version: ChangeIndex,
    epochs: BTreeMap<PartitionId, Epoch>,
    /// Whether that view had a node or a replica that was missing, or one too many.
    is_degraded: bool,
}

impl HealthWatch {
    pub(super) fn look(&mut self, world: &World) {
        let restarts = restarts(world);
        let has_restarted = std::mem::replace(&mut self.restarts, restarts) != restarts;
        let has_new_leader = self.follow(&world.observer.newest_view());
        let is_backing_up = world.backups.as_ref().is_some_and(|one| !one.state().has_ended);
        let is_calm = restarts.is_some()
            && !(has_restarted || has_new_leader || self.is_degraded || is_backing_up)
            && !world.net.take_delayed();
        with_checker(|checker| match is_calm {
            true => checker.on_calm(&world.findings),
            false => checker.on_disturbance(elapsed() + RECOVERY),
        });
    }

    /// Takes in the newest view. Returns whether a partition has begun a new leader epoch.
    fn follow(&mut self, view: &View) -> bool {
        if std::mem::replace(&mut self.version, view.version) == view.version {
            return false;
        }
        let mut partitions = view.partitions.values();
        self.is_degraded = view.nodes.values().any(|it| it.down.is_some() || it.leaving.is_some())
            || under_replicated(view).next().is_some()
            || partitions.any(|one| one.replicas.len() > view.replicas_wanted(&one.config));
        let epochs = view.partitions.values().map(|one| (one.id, one.epoch)).collect();
        let before = std::mem::replace(&mut self.epochs, epochs);
        before.iter().any(|(id, epoch)| self.epochs.get(id).is_some_and(|now| now != epoch))
    }
}

/// Returns numbers that change with every restart, pause and election, or `None` if a machine of
/// the cluster does not run.
fn restarts(world: &World) -> Option<(u64, u64)> {
    let mut sums = (0, 0);
    for machine in world.machines.iter().filter(|one| one.state() != MachineState::Gone) {
        let node = machine.handle().filter(|_| machine.state() == MachineState::Up)?;
        sums = (sums.0 + machine.disruptions(), sums.1 + node.group().term);
    }
    Some(sums)
}
