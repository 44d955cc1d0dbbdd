//! The promotion and the failback of a mirror (`docs/internals/design/mirrors.md`).
//!
//! The catalog holds the stage of each. A machine starts from a stored stage, and ends with the
//! step that stores the next one, so recovery after a crash is the ordinary path (rule F17).
//!
//! An effect is a step, which the driver runs until it ends or the machine's wakeup is due. Every
//! step may be repeated, also by two nodes at once.

mod failback;
mod promotion;
mod steps;

pub use failback::{FailbackMachine, FailbackStep, OnDivergence};
pub use promotion::{PromotionMachine, PromotionStage, PromotionStep};
pub use steps::{StepOutcome, WorkflowInput};
