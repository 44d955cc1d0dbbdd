//! Whole Sprawl nodes in a seeded simulation: `cargo sim run --seeds 100`.
//!
//! The drivers, the core and the HTTP API are those of production; the network is madsim's, the
//! disk and the clocks are ours. A seed is expanded to a plan, a plan is run, and what the clients
//! and the disk have seen is held against the invariants.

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
mod plan;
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

/// A run is millions of small things that are made and dropped: with the system's allocator it
/// takes a third longer.
#[cfg(madsim)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    cli::main()
}

#[cfg(not(madsim))]
fn main() -> std::process::ExitCode {
    eprintln!("the simulator is compiled under --cfg madsim: run `cargo sim run --seeds 100`");
    std::process::ExitCode::FAILURE
}
