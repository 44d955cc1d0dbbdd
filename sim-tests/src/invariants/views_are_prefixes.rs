//! ViewsArePrefixes: one version of the metadata is one view, on all nodes.

use std::collections::BTreeMap;

use sprawl_core::cluster::metadata::{Fingerprint, View};
use sprawl_core::ids::ChangeIndex;

use super::Findings;

/// Remembers the views that were shown.
#[derive(Debug, Default)]
pub(crate) struct ViewsArePrefixes {
    /// What each machine has shown last.
    shown: BTreeMap<usize, Fingerprint>,
    /// The fingerprint of each version that any has shown.
    versions: BTreeMap<ChangeIndex, u64>,
    /// How often one was compared with another.
    pub(crate) compared: u64,
}

impl ViewsArePrefixes {
    /// A machine shows a view; says whether it is the first of its version.
    pub(crate) fn shown(&mut self, machine: usize, view: &View, findings: &Findings) -> bool {
        let found = self.shown.entry(machine).or_default().of(view);
        let Some(known) = self.versions.insert(view.version, found) else { return true };
        self.compared += 1;
        if known != found {
            let detail = format!("two nodes have different views of version {}", view.version);
            findings.violated("ViewsArePrefixes", detail);
        }
        false
    }

    /// An operator has chosen one history to go on with: what others showed is not of it.
    pub(crate) fn recovered(&mut self) {
        self.versions.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::samples::{HOLDS, broken, founded};

    #[test]
    fn a_version_is_one_view_until_an_operator_decides() {
        let mut views = ViewsArePrefixes::default();
        let mut shown = |machine, view| broken(|findings| views.shown(machine, &view, findings));
        assert_eq!([0, 1].map(|machine| shown(machine, founded(1, 7))), [HOLDS; 2]);
        assert_eq!(shown(1, founded(2, 8)), HOLDS);
        assert_eq!(shown(0, founded(2, 7)), ["ViewsArePrefixes"]);
        assert_eq!(views.compared, 2);
        views.recovered();
        assert_eq!(broken(|findings| views.shown(0, &founded(2, 9), findings)), HOLDS);
    }
}
