//! The counters of the listeners. A front end adds to them, and the metrics read them.

#[cfg(not(madsim))]
pub(crate) mod grpc;
pub(crate) mod kafka;
pub mod mqtt;

use std::sync::atomic::{AtomicU64, Ordering};

pub use sprawl_server_formats::metrics as snapshot;

/// Adds to a counter.
pub fn count(counter: &AtomicU64, amount: usize) {
    // Adding zero would still take the counter's cache line from the other cores.
    if amount > 0 {
        counter.fetch_add(amount as u64, Ordering::Relaxed);
    }
}
