//! How far a run is followed: to its end, or until somebody has seen what they came for.

use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use crate::invariants::Findings;
use crate::time::elapsed;

/// When a run is broken off; by default never.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Until {
    /// When so much simulated time has passed.
    pub(crate) time: Option<Duration>,
    /// When this invariant is violated.
    pub(crate) violated: Option<&'static str>,
}

impl Until {
    /// Whether its time is over.
    pub(crate) fn is_late(self) -> bool {
        self.time.is_some_and(|time| elapsed() > time)
    }

    /// Lets a world live until then. It is looked at only when it wakes by itself: a timer would be
    /// an event more, and the run another one.
    pub(crate) async fn follow(self, findings: &Findings, life: impl Future<Output = ()>) {
        let mut life = pin!(life);
        let is_over = || self.is_late() || self.violated.is_some_and(|name| findings.has(name));
        std::future::poll_fn(|context| match is_over() {
            true => Poll::Ready(()),
            false => life.as_mut().poll(context),
        })
        .await;
    }
}
