//! The mark of a task that has left out a row because of a limit (rule F2d).

use super::definition::JobControl;
use super::job::Job;
use super::rows::{self, Write};
use crate::level::CHANGE_DATA_LEVEL;
use crate::streams::Output;
use crate::tasks::runtime::TaskContext;

/// The cause of staleness that such a task gives. It follows the words "its job".
#[doc(hidden)]
pub const INCOMPLETE_CAUSE: &str = "has left out rows that exceed a limit";

/// The step of [`JobControl::resumes`] that accepts missing rows. Ending a pause adds only one, so
/// a task can tell the two apart without having seen the pause.
const ACCEPTANCE: u64 = 1 << 32;

impl JobControl {
    /// Ends a failure and a pause. Without a pause, it also accepts the missing rows.
    #[doc(hidden)]
    pub fn resume(&mut self) {
        self.resumes += if self.is_paused { 1 } else { ACCEPTANCE };
        self.is_paused = false;
    }

    fn has_accepted(&self, mark: u64) -> bool {
        self.resumes / ACCEPTANCE > mark / ACCEPTANCE
    }
}

impl Job {
    /// Whether the task lacks rows, and no user has accepted that by resuming the job.
    pub(super) fn is_incomplete(&self, ctx: &TaskContext<'_>) -> bool {
        rows::read::<u64>(rows::INCOMPLETE, ctx)
            .is_some_and(|mark| !self.control.has_accepted(mark))
    }

    /// Returns the write that sets the mark, if a step's output needs it.
    pub(super) fn mark_incomplete(&self, output: &Output, ctx: &TaskContext<'_>) -> Option<Write> {
        let is_needed = ctx.view.level >= CHANGE_DATA_LEVEL && output.exceeds_limit();
        is_needed.then(|| rows::write(rows::INCOMPLETE, &self.control.resumes))
    }
}

#[cfg(test)]
mod tests {
    use super::JobControl;

    #[test]
    fn mark_outlasts_pauses_that_the_task_never_saw() {
        let mut control = JobControl::default();
        let mark = control.resumes;
        for _ in 0..2 {
            control.is_paused = true;
            control.resume();
            assert!(control.resumes > mark, "a failure ends");
            assert!(!control.has_accepted(mark));
        }
        control.resume();
        assert!(control.has_accepted(mark));
        assert!(!control.has_accepted(control.resumes), "a later mark counts");
    }
}
