//! The operator's unsafe recovery after a permanent loss of the metadata quorum: the survivor with
//! the longest metadata log continues, and the others follow it.

use std::time::Duration;

use sprawl_io::raft::recover::{recover as go_on, survey};

use crate::worlds::cluster::judgement::{differs, live, until};
use crate::worlds::cluster::machine::{Machine, Standing};
use crate::worlds::cluster::world::World;

/// Time limit for the survivors to converge again.
const SETTLE_LIMIT: Duration = Duration::from_secs(60);

/// Stops all survivors, runs unsafe recovery on one of them, and restarts them.
pub(super) async fn recover(world: &mut World) {
    let survivors: Vec<Machine> = live(world).into_iter().map(|(machine, _)| machine).collect();
    for machine in &survivors {
        machine.stands(Standing::Struck);
        machine.kill(false);
    }
    world.watch.recovered(survivors.iter().map(|machine| machine.number));
    let mut furthest = None;
    for machine in &survivors {
        match survey(&machine.disk(), &others(&survivors, machine)).await {
            Ok(remains) => furthest = furthest.max(Some((remains.end, machine.number))),
            Err(error) => says_no(world, machine, &error.to_string()),
        }
    }
    let Some((_, number)) = furthest else { return };
    let machine = world.machines[number].clone();
    if let Err(error) = go_on(&machine.disk(), &others(&survivors, &machine)).await {
        says_no(world, &machine, &error.to_string());
    }
    survivors.iter().for_each(Machine::start);
    let limit = world.began.elapsed() + SETTLE_LIMIT;
    if until(world, limit, |world| differs(world).is_none().then_some(())).await.is_none() {
        let why = differs(world).unwrap_or_default();
        world.findings.violated("Converges", format!("not converged {SETTLE_LIMIT:?} after unsafe recovery: {why}"));
    }
}

fn says_no(world: &World, machine: &Machine, why: &str) {
    let detail = format!("unsafe recovery failed on machine {}: {why}", machine.number);
    world.findings.violated("Converges", detail);
}

/// Returns the names of all survivors except one.
fn others(survivors: &[Machine], but: &Machine) -> Vec<String> {
    let others = survivors.iter().filter(|one| one.number != but.number);
    others.map(Machine::name).collect()
}
