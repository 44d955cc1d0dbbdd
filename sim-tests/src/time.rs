//! Simulated time since the start of a run.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

thread_local! {
    /// The time outside a madsim runtime. Each run has its own thread.
    static MANUAL_CLOCK: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static PROGRESS: RefCell<Progress> = RefCell::default();
}

/// The time that a run has reached, for other threads. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Progress {
    micros: Arc<AtomicU64>,
}

impl Progress {
    pub(crate) fn follow_this_thread(&self) {
        PROGRESS.set(self.clone());
    }

    pub(crate) fn time(&self) -> Duration {
        Duration::from_micros(self.micros.load(Ordering::Relaxed))
    }

    /// Notes the time that this thread's run has reached.
    pub(crate) fn report(time: Duration) {
        PROGRESS.with_borrow(|own| own.micros.store(time.as_micros() as u64, Ordering::Relaxed));
    }
}

/// Simulated time since the run began.
pub(crate) fn elapsed() -> Duration {
    madsim::time::TimeHandle::try_current()
        .map_or_else(|| MANUAL_CLOCK.get(), |time| time.elapsed())
}

/// Sets the time of a world that has no runtime.
pub(crate) fn set_elapsed(time: Duration) {
    MANUAL_CLOCK.set(time);
    Progress::report(time);
}

/// Formats a time for `--until`. It is rounded up, so that a replay up to it includes the event.
pub(crate) fn format_time(time: Duration) -> String {
    let ms = time.as_nanos().div_ceil(1_000_000);
    format!("{}.{:03}s", ms / 1_000, ms % 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatted_time_parses_to_a_time_that_is_not_earlier() {
        for (nanos, text) in [(0, "0.000s"), (12_045_000_001, "12.046s"), (999_999_999, "1.000s")] {
            let time = Duration::from_nanos(nanos);
            assert_eq!(format_time(time), text);
            assert!(sprawl_server_formats::duration::parse(text).expect("the time parses") >= time);
        }
    }
}
