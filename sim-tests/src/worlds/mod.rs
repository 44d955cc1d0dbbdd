//! The simulated systems: a single node, a cluster, the gossip protocol and the segment store.

pub(crate) mod cluster;
pub(crate) mod gossip;
pub(crate) mod single_node;
pub(crate) mod storage;

/// Calls `run` on a new thread. Hash maps take their keys from the first simulation on their
/// thread, so each run needs its own thread to be independent of earlier runs.
pub(crate) fn on_new_thread<T: Send>(run: impl FnOnce() -> T + Send) -> T {
    let ran = std::thread::scope(|scope| scope.spawn(run).join());
    ran.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// The SQL parser looks up the bounds of its thread's stack once. Inside a runtime, madsim would
/// mistake that for the start of a thread.
fn prepare_sql_parser() {
    _ = stacker::remaining_stack();
}
