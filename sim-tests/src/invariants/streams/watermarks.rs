//! WatermarkNeverFalls, checked on the status that a job reports.

use std::collections::BTreeMap;

use crate::invariants::{Findings, wording};

/// The highest watermark that each job has reported.
#[derive(Debug, Default)]
pub(crate) struct WatermarkHistory(BTreeMap<&'static str, Option<i64>>);

impl WatermarkHistory {
    /// Checks a report. The requests for one job must not overlap.
    pub(crate) fn on_report(&mut self, job: &'static str, now: Option<i64>, findings: &Findings) {
        let highest = self.0.entry(job).or_default();
        if now < *highest {
            let detail = format!(
                "the watermark of {job} fell from {} to {}",
                wording::optional(*highest, "none"),
                wording::optional(now, "none")
            );
            findings.violated("WatermarkNeverFalls", detail);
        }
        *highest = now.max(*highest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    #[test]
    fn watermark_neither_falls_nor_disappears() {
        let check = |reports: [Option<i64>; 3]| {
            let mut history = WatermarkHistory::default();
            violations_of(|findings| reports.map(|one| history.on_report("a", one, findings)))
        };
        assert_eq!(check([None, Some(1), Some(1)]), HOLDS);
        assert_eq!(check([None, Some(2), Some(1)]), ["WatermarkNeverFalls"]);
        assert_eq!(check([None, Some(1), None]), ["WatermarkNeverFalls"]);
    }
}
