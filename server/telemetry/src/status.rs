//! Counts the failed exports of a signal, and logs them at a low rate.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The shortest time between two warnings about one problem.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Allows one warning per [`WARNING_INTERVAL`].
#[derive(Debug, Default)]
pub(super) struct WarningLimit(Mutex<Option<Instant>>);

impl WarningLimit {
    pub(super) fn allows(&self) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = last.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}

/// The outcomes of a signal's exports.
#[derive(Debug)]
pub(super) struct ExportStatus {
    pub(super) signal: &'static str,
    endpoint: String,
    failures: AtomicU64,
    warnings: WarningLimit,
    /// Whether the last line in the log about this signal reports a failure.
    has_warned: AtomicBool,
}

impl ExportStatus {
    pub(super) fn new(signal: &'static str, endpoint: String) -> Self {
        let (failures, warnings, has_warned) = Default::default();
        Self { signal, endpoint, failures, warnings, has_warned }
    }

    pub(super) fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    pub(super) fn on_success(&self) {
        if self.has_warned.swap(false, Ordering::Relaxed) {
            tracing::info!(signal = self.signal, "the export of telemetry has resumed");
        }
    }

    pub(super) fn on_failure(&self, error: &dyn Display) {
        let failures = self.failures.fetch_add(1, Ordering::Relaxed) + 1;
        if self.warnings.allows() {
            self.has_warned.store(true, Ordering::Relaxed);
            let signal = self.signal;
            let endpoint = self.endpoint.as_str();
            tracing::warn!(signal, endpoint, failures, %error, "failed to export telemetry");
        }
    }
}
