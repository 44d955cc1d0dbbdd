//! The operator's unsafe recovery after a permanent loss of the metadata quorum: the survivor with
//! the longest metadata log continues, and the others follow it.

use std::time::Duration;

use sprawl_io::raft::recover::{recover as recover_metadata, survey};

use crate::worlds::cluster::final_checks::{divergence, running_nodes, wait_until};
use crate::worlds::cluster::machine::{Machine, MachineState};
use crate::worlds::cluster::world::World;

/// Time limit for the survivors to converge again.
const CONVERGE_LIMIT: Duration = Duration::from_secs(60);

/// Stops all survivors, runs unsafe recovery on one of them, and restarts them.
pub(super) async fn recover(world: &mut World) {
    let survivors: Vec<Machine> =
        running_nodes(world).into_iter().map(|(machine, _)| machine).collect();
    for machine in &survivors {
        machine.set_state(MachineState::Faulted);
        machine.kill(false);
    }
    world.observer.on_unsafe_recovery(survivors.iter().map(|machine| machine.number));
    let mut furthest = None;
    for machine in &survivors {
        match survey(&machine.disk(), &others(&survivors, machine)).await {
            Ok(report) => furthest = furthest.max(Some((report.end, machine.number))),
            Err(error) => report_failure(world, machine, &error.to_string()),
        }
    }
    let Some((_, number)) = furthest else { return };
    let machine = world.machines[number].clone();
    if let Err(error) = recover_metadata(&machine.disk(), &others(&survivors, &machine)).await {
        report_failure(world, &machine, &error.to_string());
    }
    survivors.iter().for_each(Machine::start);
    let limit = world.began.elapsed() + CONVERGE_LIMIT;
    if !wait_until(world, limit, |world| divergence(world).is_none()).await {
        let why = divergence(world).unwrap_or_default();
        world.findings.violated(
            "Converges",
            format!("not converged {CONVERGE_LIMIT:?} after unsafe recovery: {why}"),
        );
    }
}

fn report_failure(world: &World, machine: &Machine, why: &str) {
    let detail = format!("unsafe recovery failed on machine {}: {why}", machine.number);
    world.findings.violated("Converges", detail);
}

/// Returns the names of all survivors except one.
fn others(survivors: &[Machine], except: &Machine) -> Vec<String> {
    let others = survivors.iter().filter(|one| one.number != except.number);
    others.map(Machine::name).collect()
}
