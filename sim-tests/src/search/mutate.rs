//! Coverage-guided mutation of plans, after Zalewski's AFL (hit counts are compared by order of
//! magnitude).
//!
//! Plans that reached new coverage are kept in a pool. A mutation removes, duplicates or retargets
//! a fault, moves two faults close together, or splices in the faults of another plan.

use std::collections::BTreeSet;

use serde_json::Value;

use super::case::TestCase;
use super::shrink::SELECTOR_FIELDS;
use crate::coverage::CoverageCounts;
use crate::plan::SimRng;

/// Maximum number of faults in a mutated plan.
const FAULTS_MAX: usize = 64;
/// Maximum time between two faults after a mutation has moved them close together.
const CLOSE_MS: u64 = 500;

/// The plans of one world that each reached new coverage.
#[derive(Debug, Default)]
pub(crate) struct PlanPool {
    plans: Vec<Value>,
    seen: BTreeSet<(&'static str, &'static str, u32)>,
}

impl PlanPool {
    /// Adds a plan to the pool if its run reached new coverage. Returns whether it did.
    pub(crate) fn add_if_new(&mut self, case: &TestCase, coverage_counts: &CoverageCounts) -> bool {
        let before = self.seen.len();
        self.seen.extend(coverage_counts.signature());
        let is_new = self.seen.len() > before;
        if is_new {
            self.plans.push(serde_json::to_value(case).expect("a plan serializes to JSON"));
        }
        is_new
    }

    /// Returns a mutation of the pooled plans that runs with `seed`, or `None` if the pool is empty
    /// or the result is not a valid plan.
    pub(crate) fn mutate(&self, seed: u64) -> Option<TestCase> {
        let mut rng = SimRng::new(seed, 30_000);
        let mut plan = self.pick(&mut rng)?.clone();
        let other = self.pick(&mut rng)?;
        let length = plan.get("chaos_ms")?.as_u64()?;
        let faults = plan.get_mut("faults")?.as_array_mut()?;
        for _ in 0..rng.range(1, 4) {
            mutate_faults(faults, other.get("faults")?.as_array()?, length, &mut rng);
        }
        faults.truncate(FAULTS_MAX);
        faults.sort_by_key(fault_time);
        let mut case: TestCase = serde_json::from_value(plan).ok()?;
        case.prune_faults();
        *case.seed_mut() = seed;
        Some(case)
    }

    fn pick(&self, rng: &mut SimRng) -> Option<&Value> {
        let last = self.plans.len().checked_sub(1)?;
        self.plans.get(rng.range(0, last as u64) as usize)
    }
}

/// Applies one random mutation to `faults`, in a fault phase of `length` milliseconds.
fn mutate_faults(faults: &mut Vec<Value>, others: &[Value], length: u64, rng: &mut SimRng) {
    let mutation = if faults.is_empty() { 0 } else { rng.range(0, 4) };
    let number = |some: &[Value], rng: &mut SimRng| {
        let last = some.len().saturating_sub(1);
        rng.range(0, last as u64) as usize
    };
    match mutation {
        // Crossover: keep this plan's faults before a random time, and take the other plan's after
        // it.
        0 => {
            let from = rng.range(0, length);
            faults.retain(|fault| fault_time(fault) < from);
            faults.extend(others.iter().filter(|fault| fault_time(fault) >= from).cloned());
        }
        1 => {
            faults.remove(number(faults, rng));
        }
        2 => {
            let mut duplicate = faults[number(faults, rng)].clone();
            duplicate["at_ms"] = rng.range(0, length).into();
            faults.push(duplicate);
        }
        3 => {
            let near = fault_time(&faults[number(faults, rng)]);
            let moved = number(faults, rng);
            faults[moved]["at_ms"] = rng.range(near.saturating_sub(CLOSE_MS), near).into();
        }
        // Pick another target, such as another node or entry.
        _ => {
            let chosen = number(faults, rng);
            let what = faults[chosen].get_mut("what").and_then(Value::as_object_mut);
            let fields = what.and_then(|what| what.values_mut().next()?.as_object_mut());
            for (name, value) in fields.into_iter().flatten() {
                if SELECTOR_FIELDS.contains(&name.as_str()) && value.is_u64() {
                    *value = rng.range(0, 1 << 32).into();
                }
            }
        }
    }
}

fn fault_time(fault: &Value) -> u64 {
    fault.get("at_ms").and_then(Value::as_u64).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::coverage::{Coverage, Phase};
    use crate::search::case::{SeedSpec, WorldKind};

    fn case(seed: u64, kind: WorldKind) -> TestCase {
        SeedSpec::new(seed, kind).case()
    }

    fn coverage_with(times: u64) -> CoverageCounts {
        let mut coverage = Coverage::default();
        coverage.on_fault("pause", Duration::ZERO);
        (0..times).for_each(|_| coverage.on_phase(Phase::Trim, Duration::ZERO));
        coverage.counts()
    }

    #[test]
    fn plan_is_kept_only_for_new_coverage() {
        let mut pool = PlanPool::default();
        let one = case(1, WorldKind::Cluster);
        assert!(pool.add_if_new(&one, &coverage_with(1)));
        assert!(!pool.add_if_new(&one, &coverage_with(1)), "the coverage is not new");
        assert!(
            pool.add_if_new(&one, &coverage_with(8)),
            "8 hits are in a different bucket than 1"
        );
        assert!(!pool.add_if_new(&one, &coverage_with(9)), "9 hits are in the same bucket as 8");
        assert_eq!(pool.plans.len(), 2);
    }

    #[test]
    fn mutated_plans_are_valid_and_depend_on_the_seed() {
        for kind in [WorldKind::Node, WorldKind::Cluster] {
            let mut pool = PlanPool::default();
            assert!(pool.mutate(0).is_none());
            for seed in 0..20 {
                pool.add_if_new(&case(seed, kind), &coverage_with(1 << seed));
            }
            let mutated: Vec<TestCase> = (0..200).filter_map(|seed| pool.mutate(seed)).collect();
            assert_eq!(mutated.len(), 200, "every mutation is a valid plan");
            for case in &mutated {
                case.validate().expect("the plan is valid");
                assert!(case.size().0 <= FAULTS_MAX);
                let plan = serde_json::to_value(case).expect("a plan serializes to JSON");
                let times: Vec<u64> =
                    plan["faults"].as_array().expect("a list").iter().map(fault_time).collect();
                assert!(times.is_sorted(), "faults are sorted by time");
                let ends = plan["chaos_ms"].as_u64().expect("a number");
                assert!(times.iter().all(|at| *at <= ends), "no fault comes after healing");
            }
            assert_eq!(pool.mutate(7), pool.mutate(7), "the same seed gives the same plan");
            assert_ne!(mutated[7], mutated[8]);
        }
    }
}
