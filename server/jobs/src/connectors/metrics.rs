//! The counts of the connectors that this node runs.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// The counts of this node's connectors. The totals start with the node.
#[derive(Debug, Default)]
pub struct ConnectorMetrics {
    /// Workers that are running, and are not degraded.
    pub running: u64,
    /// Workers that are running, but whose messages end as dead letters.
    pub degraded: u64,
    /// Workers that retry after an error.
    pub retrying: u64,
    /// Workers that have failed.
    pub failed: u64,
    /// The number of messages that were transferred.
    pub messages: u64,
    /// The number of messages that became dead letters.
    pub dead_letters: u64,
    /// The number of failed attempts.
    pub errors: u64,
    /// The number of redriven messages that sinks passed over.
    pub outdated: u64,
}

/// The totals of all workers of this node.
#[derive(Debug, Default)]
pub(super) struct ConnectorCounters {
    pub(super) messages: AtomicU64,
    pub(super) dead_letters: AtomicU64,
    pub(super) errors: AtomicU64,
    pub(super) outdated: AtomicU64,
}

/// The condition of one worker.
#[derive(Debug, Default)]
pub(super) struct WorkerFlags {
    pub(super) is_retrying: AtomicBool,
    pub(super) is_failed: AtomicBool,
    /// Whether a step has succeeded since the supervisor last looked.
    pub(super) has_stepped: AtomicBool,
    /// Whether the check of idle sources may have replaced the health that the worker stored.
    pub(super) is_health_stale: AtomicBool,
}

impl ConnectorCounters {
    /// Returns the totals, with no workers counted.
    pub(super) fn read(&self) -> ConnectorMetrics {
        ConnectorMetrics {
            messages: self.messages.load(Relaxed),
            dead_letters: self.dead_letters.load(Relaxed),
            errors: self.errors.load(Relaxed),
            outdated: self.outdated.load(Relaxed),
            ..ConnectorMetrics::default()
        }
    }
}
