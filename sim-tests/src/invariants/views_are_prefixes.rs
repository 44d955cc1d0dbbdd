//! ViewsArePrefixes: all nodes have the same view at the same metadata version.

use std::collections::BTreeMap;

use sprawl_core::cluster::metadata::{Fingerprint, View};
use sprawl_core::ids::ChangeIndex;

use super::Findings;

/// Remembers the fingerprints of the observed views.
#[derive(Debug, Default)]
pub(crate) struct ViewsArePrefixes {
    /// The fingerprint state of each machine's latest view.
    latest: BTreeMap<usize, Fingerprint>,
    /// The fingerprint of each version seen on any machine.
    versions: BTreeMap<ChangeIndex, u64>,
    /// Number of comparisons made.
    pub(crate) compared: u64,
}

impl ViewsArePrefixes {
    /// Checks a machine's view against other views of the same metadata version. Returns whether
    /// the version is seen for the first time.
    pub(crate) fn on_view(&mut self, machine: usize, view: &View, findings: &Findings) -> bool {
        let found = self.latest.entry(machine).or_default().of(view);
        let Some(known) = self.versions.insert(view.version, found) else { return true };
        self.compared += 1;
        if known != found {
            let detail = format!("two nodes have different views of version {}", view.version);
            findings.violated("ViewsArePrefixes", detail);
        }
        false
    }

    /// Forgets all versions after an unsafe recovery, which discards the other nodes' histories.
    pub(crate) fn on_unsafe_recovery(&mut self) {
        self.versions.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, bootstrapped_view, violations_of};

    #[test]
    fn views_of_one_version_must_match_until_unsafe_recovery() {
        let mut views = ViewsArePrefixes::default();
        let mut shown =
            |machine, view| violations_of(|findings| views.on_view(machine, &view, findings));
        assert_eq!([0, 1].map(|machine| shown(machine, bootstrapped_view(1, 7))), [HOLDS; 2]);
        assert_eq!(shown(1, bootstrapped_view(2, 8)), HOLDS);
        assert_eq!(shown(0, bootstrapped_view(2, 7)), ["ViewsArePrefixes"]);
        assert_eq!(views.compared, 2);
        views.on_unsafe_recovery();
        assert_eq!(
            violations_of(|findings| views.on_view(0, &bootstrapped_view(2, 9), findings)),
            HOLDS
        );
    }
}
