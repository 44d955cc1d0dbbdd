//! Shrinks a plan while it still reproduces a failure. Drops its workloads and features, applies
//! delta debugging (Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing Input",
//! 2002) to its lists, reduces its numbers, and repeats until nothing changes.
//!
//! Plans are treated as plain JSON. A field is optional if the plan still parses without it. Each
//! plan type lists its other shrinkable parts in a `ShrinkableParts`.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use serde_json::Value;

use crate::plan::ShrinkableParts;

/// Longest client pause that the shrinker sets when it reduces the workload, in milliseconds.
const PAUSE_MAX: u64 = 20_000;
/// Fault fields that select a target. They are not magnitudes, and are not shrunk.
pub(crate) const SELECTOR_FIELDS: [&str; 5] = ["node", "pick", "draw", "repeat", "point"];

/// Runs candidate plans, and returns the first that still reproduces the failure, exactly as it was
/// run.
pub(crate) trait Oracle {
    fn first_failing(&mut self, plans: Vec<Value>) -> Option<Value>;

    /// Returns a plan as it would run, with defaults for omitted fields; `None` if it is invalid.
    fn complete(&self, plan: &Value) -> Option<Value>;

    /// Whether the search budget is used up.
    fn is_exhausted(&self) -> bool;
}

/// The result of shrinking.
pub(crate) struct Shrunk {
    /// The smallest failing plan found.
    pub(crate) plan: Value,
    /// The optional fields that were dropped.
    pub(crate) dropped: BTreeSet<String>,
    /// The part that was being shrunk when the budget ran out; `None` if no step was left to try.
    pub(crate) interrupted_at: Option<String>,
}

/// Shrinks a failing plan.
pub(crate) fn shrink(plan: Value, parts: &ShrinkableParts, oracle: &mut impl Oracle) -> Shrunk {
    let mut search = Shrinker { plan, oracle, dropped: BTreeSet::new(), interrupted_at: None };
    loop {
        let before = search.plan.clone();
        // Workloads and the duration come first, because they make every later run cheaper.
        let (features, details) =
            search.optional_fields().into_iter().partition(|field| is_top_level(field));
        search.drop_fields(features);
        search.shrink_number("/chaos_ms", 0);
        for (list, min) in parts.lists {
            search.shrink_list(list, *min);
        }
        search.drop_fields(details);
        for option in parts.options {
            search.set(option, Value::Null);
        }
        for (number, min) in parts.numbers {
            search.shrink_number(number, *min);
        }
        for list in parts.magnitudes {
            search.shrink_magnitudes(list);
        }
        for pause in parts.pauses {
            for target in search.expand_pattern(pause) {
                search.lengthen_pause(&target);
            }
        }
        if search.plan == before || search.interrupted_at.is_some() {
            let Shrinker { plan, dropped, interrupted_at, .. } = search;
            return Shrunk { plan, dropped, interrupted_at };
        }
    }
}

/// Whether a field belongs to the plan itself, or to the cluster of a mass-failure plan.
fn is_top_level(field: &str) -> bool {
    field.strip_prefix("/cluster").unwrap_or(field).matches('/').count() == 1
}

struct Shrinker<'a, O> {
    plan: Value,
    oracle: &'a mut O,
    dropped: BTreeSet<String>,
    interrupted_at: Option<String>,
}

