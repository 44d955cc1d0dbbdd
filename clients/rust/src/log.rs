//! Log output, through `tracing`.

use std::fmt;
use std::io::Write as _;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tracing::subscriber::NoSubscriber;

use crate::error::Error;

const OUTAGE_WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Logs the start of an outage, a periodic reminder, and its end.
#[derive(Default)]
pub(crate) struct OutageLog(Mutex<Outage>);

#[derive(Default)]
struct Outage {
    /// Outlives a recovery, so that one failing partition among healthy ones cannot flood the log.
    warned: Option<Instant>,
    is_open: bool,
}

impl OutageLog {
    /// Records the error of an attempt, or `None` for a success.
    pub(crate) fn record(&self, error: Option<&Error>) {
        let mut outage = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = outage.warned.is_none_or(|time| time.elapsed() >= OUTAGE_WARNING_INTERVAL);
        match error {
            None if outage.is_open => {
                outage.is_open = false;
                warn(format_args!("the cluster is available again"));
            }
            Some(error) if is_due && error.is_retryable() && error.status() != Some(429) => {
                *outage = Outage { warned: Some(Instant::now()), is_open: true };
                warn(format_args!("the cluster is unavailable; retrying: {error}"));
            }
            None | Some(_) => {}
        }
    }
}

/// Logs a warning. Without a subscriber it goes to standard error, so that no failure is silent.
pub(crate) fn warn(text: fmt::Arguments<'_>) {
    if tracing::dispatcher::get_default(|dispatch| dispatch.is::<NoSubscriber>()) {
        // `eprintln!` would panic on a closed pipe.
        let _ = writeln!(std::io::stderr(), "WARN sprawl_client: {text}");
    } else {
        tracing::warn!("{text}");
    }
}
