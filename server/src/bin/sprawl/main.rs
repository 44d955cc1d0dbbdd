//! `sprawl`: the broker binary, which runs one node.

#[cfg(not(madsim))]
mod audit;
#[cfg(not(madsim))]
mod authentication;
#[cfg(not(madsim))]
mod check;
#[cfg(not(madsim))]
mod controller_log;
#[cfg(not(madsim))]
mod exit_code;
#[cfg(not(madsim))]
mod identity_providers;
#[cfg(not(madsim))]
mod kafka;
#[cfg(not(madsim))]
mod listeners;
#[cfg(not(madsim))]
mod logging;
#[cfg(not(madsim))]
mod memory_limit;
#[cfg(not(madsim))]
mod node;
#[cfg(not(madsim))]
mod peer_security;
#[cfg(not(madsim))]
mod security;
#[cfg(not(madsim))]
mod self_repair;
#[cfg(not(madsim))]
mod signals;
#[cfg(not(madsim))]
mod tls;

/// Requests allocate on one thread and free on another, which is slow with the system allocator.
#[cfg(not(madsim))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[cfg(not(madsim))]
fn main() -> std::process::ExitCode {
    node::run()
}

/// The simulation build has no real disk, so nodes run only inside `sprawl-sim`.
#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    eprintln!(
        "sprawl: this is a simulation build and cannot run a node; use `cargo run --release`"
    );
    std::process::ExitCode::FAILURE
}
