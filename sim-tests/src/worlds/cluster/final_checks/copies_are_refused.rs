//! CopiesAreRefused: a node started from a clone of a running node's directory exits with an error
//! that says so, and the original keeps running.

use std::time::Duration;

use super::{poll_until, running_nodes};
use crate::invariants::wording;
use crate::worlds::cluster::world::World;

/// Time limit for the clone to exit.
const COPY_LIMIT: Duration = Duration::from_secs(15);

pub(super) async fn start_clone(world: &mut World) {
    let all = running_nodes(world);
    let Some((machine, node)) = all.get(world.plan.seed as usize % all.len().max(1)) else {
        return;
    };
    let copy = machine.with_cloned_disk(world.machines.len());
    copy.start();
    let limit = world.began.elapsed() + COPY_LIMIT;
    let reason = poll_until(world, limit, |_| Some(copy.exit()?.reason)).await;
    copy.kill(false);
    let refused =
        reason.as_ref().is_some_and(|reason| reason.contains("copy") || reason.contains("copied"));
    if !refused {
        let exit = reason.map(|reason| format!("it exited for another reason: {reason}"));
        let detail = format!(
            "a clone of machine {} was not rejected within {COPY_LIMIT:?}; {}",
            machine.number,
            wording::optional(exit, "it did not exit")
        );
        world.findings.violated("CopiesAreRefused", detail);
    }
    let still_runs = machine.handle().is_some_and(|now| now.identity() == node.identity());
    if !still_runs {
        let detail = format!("machine {} exited because of its clone", machine.number);
        world.findings.violated("CopiesAreRefused", detail);
    }
}
