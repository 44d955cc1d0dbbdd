//! Conditions that stop a run early: a time limit, or the violation of a given invariant.

use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use crate::invariants::Findings;
use crate::time::elapsed;

/// The condition on which a run stops early. The default never stops it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Until {
    /// Stop after this much simulated time.
    pub(crate) time: Option<Duration>,
    /// Stop when this invariant is violated.
    pub(crate) violated: Option<&'static str>,
}

impl Until {
    /// Whether the time limit has passed.
    pub(crate) fn is_late(self) -> bool {
        self.time.is_some_and(|time| elapsed() > time)
    }

    /// Runs `world` until it finishes or the condition holds. The condition is checked only when
    /// the world wakes anyway: a timer would add an event and change the run.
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
