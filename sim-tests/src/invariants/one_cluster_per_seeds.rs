//! OneClusterPerSeeds: nodes with the same seeds never bootstrap more than one cluster.

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::ClusterId;

use super::Findings;

/// Remembers the first cluster.
#[derive(Debug, Default)]
pub(crate) struct OneClusterPerSeeds {
    first: Option<ClusterId>,
}

impl OneClusterPerSeeds {
    /// Checks the cluster id of a machine's view.
    pub(crate) fn shown(&mut self, view: &View, findings: &Findings) {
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
    use crate::invariants::samples::{HOLDS, broken, founded};

    #[test]
    fn a_node_is_of_the_first_cluster_or_of_none() {
        let mut clusters = OneClusterPerSeeds::default();
        let mut shown = |view| broken(|findings| clusters.shown(&view, findings));
        assert_eq!([founded(1, 7), View::default(), founded(2, 7)].map(&mut shown), [HOLDS; 3]);
        assert_eq!(shown(founded(1, 8)), ["OneClusterPerSeeds"]);
    }
}
