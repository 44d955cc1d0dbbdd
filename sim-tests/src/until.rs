//! Conditions that stop a run early: a time limit, or the violation of a given invariant.

use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use crate::invariants::Findings;
use crate::time::elapsed;

/// The verdict on a run with `--until` that has found nothing, which does not mean that it passes.
pub(crate) const PARTIAL_VERDICT: &str = "no invariant was violated up to this time; some are \
    checked only at the end of a run, so omit --until to check them all";

/// The condition on which a run stops early. The default never stops it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StopCondition {
    /// Stop after this much simulated time.
    pub(crate) time: Option<Duration>,
    /// Stop when this invariant is violated.
    pub(crate) violated: Option<&'static str>,
}

impl StopCondition {
    /// Whether the time limit has passed.
    pub(crate) fn is_past_deadline(self) -> bool {
        self.time.is_some_and(|time| elapsed() > time)
    }

    /// Whether the run should stop now.
    pub(crate) fn holds(self, findings: &Findings) -> bool {
        self.is_past_deadline() || self.violated.is_some_and(|name| findings.has(name))
    }

    /// Runs `world` until it finishes or the condition holds. The condition is checked only when
    /// the world wakes anyway: a timer would add an event and change the run.
    pub(crate) async fn drive(self, findings: &Findings, world: impl Future<Output = ()>) {
        let mut world = pin!(world);
        std::future::poll_fn(|context| match self.holds(findings) {
            true => Poll::Ready(()),
            false => world.as_mut().poll(context),
        })
        .await;
    }
}
