//! Coverage-guided mutation of plans, after Zalewski's AFL (hit counts are compared by order of
//! magnitude).
//!
//! Plans that reached new coverage are kept in a pool. A mutation removes, duplicates or retargets
//! a fault, moves two faults close together, or splices in the faults of another plan.

use std::collections::BTreeSet;

use serde_json::Value;

use super::case::Case;
use super::shrink::CHOICES;
use crate::coverage::Reached;
use crate::plan::Draw;

/// Maximum number of faults in a mutated plan.
const FAULTS_MAX: usize = 64;
/// Maximum distance between two faults that a mutation moves together.
const CLOSE_MS: u64 = 500;

/// The plans of one world that each reached new coverage.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    plans: Vec<Value>,
    seen: BTreeSet<(&'static str, &'static str, u32)>,
}

impl Pool {
    /// Adds a plan to the pool if its run reached new coverage. Returns whether it did.
    pub(crate) fn keep(&mut self, case: &Case, reached: &Reached) -> bool {
        let before = self.seen.len();
        self.seen.extend(reached.marks());
        let is_new = self.seen.len() > before;
        if is_new {
            self.plans.push(serde_json::to_value(case).expect("a plan serializes to JSON"));
        }
        is_new
    }

    /// Returns a mutation of the pooled plans that runs with `seed`, or `None` if the pool is empty
    /// or the result is not a valid plan.
    pub(crate) fn bred(&self, seed: u64) -> Option<Case> {
        let mut dice = Draw::new(seed, 30_000);
        let mut plan = self.pick(&mut dice)?.clone();
        let other = self.pick(&mut dice)?;
        let length = plan.get("chaos_ms")?.as_u64()?;
        let faults = plan.get_mut("faults")?.as_array_mut()?;
        for _ in 0..dice.range(1, 4) {
            change(faults, other.get("faults")?.as_array()?, length, &mut dice);
        }
        faults.truncate(FAULTS_MAX);
        faults.sort_by_key(at);
        let mut case: Case = serde_json::from_value(plan).ok()?;
        case.tidy();
        *case.seed_mut() = seed;
        Some(case)
    }

    fn pick(&self, dice: &mut Draw) -> Option<&Value> {
        let last = self.plans.len().checked_sub(1)?;
        self.plans.get(dice.range(0, last as u64) as usize)
    }
}

/// Applies one random mutation to `faults`, in a fault phase of `length` milliseconds.
fn change(faults: &mut Vec<Value>, others: &[Value], length: u64, dice: &mut Draw) {
    let way = if faults.is_empty() { 0 } else { dice.range(0, 4) };
    let number = |some: &[Value], dice: &mut Draw| {
        let last = some.len().saturating_sub(1);
        dice.range(0, last as u64) as usize
    };
    match way {
        // Crossover: keep this plan's faults before a random time, and take the other plan's after
        // it.
        0 => {
            let from = dice.range(0, length);
            faults.retain(|fault| at(fault) < from);
            faults.extend(others.iter().filter(|fault| at(fault) >= from).cloned());
        }
        1 => {
            faults.remove(number(faults, dice));
        }
        2 => {
            let mut again = faults[number(faults, dice)].clone();
            again["at_ms"] = dice.range(0, length).into();
            faults.push(again);
        }
        3 => {
            let near = at(&faults[number(faults, dice)]);
            let moved = number(faults, dice);
            faults[moved]["at_ms"] = dice.range(near.saturating_sub(CLOSE_MS), near).into();
        }
        // Pick another target, such as another node or entry.
        _ => {
            let chosen = number(faults, dice);
            let what = faults[chosen].get_mut("what").and_then(Value::as_object_mut);
            let fields = what.and_then(|what| what.values_mut().next()?.as_object_mut());
            for (name, value) in fields.into_iter().flatten() {
                if CHOICES.contains(&name.as_str()) && value.is_u64() {
                    *value = dice.range(0, 1 << 32).into();
                }
            }
        }
    }
}

fn at(fault: &Value) -> u64 {
    fault.get("at_ms").and_then(Value::as_u64).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::coverage::{Coverage, Phase};
    use crate::search::case::{Kind, Origin};

    fn case(seed: u64, kind: Kind) -> Case {
        Origin::new(seed, kind).case()
    }

    fn reached(times: u64) -> Reached {
        let mut coverage = Coverage::default();
        coverage.strikes("pause", Duration::ZERO);
        (0..times).for_each(|_| coverage.passes(Phase::Trim, Duration::ZERO));
        coverage.reached()
    }

    #[test]
    fn a_plan_is_kept_for_what_none_before_it_reached() {
        let (mut pool, one) = (Pool::default(), case(1, Kind::Cluster));
        assert!(pool.keep(&one, &reached(1)));
        assert!(!pool.keep(&one, &reached(1)), "the coverage is not new");
        assert!(pool.keep(&one, &reached(8)), "8 hits are in a different bucket than 1");
        assert!(!pool.keep(&one, &reached(9)), "9 hits are in the same bucket as 8");
        assert_eq!(pool.plans.len(), 2);
    }

    #[test]
    fn what_is_bred_is_run_and_is_another_plan() {
        for kind in [Kind::Node, Kind::Cluster] {
            let mut pool = Pool::default();
            assert!(pool.bred(0).is_none());
            for seed in 0..20 {
                pool.keep(&case(seed, kind), &reached(1 << seed));
            }
            let bred: Vec<Case> = (0..200).filter_map(|seed| pool.bred(seed)).collect();
            assert_eq!(bred.len(), 200, "every mutation is a valid plan");
            for case in &bred {
                case.is_run().expect("the plan is valid");
                assert!(case.size().0 <= FAULTS_MAX);
                let plan = serde_json::to_value(case).expect("a plan serializes to JSON");
                let times: Vec<u64> =
                    plan["faults"].as_array().expect("a list").iter().map(at).collect();
                assert!(times.is_sorted(), "faults are sorted by time");
                let ends = plan["chaos_ms"].as_u64().expect("a number");
                assert!(times.iter().all(|at| *at <= ends), "no fault comes after healing");
            }
            assert_eq!(pool.bred(7), pool.bred(7), "the same seed gives the same plan");
            assert_ne!(bred[7], bred[8]);
        }
    }
}
