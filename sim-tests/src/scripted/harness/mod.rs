//! The harness of the scripted tests.
//!
//! A test is synchronous code that runs outside the madsim runtime. Each call that waits, such as a
//! request, runs the simulation until its result is there. No time passes between two such calls.

mod client;
mod load;
mod nodes;
mod simulation;
mod status;

use std::rc::Rc;

pub(super) use client::{Client, Connection, Reply};
pub(super) use load::Load;
pub(super) use nodes::Nodes;
use simulation::Simulation;
pub(super) use simulation::{TIMEOUT, Task};
pub(super) use status::{all_healthy, boot_number, has_voters, is_balanced, node_named};

use crate::event_log::Verbosity;
use crate::trace::RunOptions;
use crate::worlds::cluster::scripted_world::Setup;
use crate::worlds::on_new_thread;

const SEED_VARIABLE: &str = "SPRAWL_SIM_SEED";
const LOG_VARIABLE: &str = "SPRAWL_SIM_LOG";
const DEFAULT_SEED: u64 = 1;
const MEMORY_LIMIT: usize = 512 << 20;

/// Runs a test on `count` machines whose nodes have not started.
pub(super) fn with_machines(count: usize, script: impl FnOnce(&Nodes) + Send) {
    run(Setup { seed: seed(), machines: count, ..Setup::default() }, script);
}

/// Runs a test on a healthy cluster of `count` nodes.
pub(super) fn with_cluster(count: usize, script: impl FnOnce(&Nodes) + Send) {
    with_machines(count, |nodes| {
        nodes.form_cluster();
        script(nodes);
    });
}

/// Like `with_cluster`, with nodes that require authentication. A client sends the administrator's
/// token unless it is given another.
pub(super) fn with_secured_cluster(count: usize, script: impl FnOnce(&Nodes) + Send) {
    run(Setup { seed: seed(), machines: count, is_secured: true, ..Setup::default() }, |nodes| {
        nodes.form_cluster();
        script(nodes);
    });
}

/// Like `with_cluster`, with nodes that share an object store.
pub(super) fn with_object_store(count: usize, script: impl FnOnce(&Nodes) + Send) {
    let setup = Setup { seed: seed(), machines: count, has_object_store: true, ..Setup::default() };
    run(setup, |nodes| {
        nodes.form_cluster();
        script(nodes);
    });
}

/// Like `with_cluster`, with nodes that listen for MQTT clients and have a memory limit.
pub(super) fn with_mqtt(count: usize, script: impl FnOnce(&Nodes) + Send) {
    let setup = Setup {
        seed: seed(),
        machines: count,
        has_mqtt: true,
        memory_limit: Some(MEMORY_LIMIT),
        ..Setup::default()
    };
    run(setup, |nodes| {
        nodes.form_cluster();
        script(nodes);
    });
}

/// Runs a script, and returns the hash of the run. Panics if the script or a node panics, or if a
/// checker finds a violation.
fn run(setup: Setup, script: impl FnOnce(&Nodes) + Send) -> u64 {
    let options = RunOptions { log: verbosity(), ..RunOptions::quiet() };
    let (event_log, findings) = options.observers();
    let hash = on_new_thread(|| {
        crate::panics::catch(&findings, || {
            let simulation = Rc::new(Simulation::new(setup.seed));
            let nodes = Nodes::new(simulation, setup, event_log, findings.clone());
            script(&nodes);
            nodes.finish()
        })
    });
    let mut failures = String::new();
    for (invariant, detail) in findings.violations() {
        failures.push_str(&format!("{invariant} {detail}\n"));
    }
    assert!(failures.is_empty(), "{failures}replay: {}", replay_command(setup.seed));
    hash.expect("a panic is reported as a violation")
}

fn replay_command(seed: u64) -> String {
    let thread = std::thread::current();
    // The test runner names a test's thread after the test, unless it uses the main thread.
    let test = thread.name().filter(|name| *name != "main").unwrap_or("scripted");
    format!("{SEED_VARIABLE}={seed} {LOG_VARIABLE}=short cargo sim-test {test}")
}

fn seed() -> u64 {
    let Some(value) = std::env::var_os(SEED_VARIABLE) else { return DEFAULT_SEED };
    let seed = value.to_str().and_then(|value| value.parse().ok());
    seed.unwrap_or_else(|| panic!("{SEED_VARIABLE} must be a number"))
}

fn verbosity() -> Verbosity {
    match std::env::var_os(LOG_VARIABLE) {
        None => Verbosity::None,
        Some(value) if value == "short" => Verbosity::Short,
        Some(value) if value == "full" => Verbosity::Full,
        Some(_) => panic!("{LOG_VARIABLE} must be short or full"),
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;
    use std::time::Duration;

    use serde_json::json;

    use super::*;
    use crate::time::elapsed;

    #[test]
    fn same_seed_repeats_a_run_and_another_seed_does_not() {
        let hash_of = |seed| {
            run(Setup { seed, machines: 2, ..Setup::default() }, |nodes| {
                nodes.form_cluster();
                nodes.client(1).post("/publish", &json!({"topic": "t", "payload": "x"})).ok();
                nodes.kill(1);
                nodes.start(1);
                nodes.wait_until_healthy();
            })
        };
        let first = hash_of(1);
        assert_eq!(hash_of(1), first);
        assert_ne!(hash_of(2), first);
    }

    #[test]
    fn time_passes_only_while_the_test_waits() {
        with_machines(1, |nodes| {
            let began = elapsed();
            nodes.advance(Duration::from_secs(90));
            assert_eq!((elapsed() - began).as_secs(), 90);
        });
    }

    #[test]
    fn failure_names_its_cause_and_the_seed_to_replay() {
        let failure = catch_unwind(|| {
            run(Setup { seed: 7, machines: 1, ..Setup::default() }, |nodes| {
                nodes.eventually("the impossible", || false);
            })
        });
        let failure = failure.expect_err("the condition never holds");
        let message = failure.downcast_ref::<String>().expect("a panic has a message");
        assert!(message.contains("waiting for: the impossible"), "{message}");
        assert!(message.contains("replay: SPRAWL_SIM_SEED=7 "), "{message}");
    }
}
