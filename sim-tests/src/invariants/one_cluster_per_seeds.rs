//! OneClusterPerSeeds: nodes configured with the same seed nodes never bootstrap more than one
//! cluster.

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::ClusterId;

use super::Findings;

/// Remembers the id of the first cluster observed, to detect a second one.
#[derive(Debug, Default)]
pub(crate) struct OneClusterPerSeeds {
    first: Option<ClusterId>,
}

impl OneClusterPerSeeds {
    /// Checks the cluster id of a machine's view.
    pub(crate) fn on_view(&mut self, view: &View, findings: &Findings) {
        let Some(cluster) = view.cluster else { return };
        let first = *self.first.get_or_insert(cluster);
        if first != cluster {
            let detail = format!("two clusters were bootstrapped: {first} and {cluster}");
            findings.violated("OneClusterPerSeeds", detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, bootstrapped_view, violations_of};

    #[test]
    fn second_cluster_id_is_a_violation() {
        let mut clusters = OneClusterPerSeeds::default();
        let mut shown = |view| violations_of(|findings| clusters.on_view(&view, findings));
        assert_eq!(
            [bootstrapped_view(1, 7), View::default(), bootstrapped_view(2, 7)].map(&mut shown),
            [HOLDS; 3]
        );
        assert_eq!(shown(bootstrapped_view(1, 8)), ["OneClusterPerSeeds"]);
    }
}
