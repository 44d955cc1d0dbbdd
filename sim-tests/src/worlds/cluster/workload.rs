//! The message features that a cluster's clients use. Each feature is off in half of the seeds and
//! has its own RNG stream.

use serde::{Deserialize, Serialize};

use super::plan::ClusterPlan;
use crate::plan::{Filter, SimRng};

/// RNG stream of the first feature; the others follow.
const FIRST_STREAM: u64 = 11_000;
/// Number of distinct keys: `k0`, `k1` and so on.
pub(super) const KEYS: u64 = 3;

/// The share of messages that have each attribute, in percent, and the pipelined publisher.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Workload {
    pub(crate) keys: u64,
    pub(crate) delays: u64,
    pub(crate) ttls: u64,
    pub(crate) priorities: u64,
    /// Percentage of messages with a content type and the header that filters test.
    pub(crate) headers: u64,
    /// Percentage of messages with a header that makes subscribers nack every delivery.
    pub(crate) poison: u64,
    pub(crate) pipeline: Option<Pipeline>,
}

/// A publisher that sends bursts of one key through one node without waiting for responses.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Pipeline {
    pub(crate) topic: u64,
    /// Most messages in a burst.
    pub(crate) depth: u64,
    /// Longest gap between two messages of a burst.
    pub(crate) gap_ms: u64,
}

/// Adds a feature to a plan.
type Feature = fn(&mut ClusterPlan, &mut SimRng);

const FEATURES: [Feature; 8] = [
    |plan, rng| plan.workload.keys = rng.pick(&[30, 100]),
    |plan, rng| plan.workload.delays = rng.pick(&[5, 30]),
    |plan, rng| plan.workload.ttls = rng.pick(&[5, 30]),
    |plan, rng| plan.workload.priorities = rng.pick(&[5, 30, 100]),
    filters,
    |plan, rng| plan.workload.poison = rng.pick(&[1, 5]),
    |plan, rng| {
        plan.subscribers.iter_mut().for_each(|one| one.rejects_percent = rng.pick(&[1, 10]))
    },
    pipeline,
];

/// Adds the message features that the plan's seed enables.
pub(super) fn add_features(plan: &mut ClusterPlan) {
    for (stream, feature) in (FIRST_STREAM..).zip(FEATURES) {
        let mut rng = SimRng::new(plan.seed, stream);
        if rng.percent(50) {
            feature(plan, &mut rng);
        }
    }
}

/// Gives random filters to all subscribers but the first, which stays unfiltered so that the run
/// has enough deliveries to check.
fn filters(plan: &mut ClusterPlan, rng: &mut SimRng) {
    plan.workload.headers = rng.pick(&[50, 90]);
    for subscriber in plan.subscribers.iter_mut().skip(1) {
        let last = rng.range(0, KEYS - 1);
        subscriber.filter = Some(match rng.range(0, 3) {
            0 => Filter::Kinds(vec!["a".to_owned(), "b".to_owned()]),
            1 => Filter::NoKind,
            2 => Filter::KeyPrefix(format!("k{last}")),
            _ => Filter::Keys((0..=last).map(|key| format!("k{key}")).collect()),
        });
    }
}

fn pipeline(plan: &mut ClusterPlan, rng: &mut SimRng) {
    // Topics with even numbers may be compacted, which would remove all but a key's last message.
    let topic = rng.pick(&[1, 3, 5]);
    let depth = rng.range(3, 8);
    let gap_ms = rng.pick(&[0, 5, 100]);
    plan.workload.pipeline = Some(Pipeline { topic, depth, gap_ms });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_feature_is_on_in_some_seeds_and_off_in_others() {
        let plans: Vec<_> = (0..100).map(|seed| ClusterPlan::of_seed(seed, None, true)).collect();
        let uses: [fn(&ClusterPlan) -> bool; 8] = [
            |plan| plan.workload.keys > 0,
            |plan| plan.workload.delays > 0,
            |plan| plan.workload.ttls > 0,
            |plan| plan.workload.priorities > 0,
            |plan| plan.subscribers.iter().any(|one| one.filter.is_some()),
            |plan| plan.workload.poison > 0,
            |plan| plan.subscribers.iter().any(|one| one.rejects_percent > 0),
            |plan| plan.workload.pipeline.is_some(),
        ];
        for (feature, is_used) in uses.into_iter().enumerate() {
            let on = plans.iter().filter(|plan| is_used(plan)).count();
            assert!((20..75).contains(&on), "feature {feature} is on in {on} of 100");
        }
    }
}
