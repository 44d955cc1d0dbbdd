//! The simulated systems: a single node, a cluster, and the gossip protocol alone.

pub(crate) mod cluster;
pub(crate) mod gossip;
pub(crate) mod single_node;

/// Does something on a thread of its own. Hash maps draw their keys from the first run of their
/// thread: so each run has one, and the same seed the same keys, whatever ran before.
pub(crate) fn apart<T: Send>(run: impl FnOnce() -> T + Send) -> T {
    let ran = std::thread::scope(|scope| scope.spawn(run).join());
    ran.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
