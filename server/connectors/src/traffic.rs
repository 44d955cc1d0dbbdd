//! Counts the bytes that connectors and mirrors exchange with outside systems.
//!
//! The total belongs to the process, like the CPU time and the memory that it is reported with.

use std::sync::atomic::{AtomicU64, Ordering};

static BYTES: AtomicU64 = AtomicU64::new(0);

/// Returns the bytes sent to and received from outside systems since the process started.
pub fn outside_bytes() -> u64 {
    BYTES.load(Ordering::Relaxed)
}

/// Adds to [`outside_bytes`].
pub fn count_outside_bytes(bytes: usize) {
    BYTES.fetch_add(bytes as u64, Ordering::Relaxed);
}