impl<O: Oracle> Shrinker<'_, O> {
    /// Returns the fields that the plan may omit, the largest first. `*` stands for every element
    /// of a list.
    fn optional_fields(&self) -> Vec<String> {
        let mut fields = BTreeSet::new();
        collect_fields(&self.plan, "", &mut fields);
        // A field is dropped only once: its default may be a number that a later step reduces.
        let fields = fields.difference(&self.dropped).cloned();
        let mut fields: Vec<_> =
            fields.filter(|field| self.without(std::slice::from_ref(field)).is_some()).collect();
        let size = |field: &String| self.plan.pointer(field).map(|value| value.to_string().len());
        fields.sort_by_cached_key(|field| Reverse(size(field)));
        fields
    }

    /// Returns the plan without some fields, or `None` if that is invalid or changes nothing.
    fn without(&self, fields: &[String]) -> Option<Value> {
        let mut plan = self.plan.clone();
        for field in fields {
            remove_field(&mut plan, &field.split('/').skip(1).collect::<Vec<_>>());
        }
        self.oracle.complete(&plan).filter(|plan| *plan != self.plan)
    }

    /// Drops as many of the fields as possible: all at once, or else each half in the same way.
    fn drop_fields(&mut self, mut fields: Vec<String>) {
        fields.retain(|field| self.without(std::slice::from_ref(field)).is_some());
        if self.try_candidates(&fields.join(", "), self.without(&fields).into_iter().collect()) {
            self.dropped.extend(fields);
        } else if fields.len() > 1 {
            let second_half = fields.split_off(fields.len() / 2);
            self.drop_fields(fields);
            self.drop_fields(second_half);
        }
    }

    /// Returns the plan with `value` at `pointer`, or `None` if that changes nothing.
    fn with(&self, pointer: &str, value: Value) -> Option<Value> {
        let mut plan = self.plan.clone();
        let target = plan.pointer_mut(pointer)?;
        if *target == value {
            return None;
        }
        *target = value;
        Some(plan)
    }

    /// Adopts the first candidate that still fails. Returns whether there was one.
    fn try_candidates(&mut self, part: &str, plans: Vec<Value>) -> bool {
        if plans.is_empty() || self.interrupted_at.is_some() {
            return false;
        }
        let found =
            if self.oracle.is_exhausted() { None } else { self.oracle.first_failing(plans) };
        if found.is_none() && self.oracle.is_exhausted() {
            self.interrupted_at = Some(part.to_owned());
        }
        found.map(|plan| self.plan = plan).is_some()
    }

    fn set(&mut self, pointer: &str, value: Value) -> bool {
        let plans = self.with(pointer, value).into_iter().collect();
        self.try_candidates(pointer, plans)
    }

    /// Expands a pattern with `*` to JSON pointers.
    fn expand_pattern(&self, pattern: &str) -> Vec<String> {
        match pattern.split_once("/*") {
            None => vec![pattern.to_owned()],
            Some((list, rest)) => {
                (0..self.elements(list).len()).map(|at| format!("{list}/{at}{rest}")).collect()
            }
        }
    }

    /// Returns the elements of a list, or the values of a map.
    fn elements(&self, pointer: &str) -> Vec<Value> {
        match self.plan.pointer(pointer) {
            Some(Value::Object(map)) => map.values().cloned().collect(),
            list => list.and_then(Value::as_array).cloned().unwrap_or_default(),
        }
    }

    /// Removes chunks of a list: first halves, then smaller chunks, down to single elements.
    fn shrink_list(&mut self, pointer: &str, min: usize) {
        let mut size = self.elements(pointer).len().div_ceil(2);
        while size > 0 {
            let all = self.elements(pointer);
            let without = |at: usize| {
                let removed = at..all.len().min(at + size);
                if all.len() - removed.len() < min {
                    return None;
                }
                let mut left = self.plan.pointer(pointer)?.clone();
                let mut positions = 0..;
                let mut is_kept = || positions.next().is_some_and(|at| !removed.contains(&at));
                match &mut left {
                    Value::Object(map) => map.retain(|_, _| is_kept()),
                    list => list.as_array_mut()?.retain(|_| is_kept()),
                }
                self.with(pointer, left)
            };
            let plans: Vec<Value> = (0..all.len()).step_by(size).filter_map(without).collect();
            if !self.try_candidates(pointer, plans) {
                size /= 2;
            }
            size = size.min(self.elements(pointer).len());
        }
    }

    /// Reduces a number: tries the minimum first, then bisects between it and the current value.
    fn shrink_number(&mut self, pointer: &str, min: u64) {
        let current = |plan: &Value| plan.pointer(pointer).and_then(Value::as_u64);
        let Some(mut high) = current(&self.plan).filter(|&high| high > min) else { return };
        if self.set(pointer, min.into()) {
            return;
        }
        let mut low = min;
        while high - low > (high / 8).max(1) {
            let middle = low + (high - low) / 2;
            if self.set(pointer, middle.into()) {
                high = current(&self.plan).unwrap_or(middle);
            } else {
                low = middle;
            }
        }
    }

    /// Reduces every number inside the elements of a list.
    fn shrink_magnitudes(&mut self, pointer: &str) {
        let mut numbers = Vec::new();
        for (at, element) in self.elements(pointer).iter().enumerate() {
            collect_numbers(element, &format!("{pointer}/{at}"), &mut numbers);
        }
        for number in numbers {
            self.shrink_number(&number, 0);
        }
    }

    fn lengthen_pause(&mut self, pointer: &str) {
        let Some(current) = self.plan.pointer(pointer).and_then(Value::as_u64) else { return };
        for times in [64, 8, 2] {
            let longer = (current * times).min(PAUSE_MAX);
            if longer > current && self.set(pointer, longer.into()) {
                return;
            }
        }
    }
}

