//! The failback of a former primary whose topics have become read-only.

use super::steps::{StepOutcome, Steps, WorkflowInput};
use crate::state_machine::{InvariantViolation, Machine};
use crate::time::{Now, Time};

/// The treatment of messages that the promoted cluster lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum OnDivergence {
    /// Stops the failback.
    Refuse,
    /// Copies them to another topic.
    Keep,
    /// Deletes them.
    Discard,
}

/// A step of a failback.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum FailbackStep {
    /// Compares the read-only topics with the promotion's report (rule F16).
    Compare,
    /// Copies the diverged messages.
    KeepDiverged,
    /// Stores the mirror, and hands it the topics that it continues.
    Follow,
    /// Deletes the other topics, and creates them as copies.
    Replace,
    /// Stores the end of the failback.
    Finish,
    /// Stores the reason why the failback cannot continue. The topics stay read-only.
    Stop(String),
}

/// The state machine of a failback.
#[derive(Debug, Hash)]
pub struct FailbackMachine {
    steps: Steps<FailbackStep>,
    on_divergence: OnDivergence,
}

impl FailbackMachine {
    /// Starts with a comparison, which leaves out the topics that another node has handled.
    #[must_use]
    pub fn resume(on_divergence: OnDivergence) -> Self {
        Self { steps: Steps::new(FailbackStep::Compare), on_divergence }
    }

    fn on_outcome(&mut self, outcome: StepOutcome, now: Time) {
        let Some(step) = self.steps.current.clone() else { return };
        let next = match outcome {
            StepOutcome::Done => match step {
                FailbackStep::Compare | FailbackStep::KeepDiverged => Some(FailbackStep::Follow),
                FailbackStep::Follow => Some(FailbackStep::Replace),
                FailbackStep::Replace => Some(FailbackStep::Finish),
                FailbackStep::Finish | FailbackStep::Stop(_) => None,
            },
            StepOutcome::Differs(reason) => Some(match self.on_divergence {
                OnDivergence::Refuse => FailbackStep::Stop(reason),
                OnDivergence::Keep => FailbackStep::KeepDiverged,
                OnDivergence::Discard => FailbackStep::Follow,
            }),
            StepOutcome::Refused(reason) if !matches!(step, FailbackStep::Stop(_)) => {
                Some(FailbackStep::Stop(reason))
            }
            StepOutcome::Refused(_) | StepOutcome::Failed(_) | StepOutcome::Outdated(_) => {
                return self.steps.retry(step, now);
            }
        };
        self.steps.advance(next);
    }
}

impl Machine for FailbackMachine {
    type Input = WorkflowInput;
    type Effect = FailbackStep;

    fn handle(&mut self, now: Now, input: WorkflowInput, effects: &mut Vec<FailbackStep>) {
        match input {
            WorkflowInput::Woke => {}
            WorkflowInput::Stepped(outcome) => self.on_outcome(outcome, now.since_start),
        }
        effects.extend(self.steps.due(now.since_start));
    }

    fn wakeup(&self) -> Option<Time> {
        self.steps.retry_at
    }

    fn check(&self) -> Result<(), InvariantViolation> {
        self.steps.check()
    }
}

#[cfg(test)]
mod tests {
    use super::FailbackStep::*;
    use super::*;

    fn after_divergence(on_divergence: OnDivergence) -> Vec<FailbackStep> {
        let mut machine = FailbackMachine::resume(on_divergence);
        let mut steps = Vec::new();
        let differs = WorkflowInput::Stepped(StepOutcome::Differs("x".to_owned()));
        let done = std::iter::repeat_n(WorkflowInput::Stepped(StepOutcome::Done), 5);
        for input in [WorkflowInput::Woke, differs].into_iter().chain(done) {
            machine.handle(Now::default(), input, &mut steps);
        }
        steps
    }

    #[test]
    fn diverged_topic_is_replaced_only_on_request_and_after_its_copy() {
        assert_eq!(after_divergence(OnDivergence::Refuse), [Compare, Stop("x".to_owned())]);
        let kept = [Compare, KeepDiverged, Follow, Replace, Finish];
        assert_eq!(after_divergence(OnDivergence::Keep), kept);
        assert_eq!(after_divergence(OnDivergence::Discard), [Compare, Follow, Replace, Finish]);
    }
}
