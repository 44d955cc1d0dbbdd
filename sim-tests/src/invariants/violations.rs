//! The first violation of each invariant in a run.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::event_log::ViolationPrinter;
use crate::explain::{EventCategory, Lane, Timeline};
use crate::time::{elapsed, format_time};

/// The violations found so far. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Violations {
    found: Arc<Mutex<BTreeMap<&'static str, String>>>,
    /// The sink for the violations of a run. A check that is only tried has none, and no time.
    outputs: Option<(Timeline, ViolationPrinter)>,
    /// The cluster in which the violations occur, if the run has several.
    cluster: Option<&'static str>,
}

impl Violations {
    pub(super) fn of_run(timeline: Timeline, printer: ViolationPrinter) -> Self {
        Self { outputs: Some((timeline, printer)), ..Self::default() }
    }

    /// Returns a handle that adds the name of a cluster to the violations that it records.
    pub(super) fn in_cluster(&self, name: &'static str) -> Self {
        Self { cluster: Some(name), ..self.clone() }
    }

    /// Records a violation, if it is the first of its invariant.
    pub(super) fn record(&self, invariant: &'static str, mut detail: String) {
        let mut found = self.lock();
        let Entry::Vacant(slot) = found.entry(invariant) else { return };
        if let Some(cluster) = self.cluster {
            detail = format!("in {cluster}: {detail}");
        }
        if let Some((timeline, printer)) = &self.outputs {
            timeline.record(Lane::World, EventCategory::Violation, None, || {
                format!("{invariant}: {detail}")
            });
            printer.print(invariant, &detail);
            detail = format!("at {}: {detail}", format_time(elapsed()));
        }
        slot.insert(detail);
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<&'static str, String>> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::time::set_elapsed;

    #[test]
    fn first_violation_is_kept_with_its_time_and_cluster() {
        let violations = Violations::of_run(Timeline::default(), ViolationPrinter::default());
        set_elapsed(Duration::from_millis(2_500));
        violations.in_cluster("the target").record("NoPhantom", "a".to_owned());
        set_elapsed(Duration::from_secs(3));
        violations.record("NoPhantom", "b".to_owned());
        assert_eq!(violations.lock()["NoPhantom"], "at 2.500s: in the target: a");
    }
}