/// Collects the patterns of all fields inside `value`, at any depth.
fn collect_fields(value: &Value, pattern: &str, fields: &mut BTreeSet<String>) {
    for element in value.as_array().into_iter().flatten() {
        collect_fields(element, &format!("{pattern}/*"), fields);
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        let pattern = format!("{pattern}/{name}");
        collect_fields(field, &pattern, fields);
        fields.insert(pattern);
    }
}

fn remove_field(value: &mut Value, path: &[&str]) {
    match (value, path) {
        (Value::Object(fields), [name]) => drop(fields.remove(*name)),
        (Value::Object(fields), [name, rest @ ..]) => {
            fields.get_mut(*name).into_iter().for_each(|field| remove_field(field, rest));
        }
        (Value::Array(all), [_, rest @ ..]) => {
            all.iter_mut().for_each(|one| remove_field(one, rest))
        }
        _ => {}
    }
}

/// Collects the pointers of all numbers inside `value`, except selector fields.
fn collect_numbers(value: &Value, pointer: &str, pointers: &mut Vec<String>) {
    match value {
        Value::Number(_) => pointers.push(pointer.to_owned()),
        Value::Array(all) => {
            for (at, one) in all.iter().enumerate() {
                collect_numbers(one, &format!("{pointer}/{at}"), pointers);
            }
        }
        Value::Object(all) => {
            for (name, one) in
                all.iter().filter(|(name, _)| !SELECTOR_FIELDS.contains(&name.as_str()))
            {
                collect_numbers(one, &format!("{pointer}/{name}"), pointers);
            }
        }
        Value::Null | Value::Bool(_) | Value::String(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const PARTS: ShrinkableParts = ShrinkableParts {
        lists: &[("/faults", 0), ("/starts_ms", 1)],
        options: &["/greedy"],
        numbers: &[("/clients", 1)],
        magnitudes: &["/faults", "/starts_ms"],
        pauses: &["/pause_ms", "/publishers/*/pause_ms"],
    };

    struct PredicateOracle<F> {
        fails: F,
        runs: u64,
        runs_max: u64,
    }

    #[test]
    fn map_keeps_only_the_entries_that_the_failure_needs() {
        let fails = |plan: &Value| plan["faults"]["b"] == 0 && plan["faults"]["e"] == 0;
        let mut oracle = PredicateOracle { fails, runs: 0, runs_max: 100 };
        let plan = json!({"faults": {"a": 0, "b": 0, "c": 0, "d": 0, "e": 0}});
        assert_eq!(shrink(plan, &PARTS, &mut oracle).plan, json!({"faults": {"b": 0, "e": 0}}));
    }

    impl<F: Fn(&Value) -> bool> Oracle for PredicateOracle<F> {
        fn first_failing(&mut self, plans: Vec<Value>) -> Option<Value> {
            self.runs += plans.len() as u64;
            plans.into_iter().find(|plan| (self.fails)(plan))
        }

        /// Only the fields that `with_features` adds are optional.
        fn complete(&self, tried: &Value) -> Option<Value> {
            let mut known = BTreeSet::new();
            let mut found = BTreeSet::new();
            collect_fields(&plan(), "", &mut known);
            collect_fields(tried, "", &mut found);
            let is_empty = |list: &str| tried[list].as_array().is_some_and(Vec::is_empty);
            let may_lack = |field: &String| {
                field.starts_with("/faults/") && is_empty("faults")
                    || field.starts_with("/greedy/") && tried.get("greedy") == Some(&Value::Null)
            };
            known.difference(&found).all(may_lack).then(|| tried.clone())
        }

        fn is_exhausted(&self) -> bool {
            self.runs >= self.runs_max
        }
    }

    fn plan() -> Value {
        let fault = |at: u64| json!({"at_ms": at, "what": {"pause": {"node": 99, "for_ms": at}}});
        json!({
            "version": 7, "seed": 42, "chaos_ms": 60_000, "clients": 6, "pause_ms": 50,
            "publishers": [{"pause_ms": 10}, {"pause_ms": 19_000}],
            "greedy": {"connections": 9}, "starts_ms": [1, 2, 3, 4, 5],
            "faults": (1..60).map(|number| fault(number * 1_000)).collect::<Vec<_>>(),
        })
    }

    fn smallest(fails: impl Fn(&Value) -> bool) -> Value {
        shrink(plan(), &PARTS, &mut PredicateOracle { fails, runs: 0, runs_max: u64::MAX }).plan
    }

    fn with_features() -> Value {
        let mut plan = plan();
        plan["kafka"] = json!({"members": 2, "zombies": true});
        plan["mqtt"] = json!({"rivals": 2});
        plan["shards"] = json!(4);
        plan["publishers"][1]["batches"] = json!(true);
        plan
    }

    #[test]
    fn optional_fields_are_dropped_unless_the_failure_needs_them() {
        let fails = |plan: &Value| plan["kafka"]["members"] == 2;
        let mut oracle = PredicateOracle { fails, runs: 0, runs_max: u64::MAX };
        let small = shrink(with_features(), &PARTS, &mut oracle);
        let dropped = ["/kafka/zombies", "/mqtt", "/publishers/*/batches", "/shards"];
        assert_eq!(Vec::from_iter(small.dropped), dropped);
        assert_eq!(small.plan["kafka"], json!({"members": 2}));
        assert_eq!(small.interrupted_at, None);
    }

    #[test]
    fn workloads_are_dropped_first() {
        let mut oracle = PredicateOracle { fails: |_: &Value| true, runs: 0, runs_max: 1 };
        let small = shrink(with_features(), &PARTS, &mut oracle);
        assert_eq!(Vec::from_iter(small.dropped), ["/kafka", "/mqtt", "/shards"]);
        assert_eq!(small.plan["chaos_ms"], plan()["chaos_ms"]);
    }

    fn pauses(plan: &Value) -> Vec<u64> {
        let faults = plan["faults"].as_array().expect("a list");
        faults.iter().map(|fault| fault["what"]["pause"]["for_ms"].as_u64().expect("ms")).collect()
    }

    #[test]
    fn shrinks_to_the_two_faults_and_two_nodes_needed() {
        let fails = |plan: &Value| {
            let long = pauses(plan).into_iter().filter(|&ms| ms >= 7_000).count();
            long >= 2 && plan["starts_ms"].as_array().expect("a list").len() >= 2
        };
        let small = smallest(fails);
        assert!(fails(&small));
        let left = pauses(&small);
        assert_eq!(left.len(), 2);
        assert!(left.iter().all(|ms| (7_000..8_000).contains(ms)), "{left:?}");
        assert_eq!(small["starts_ms"], json!([0, 0]));
        assert_eq!(small["clients"], 1);
        assert_eq!(small["greedy"], Value::Null);
        assert_eq!(small["chaos_ms"], 0);
        assert_eq!(small["pause_ms"], PAUSE_MAX);
        assert_eq!(small["publishers"], json!([{"pause_ms": PAUSE_MAX}, {"pause_ms": PAUSE_MAX}]));
    }

    #[test]
    fn selectors_version_and_seed_are_not_shrunk() {
        let small = smallest(|plan| !pauses(plan).is_empty());
        assert_eq!(small["faults"][0]["what"]["pause"], json!({"node": 99, "for_ms": 0}));
        assert_eq!((&small["version"], &small["seed"]), (&json!(7), &json!(42)));
    }

    #[test]
    fn minimal_plan_is_unchanged() {
        assert_eq!(smallest(|tried| *tried == plan()), plan());
    }

    #[test]
    fn exhausted_budget_returns_the_smallest_plan_so_far() {
        let mut oracle = PredicateOracle { fails: |_: &Value| true, runs: 0, runs_max: 1 };
        let Shrunk { plan: small, interrupted_at, .. } = shrink(plan(), &PARTS, &mut oracle);
        assert_eq!(interrupted_at.as_deref(), Some("/faults"));
        assert_eq!(small["chaos_ms"], 0);
        assert_eq!(small["faults"], plan()["faults"]);
        assert_eq!(oracle.runs, 1);
    }
}
