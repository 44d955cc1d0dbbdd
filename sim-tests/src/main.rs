//! Deterministic simulation of complete Sprawl nodes: `cargo sim run --seeds 100`.
//!
//! The drivers, the core and the HTTP API are the production code. The network, the disk, the
//! object store and the clocks are simulated, and madsim schedules the tasks. A seed expands to a
//! plan, the plan is run, and everything that the clients and the disk observed is checked against
//! the invariants.

#[cfg(madsim)]
mod cli;
#[cfg(madsim)]
mod client;
#[cfg(madsim)]
mod coverage;
#[cfg(madsim)]
mod env;
#[cfg(madsim)]
mod event_log;
#[cfg(madsim)]
mod explain;
#[cfg(madsim)]
mod history;
#[cfg(madsim)]
mod invariants;
#[cfg(madsim)]
mod limits;
#[cfg(madsim)]
mod panics;
#[cfg(madsim)]
mod plan;
#[cfg(all(madsim, test))]
mod scripted;
#[cfg(madsim)]
mod search;
#[cfg(madsim)]
mod time;
#[cfg(madsim)]
mod trace;
#[cfg(madsim)]
mod until;
#[cfg(madsim)]
mod worlds;

/// Uses mimalloc, because a run makes millions of small allocations and takes a third longer with
/// the system allocator.
#[cfg(madsim)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    cli::main()
}

#[cfg(not(madsim))]
fn main() -> std::process::ExitCode {
    eprintln!("the simulator must be built with --cfg madsim; run `cargo sim run --seeds 100`");
    std::process::ExitCode::FAILURE
}
