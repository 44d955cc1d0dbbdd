//! The promotion of a mirror: a planned switchover, its rollback, and the release of the topics.
//!
//! | Stage | Steps |
//! |---|---|
//! | `SwitchingOver` | `Prepare`, `Seal`, `CatchUp`, `CopyState`, `Commit` |
//! | `Promoting` | `Release` |
//! | `RollingBack` | `Unseal`, `EndRollback` |
//!
//! A step that fails is repeated. If the source has changed meanwhile, the switchover starts again
//! at `Prepare` (rule F19). It ends with `Abort` at its deadline, after a refusal, or on a
//! difference that is not allowed. `Commit` and `Abort` can race, and the one that reaches the
//! catalog first decides the next stage (rule F17). The other two stages never give up, because
//! that would leave both clusters read-only.
//!
//! # F19. A switchover carries over consumer state, or refuses
//!
//! The target commits the source's acknowledged ranges and barriers before it promotes. If the
//! source's list of topics has changed meanwhile, the switchover seals again.
//!
//! *Without it:* one delayed message brings all later ones again, or a dead letter is acknowledged
//! here and stored only at the source.

use std::time::Duration;

use super::steps::{StepOutcome, Steps, WorkflowInput};
use crate::state_machine::{InvariantViolation, Machine};
use crate::time::{Now, Time, WallTime};
use crate::zoo::is_planted;

/// The stored stage of an unfinished promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PromotionStage {
    /// The source may be read-only, and the mirror still copies.
    SwitchingOver {
        /// The time at which the switchover is given up.
        deadline: WallTime,
        /// Whether it continues without what it cannot carry over.
        allows_differences: bool,
    },
    /// The switchover was given up, and the source may still be read-only.
    RollingBack,
    /// Copying has ended for good, and some local topics may still be read-only.
    Promoting,
}

/// A step of a promotion.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PromotionStep {
    /// Copies schemas, topics and consumers, and compares both clusters.
    Prepare,
    /// Makes the source's topics read-only.
    Seal,
    /// Checks that each copy ends where its read-only source does.
    CatchUp,
    /// Compares both clusters again, and copies acknowledgements and barriers.
    CopyState,
    /// Stores the stage `Promoting`, unless the switchover was given up.
    Commit,
    /// Stores the stage `RollingBack`, unless the switchover was committed.
    Abort {
        /// The reason.
        reason: String,
        /// Whether another attempt would fail too.
        is_refusal: bool,
    },
    /// Makes the source's topics writable again.
    Unseal,
    /// Stores the end of the rollback.
    EndRollback,
    /// Stores the ends of the local topics, makes them writable, and ends the promotion.
    Release,
}

/// The state machine of one stage of a promotion.
#[derive(Debug, Hash)]
pub struct PromotionMachine {
    steps: Steps<PromotionStep>,
    /// Set for as long as the switchover can be given up.
    deadline: Option<Time>,
    allows_differences: bool,
    /// The reason for the latest retry.
    obstacle: String,
}

impl PromotionMachine {
    /// Starts at the first step of a stage, whatever another node has done in it.
    #[must_use]
    pub fn resume(stage: PromotionStage, now: Now) -> Self {
        let (first, deadline, allows_differences) = match stage {
            PromotionStage::SwitchingOver { deadline, allows_differences } => {
                let left = Duration::from_millis(deadline.0.saturating_sub(now.wall.0));
                (PromotionStep::Prepare, Some(now.since_start + left), allows_differences)
            }
            PromotionStage::RollingBack if is_planted("rollback-leaves-source-sealed") => {
                (PromotionStep::EndRollback, None, false)
            }
            PromotionStage::RollingBack => (PromotionStep::Unseal, None, false),
            PromotionStage::Promoting => (PromotionStep::Release, None, false),
        };
        let obstacle = "the switchover did not finish within its timeout".to_owned();
        Self { steps: Steps::new(first), deadline, allows_differences, obstacle }
    }

    fn on_outcome(&mut self, outcome: StepOutcome, now: Time) {
        let Some(step) = self.steps.current.clone() else { return };
        let may_abort = self.deadline.is_some();
        match outcome {
            StepOutcome::Differs(_) if self.allows_differences => self.complete(&step),
            StepOutcome::Done => self.complete(&step),
            StepOutcome::Differs(reason) | StepOutcome::Refused(reason) if may_abort => {
                self.abort(reason, true);
            }
            StepOutcome::Outdated(reason) if may_abort => {
                self.obstacle = reason;
                let is_repeated = is_planted("outdated-step-repeated");
                self.steps.retry(if is_repeated { step } else { PromotionStep::Prepare }, now);
            }
            // After the decision, giving up would leave both clusters read-only.
            StepOutcome::Differs(reason)
            | StepOutcome::Refused(reason)
            | StepOutcome::Outdated(reason)
            | StepOutcome::Failed(reason) => {
                self.obstacle = reason;
                self.steps.retry(step, now);
            }
        }
    }

