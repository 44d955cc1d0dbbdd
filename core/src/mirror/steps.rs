//! The inputs and the retries that promotion and failback share.

use std::time::Duration;

use crate::backoff::Backoff;
use crate::state_machine::InvariantViolation;
use crate::time::Time;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));

/// An input of a promotion or a failback.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum WorkflowInput {
    /// The machine was created, or its wakeup is due. A running step has been abandoned.
    Woke,
    /// The running step has ended.
    Stepped(StepOutcome),
}

/// The result of a step. Each text is a reason for the administrator.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum StepOutcome {
    /// The step is complete.
    Done,
    /// The step is complete, and has found a difference between the clusters.
    Differs(String),
    /// A retry may succeed.
    Failed(String),
    /// The source has changed since an earlier step.
    Outdated(String),
    /// A retry fails until the administrator acts.
    Refused(String),
}

/// The current step, and the time of its next attempt.
#[derive(Debug, Hash)]
pub(super) struct Steps<S> {
    /// `None` once the stage has ended.
    pub(super) current: Option<S>,
    pub(super) retry_at: Option<Time>,
    backoff: Duration,
}

impl<S: Clone> Steps<S> {
    pub(super) fn new(first: S) -> Self {
        Self { current: Some(first), retry_at: None, backoff: Duration::ZERO }
    }

    /// Continues at once.
    pub(super) fn advance(&mut self, next: Option<S>) {
        self.current = next;
        self.retry_at = None;
        self.backoff = Duration::ZERO;
    }

    /// Continues after a backoff.
    pub(super) fn retry(&mut self, step: S, now: Time) {
        self.backoff = BACKOFF.after(self.backoff);
        self.current = Some(step);
        self.retry_at = Some(now + self.backoff);
    }

    pub(super) fn check(&self) -> Result<(), InvariantViolation> {
        if self.current.is_none() && self.retry_at.is_some() {
            let detail = "a stage that has ended waits for a retry".to_owned();
            return Err(InvariantViolation { invariant: "OneSideWritable", detail });
        }
        Ok(())
    }

    /// Returns the step to start now, if any.
    pub(super) fn due(&mut self, now: Time) -> Option<S> {
        self.retry_at.take_if(|at| *at <= now);
        if self.retry_at.is_some() {
            return None;
        }
        self.current.clone()
    }
}
