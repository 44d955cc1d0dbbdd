//! Lean plans: whole nodes with one feature, cheap enough for hundreds of them in every test run.
//!
//! Consecutive seeds take turns in their feature and in their first fault, so that a small sweep
//! has all of both.

use super::event::{CLASSES, Event};
use super::plan::{ClusterFault, ClusterPlan};
use super::swarm::{FEATURES, Feature, FeatureSet, SEGMENTS};
use crate::plan::SimRng;

/// RNG stream of a lean plan.
const STREAM: u64 = 17_300;
/// The time of the first fault. The cluster has stored its first messages by then.
const FIRST_FAULT_MS: u64 = 2_000;
/// A feature that takes no turn, because its final check waits for minutes.
const LEFT_OUT: &str = "load";
/// The cheap features, of which a plan gets a second one.
const SECOND: [&str; 5] = ["aimed", "overlap", "shards", "small-limits", SEGMENTS];

impl ClusterPlan {
    /// Reduces a basic plan to three nodes and few clients, and enables one or two features.
    pub(super) fn lean(mut self) -> Self {
        let mut rng = SimRng::new(self.seed, STREAM);
        let mut nodes = 3;
        if !self.faults.is_empty() {
            let class = (self.seed % CLASSES.len() as u64) as usize;
            let what = (CLASSES[class].sample)(&mut rng);
            nodes += usize::from(what.needs_four_nodes());
            self.faults.retain(|fault| fault.what != Event::Join && fault.at_ms >= FIRST_FAULT_MS);
            self.faults.insert(0, ClusterFault { at_ms: FIRST_FAULT_MS, what });
        }
        self.starts_ms = vec![0; nodes];
        self.upgrades_ms.truncate(nodes);
        self.age_ms = 0;
        self.clients = 1;
        self.change_pause_ms = self.change_pause_ms.max(1_000);
        self.is_lean = true;

        let turns: Vec<_> = features_with_turns().map(|feature| feature.name).collect();
        let names = [turns[(self.seed % turns.len() as u64) as usize], rng.pick(&SECOND)];
        let features = FeatureSet::matching(|feature| names.contains(&feature.name));
        self.with_features(features).with_one_ending()
    }
}

fn features_with_turns() -> impl Iterator<Item = &'static Feature> {
    FEATURES.iter().filter(|feature| feature.percent > 0 && feature.name != LEFT_OUT)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::worlds::cluster::event::classes;

    #[test]
    fn hundred_seeds_have_every_feature_and_fault_class() {
        let lean = |seed| ClusterPlan::short_of_seed(seed, None, false).lean();
        let plans: Vec<_> = (0..100).map(lean).collect();
        for feature in features_with_turns() {
            assert!(plans.iter().any(feature.is_on), "{}", feature.name);
        }
        let faults = plans.iter().flat_map(|plan| &plan.faults);
        let planned: BTreeSet<_> = faults.map(|fault| fault.what.class()).collect();
        assert!(classes().iter().all(|class| planned.contains(class)));
        assert!(plans.iter().all(|plan| plan.starts_ms.len() >= 3 && plan.validate().is_ok()));
    }
}
