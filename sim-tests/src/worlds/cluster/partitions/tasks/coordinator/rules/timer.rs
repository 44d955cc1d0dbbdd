//! The known bounds on the start of a timeout.

use std::time::Duration;

use super::calls::GroupCall;

/// Room for the resolution of timers.
const TOLERANCE: Duration = Duration::from_millis(2);

/// A timer that has started at some time from `earliest` to `latest`.
#[derive(Clone, Copy, Default)]
pub(super) struct Timer {
    pub(super) earliest: Duration,
    pub(super) latest: Duration,
}

impl Timer {
    pub(super) fn started(at: Duration) -> Self {
        Self { earliest: at, latest: at }
    }

    /// Returns a timer that the coordinator has started on loading, before this first call.
    pub(super) fn loaded(call: &GroupCall) -> Self {
        Self { earliest: call.term.start, latest: call.at }
    }

    /// Accounts for the coordinators after that of `previous`, each of which starts it again.
    pub(super) fn fail_over(&mut self, previous: &GroupCall, call: &GroupCall) {
        self.earliest = self.earliest.min(previous.superseded_at);
        self.latest = call.at;
    }

    pub(super) fn may_have_fired(self, timeout: Duration, call: &GroupCall) -> bool {
        self.earliest + timeout <= call.at + TOLERANCE
    }

    pub(super) fn must_have_fired(self, timeout: Duration, call: &GroupCall) -> bool {
        call.is_punctual && self.latest.saturating_add(timeout + TOLERANCE) < call.at
    }
}
