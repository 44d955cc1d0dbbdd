//! The mark of a task that has left out a row because of a limit (rule F2d).
//!
//! # F2d. A task that loses a row to a limit says so
//!
//! The step that rejects the row also stores a mark. Lookups, the status and health report it until
//! an operator replaces the job or accepts the loss.
//!
//! *Without it:* a table lacks a valid row, and looks complete.

use super::definition::JobControl;
use super::job::Job;
use super::rows::{self, Write};
use crate::streams::Output;
use crate::tasks::runtime::TaskContext;

impl Job {
    /// Whether the task lacks rows, and no user has accepted that by resuming the job.
    pub(super) fn is_incomplete(&self, ctx: &TaskContext<'_>) -> bool {
        rows::read::<u64>(rows::INCOMPLETE, ctx)
            .is_some_and(|mark| mark >= JobControl::last_acceptance(ctx.view, &self.own.topic))
    }

    /// Returns the write that sets the mark, if a step's output needs it.
    pub(super) fn mark_incomplete(&self, output: &Output) -> Option<Write> {
        output.exceeds_limit().then(|| rows::write(rows::INCOMPLETE, &self.control.resumes))
    }
}
