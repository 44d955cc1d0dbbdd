//! Simulated time since the start of a run.

use std::time::Duration;

/// Simulated time since the run began.
pub(crate) fn elapsed() -> Duration {
    madsim::time::TimeHandle::current().elapsed()
}