    fn complete(&mut self, step: &PromotionStep) {
        let next = match step {
            PromotionStep::Prepare => Some(PromotionStep::Seal),
            PromotionStep::Seal => Some(PromotionStep::CatchUp),
            PromotionStep::CatchUp => Some(PromotionStep::CopyState),
            PromotionStep::CopyState => Some(PromotionStep::Commit),
            PromotionStep::Unseal => Some(PromotionStep::EndRollback),
            // An abort may have lost to a commit, so only the stored stage leads to `Unseal`.
            PromotionStep::Commit
            | PromotionStep::Abort { .. }
            | PromotionStep::EndRollback
            | PromotionStep::Release => None,
        };
        if next.is_none() {
            self.deadline = None;
        }
        self.steps.advance(next);
    }

    fn abort(&mut self, reason: String, is_refusal: bool) {
        self.deadline = None;
        self.steps.advance(Some(PromotionStep::Abort { reason, is_refusal }));
    }
}

impl Machine for PromotionMachine {
    type Input = WorkflowInput;
    type Effect = PromotionStep;

    fn handle(&mut self, now: Now, input: WorkflowInput, effects: &mut Vec<PromotionStep>) {
        match input {
            WorkflowInput::Woke => {}
            WorkflowInput::Stepped(outcome) => self.on_outcome(outcome, now.since_start),
        }
        if self.deadline.is_some_and(|deadline| deadline <= now.since_start) {
            self.abort(self.obstacle.clone(), false);
        }
        effects.extend(self.steps.due(now.since_start));
    }

    fn wakeup(&self) -> Option<Time> {
        self.deadline.into_iter().chain(self.steps.retry_at).min()
    }

    fn check(&self) -> Result<(), InvariantViolation> {
        self.steps.check()
    }
}

#[cfg(test)]
mod tests {
    use super::PromotionStep::*;
    use super::*;

    /// Runs a stage to its end. Each step is done, except for the first attempt of one.
    fn run(stage: PromotionStage, odd: Option<(PromotionStep, StepOutcome)>) -> Vec<PromotionStep> {
        let mut now = Now::default();
        let mut input = WorkflowInput::Woke;
        let mut odd = odd;
        let mut machine = PromotionMachine::resume(stage, now);
        let mut steps = Vec::new();
        loop {
            let before = steps.len();
            machine.handle(now, input, &mut steps);
            assert_eq!(machine.check(), Ok(()));
            input = if let Some(step) = steps.get(before) {
                let outcome = odd.take_if(|(at, _)| at == step).map(|(_, outcome)| outcome);
                WorkflowInput::Stepped(outcome.unwrap_or(StepOutcome::Done))
            } else if let Some(at) = machine.wakeup() {
                now.since_start = at;
                WorkflowInput::Woke
            } else {
                return steps;
            };
        }
    }

    fn switchover(millis: u64, allows_differences: bool) -> PromotionStage {
        PromotionStage::SwitchingOver { deadline: WallTime(millis), allows_differences }
    }

    #[test]
    fn difference_aborts_unless_it_is_allowed() {
        let odd = || Some((Prepare, StepOutcome::Differs("x".to_owned())));
        let abort = Abort { reason: "x".to_owned(), is_refusal: true };
        assert_eq!(run(switchover(999, false), odd()), [Prepare, abort]);
        assert_eq!(run(switchover(999, true), odd()), [Prepare, Seal, CatchUp, CopyState, Commit]);
    }

    #[test]
    fn change_at_the_source_repeats_the_seal() {
        let odd = Some((CopyState, StepOutcome::Outdated("x".to_owned())));
        let steps = run(switchover(999, false), odd);
        assert_eq!(steps[3..], [CopyState, Prepare, Seal, CatchUp, CopyState, Commit]);
    }

    #[test]
    fn deadline_aborts_with_the_latest_obstacle() {
        let odd = Some((Seal, StepOutcome::Failed("x".to_owned())));
        let abort = Abort { reason: "x".to_owned(), is_refusal: false };
        assert_eq!(run(switchover(10, false), odd), [Prepare, Seal, abort]);
        assert!(matches!(run(switchover(0, false), None)[..], [Abort { .. }]));
    }

    #[test]
    fn decided_stages_never_give_up() {
        let odd = |step| Some((step, StepOutcome::Refused("x".to_owned())));
        assert_eq!(run(PromotionStage::RollingBack, odd(Unseal)), [Unseal, Unseal, EndRollback]);
        assert_eq!(run(PromotionStage::Promoting, odd(Release)), [Release, Release]);
    }
}
