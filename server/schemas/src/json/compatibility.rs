//! Checks that one JSON Schema accepts every value of another.
//!
//! The check errs towards incompatibility, with two exceptions that Confluent's registry makes
//! too: the reader may require a new property that has a default, and the alternatives of a
//! `oneOf` are taken to exclude each other.

use std::collections::{BTreeSet, HashMap, HashSet};

use jsonschema::Validator;
use serde_json::Value;

use super::graph::{Children, Graph, IN_PLACE, Subschema};
use super::keywords::{self, ARRAY, EVERY_TYPE, OBJECT, STRING, TypeSet, require};
use super::pattern;
use crate::error::Violation;
use crate::limits::COMPARISONS_MAX;

/// The depth of the recursion over pairs of subschemas.
const DEPTH_MAX: usize = 200;
/// The keywords that the writer must have exactly as the reader has them.
const CONDITIONAL: [&str; 3] = ["if", "then", "else"];
/// The keywords with a subschema for each property whose presence makes it apply.
const DEPENDENCIES: [&str; 2] = ["dependencies", "dependentSchemas"];

/// Returns the first incompatibility.
pub(super) fn check(reader: &Graph, writer: &Graph) -> Result<(), Violation> {
    let mut check = Check::new(&reader.nodes, &writer.nodes);
    if check.same(Graph::ROOT, Graph::ROOT) {
        return Ok(());
    }
    let result = check.accepts(Graph::ROOT, Graph::ROOT, EVERY_TYPE);
    if check.steps > COMPARISONS_MAX { Err(Violation::too_complex()) } else { result }
}

/// A claim that a reader's subschema accepts the values of some types of a writer's subschema.
type Claim = (usize, usize, TypeSet);

struct Check<'a> {
    reader: &'a [Subschema],
    writer: &'a [Subschema],
    /// The claims that are proven or being proven. Recursive schemas meet their own claim again.
    assumed: HashSet<Claim>,
    /// The same claims in order. A claim that fails withdraws those that may have relied on it.
    trail: Vec<Claim>,
    matchers: HashMap<&'a str, Option<Validator>>,
    steps: usize,
    depth: usize,
}

impl<'a> Check<'a> {
    fn new(reader: &'a [Subschema], writer: &'a [Subschema]) -> Self {
        Self {
            reader,
            writer,
            assumed: HashSet::new(),
            trail: Vec::new(),
            matchers: HashMap::new(),
            steps: 0,
            depth: 0,
        }
    }

    fn accepts(&mut self, reader: usize, writer: usize, types: TypeSet) -> Result<(), Violation> {
        let claim = (reader, writer, types);
        self.steps += 1;
        if !self.assumed.insert(claim) {
            return Ok(());
        }
        let mark = self.trail.len();
        self.trail.push(claim);
        let result = self.conjuncts(reader, writer, types);
        if result.is_err() {
            for claim in self.trail.drain(mark..) {
                self.assumed.remove(&claim);
            }
        }
        result
    }

    /// Proves each part of the reader's subschema on its own.
    fn conjuncts(&mut self, reader: usize, writer: usize, types: TypeSet) -> Result<(), Violation> {
        let schema = &self.reader[reader];
        self.implied(Demand::Own(reader), writer, types)?;
        for keyword in ["anyOf", "oneOf"] {
            if let Some(alternatives) = schema.children.get(keyword) {
                self.implied(Demand::Alternatives(keyword, alternatives), writer, types)?;
            }
        }
        self.descend(|check| {
            let mut parts = schema.all("$ref").values().chain(schema.all("allOf").values());
            parts.try_for_each(|part| check.accepts(*part, writer, types))
        })
    }

    /// Proves a demand from the writer's own keywords, from one of the subschemas that all of its
    /// values match, or from each of its alternatives.
    fn implied(
        &mut self,
        demand: Demand<'a>,
        writer: usize,
        types: TypeSet,
    ) -> Result<(), Violation> {
        let schema = &self.writer[writer];
        self.steps += keywords::weight(schema);
        let types = types & keywords::types(schema);
        if types == 0 {
            return Ok(());
        }
        // The alternatives of the writer's `anyOf` may overlap.
        let overlaps = schema.all("anyOf").len() > 1 && schema.all("oneOf").is_empty();
        require(!(overlaps && demand.is_exclusive()), "oneOf")?;
        self.descend(|check| {
            let mut result = match demand {
                Demand::Own(reader) => check.own_keywords(reader, writer, types),
                Demand::Alternatives(keyword, alternatives) => {
                    check.alternatives(keyword, alternatives, writer, types)
                }
            };
            for part in schema.all("$ref").values().chain(schema.all("allOf").values()) {
                result = result.or_else(|_| check.implied(demand, *part, types));
            }
            for keyword in ["anyOf", "oneOf"] {
                let Some(cases) = schema.children.get(keyword) else {
                    continue;
                };
                result = result.or_else(|_| {
                    cases.values().try_for_each(|case| check.implied(demand, *case, types))
                });
            }
            result
        })
    }

    /// Finds an alternative of the reader for each type of the writer.
    fn alternatives(
        &mut self,
        keyword: &str,
        alternatives: &Children,
        writer: usize,
        types: TypeSet,
    ) -> Result<(), Violation> {
        for kind in (0..TypeSet::BITS).map(|bit| 1 << bit).filter(|kind| types & kind != 0) {
            let mut result = require(false, keyword);
            for alternative in alternatives.values() {
                let outcome = self.accepts(*alternative, writer, kind);
                // An error that names a field says the most.
                if outcome.as_ref().err().is_none_or(|error| !error.field.is_empty()) {
                    result = outcome;
                }
                if result.is_ok() || self.steps > COMPARISONS_MAX {
                    break;
                }
            }
            result?;
        }
        Ok(())
    }

    fn own_keywords(
        &mut self,
        reader: usize,
        writer: usize,
        types: TypeSet,
    ) -> Result<(), Violation> {
        let demands = &self.reader[reader];
        let promises = &self.writer[writer];
        self.steps += keywords::weight(demands);
        keywords::compare(demands, promises, types)?;
        if let Some(excluded) = demands.child("not") {
            let is_met =
                promises.child("not").is_some_and(|own| self.excludes(excluded, own, types));
            require(is_met, "not")?;
        }
        if CONDITIONAL.iter().any(|keyword| demands.child(keyword).is_some()) {
            let is_met = CONDITIONAL.iter().all(|keyword| {
                match (demands.child(keyword), promises.child(keyword)) {
                    (Some(demand), Some(promise)) => self.same(demand, promise),
                    (demand, promise) => demand.is_none() && promise.is_none(),
                }
            });
            require(is_met, "if")?;
        }
        for (kind, keyword) in [(OBJECT, "unevaluatedProperties"), (ARRAY, "unevaluatedItems")] {
            if types & kind != 0 && demands.child(keyword).is_some() && !stands_alone(demands) {
                return require(self.same(reader, writer), keyword);
            }
        }
        if types & OBJECT != 0 {
            self.required(demands, promises)?;
            self.properties(demands, promises)?;
            self.property_names(demands, promises)?;
            self.dependencies(demands, promises)?;
        }
        if types & ARRAY != 0 {
            self.items(demands, promises)?;
            require(self.contains(demands, promises), "contains")?;
        }
        Ok(())
    }

    /// Checks that the writer's `not` covers every value of these types that the reader's does.
    fn excludes(&mut self, reader: usize, writer: usize, types: TypeSet) -> bool {
        if self.same(reader, writer) {
            return true;
        }
        let mut reverse =
            Check { steps: self.steps, depth: self.depth, ..Check::new(self.writer, self.reader) };
        let result = reverse.descend(|check| check.accepts(writer, reader, types));
        self.steps = reverse.steps;
        result.is_ok()
    }

    /// Checks that the reader's subschema for a keyword accepts the values of the writer's.
    fn widens(&mut self, reader: usize, writer: usize, types: TypeSet) -> bool {
        self.same(reader, writer) || self.accepts(reader, writer, types).is_ok()
    }

    fn property_names(&mut self, reader: &Subschema, writer: &Subschema) -> Result<(), Violation> {
        let Some(demand) = reader.child("propertyNames") else { return Ok(()) };
        let promise = writer.child("propertyNames").unwrap_or(Graph::ANYTHING);
        require(self.widens(demand, promise, STRING), "propertyNames")
    }

    fn dependencies(&mut self, reader: &Subschema, writer: &Subschema) -> Result<(), Violation> {
        for keyword in DEPENDENCIES {
            for (name, demand) in reader.all(keyword) {
                let promise = DEPENDENCIES.iter().find_map(|own| writer.all(own).get(name));
                let promise = promise.copied().unwrap_or(Graph::ANYTHING);
                require(self.widens(*demand, promise, OBJECT), keyword)
                    .map_err(|error| error.in_field(name))?;
            }
        }
        Ok(())
    }

    /// A wider subschema matches more items, which can only help to reach a minimum.
    fn contains(&mut self, reader: &Subschema, writer: &Subschema) -> bool {
        let Some(demand) = reader.child("contains") else { return true };
        let count = |schema: &Subschema, keyword: &str| schema.assertions.get(keyword)?.as_f64();
        let least = |schema: &Subschema| count(schema, "minContains").unwrap_or(1.0);
        let most = count(reader, "maxContains");
        if least(reader) <= 0.0 && most.is_none() {
            return true;
        }
        let Some(promise) = writer.child("contains") else { return false };
        least(reader) <= least(writer)
            && match most {
                Some(most) => {
                    count(writer, "maxContains").is_some_and(|own| own <= most)
                        && self.same(demand, promise)
                }
                None => self.widens(demand, promise, EVERY_TYPE),
            }
    }

    fn required(&self, reader: &Subschema, writer: &Subschema) -> Result<(), Violation> {
        let promised: HashSet<_> = keywords::names(writer.assertions.get("required")).collect();
        let has_default = |name: &str| {
            reader.all("properties").get(name).is_some_and(|node| self.reader[*node].has_default)
        };
        let mut demanded = keywords::names(reader.assertions.get("required"));
        match demanded.find(|name| !promised.contains(name) && !has_default(name)) {
            Some(name) => {
                Err(Violation::new("the reader requires it, but the writer does not")
                    .in_field(name))
            }
            None => Ok(()),
        }
    }

    fn properties(
        &mut self,
        reader: &'a Subschema,
        writer: &'a Subschema,
    ) -> Result<(), Violation> {
        let names = [reader, writer].into_iter().flat_map(|schema| schema.all("properties").keys());
        for name in names.collect::<BTreeSet<_>>() {
            let promises = self.property_schemas(writer, name);
            for demand in self.property_schemas(reader, name) {
                let mut result = Err(Violation::too_complex());
                for promise in &promises {
                    result = result.or_else(|_| self.accepts(demand, *promise, EVERY_TYPE));
                }
                result.map_err(|error| error.in_field(name))?;
            }
            if self.steps > COMPARISONS_MAX {
                return Err(Violation::too_complex());
            }
        }
        // The remaining names are those that neither side declares.
        let demands = reader.all("patternProperties");
        let promises = writer.all("patternProperties");
        let mut pairs = Vec::new();
        for (pattern, demand) in demands {
            match promises.get(pattern) {
                Some(promise) => pairs.push((*demand, *promise)),
                None => pairs.extend(
                    promises.values().chain([&other_properties(writer)]).map(|p| (*demand, *p)),
                ),
            }
        }
        let unmatched = promises.iter().filter(|(pattern, _)| !demands.contains_key(*pattern));
        pairs.extend(unmatched.map(|(_, promise)| (other_properties(reader), *promise)));
        pairs.push((other_properties(reader), other_properties(writer)));
        for (demand, promise) in pairs {
            self.accepts(demand, promise, EVERY_TYPE).map_err(|error| error.in_field("*"))?;
        }
        Ok(())
    }

    /// Returns the subschemas that apply to a property. There is at least one.
    fn property_schemas(&mut self, object: &'a Subschema, name: &str) -> Vec<usize> {
        let mut schemas = Vec::from_iter(object.all("properties").get(name).copied());
        for (pattern, schema) in object.all("patternProperties") {
            let states = pattern::states(pattern).active;
            self.steps += 1 + (pattern.len() + name.len() * states) / 64;
            if self.steps > COMPARISONS_MAX {
                break;
            }
            let matcher = self.matchers.entry(pattern).or_insert_with(|| pattern::matcher(pattern));
            if matcher.as_ref().is_some_and(|matcher| matcher.is_valid(&Value::from(name))) {
                schemas.push(*schema);
            }
        }
        if schemas.is_empty() {
            schemas.push(other_properties(object));
        }
        schemas
    }

    fn items(&mut self, reader: &Subschema, writer: &Subschema) -> Result<(), Violation> {
        let (demands, other_demand) = items(reader);
        let (promises, other_promise) = items(writer);
        let positions = demands.len().max(promises.len());
        for index in 0..=positions {
            let demand = demands.get(index).unwrap_or(&other_demand);
            let promise = promises.get(index).unwrap_or(&other_promise);
            self.accepts(*demand, *promise, EVERY_TYPE).map_err(|error| {
                if index < positions { error.in_item(index) } else { error.in_field("[]") }
            })?;
        }
        Ok(())
    }

    /// Checks that two subschemas have the same keywords at every level.
    fn same(&mut self, reader: usize, writer: usize) -> bool {
        let mut seen = HashSet::new();
        let mut pending = vec![(reader, writer)];
        while let Some(pair) = pending.pop() {
            if !seen.insert(pair) {
                continue;
            }
            let left = &self.reader[pair.0];
            let right = &self.writer[pair.1];
            self.steps += keywords::weight(left);
            if self.steps > COMPARISONS_MAX
                || left.assertions != right.assertions
                || !left.children.keys().eq(right.children.keys())
            {
                return false;
            }
            for (left, right) in left.children.values().zip(right.children.values()) {
                if !left.keys().eq(right.keys()) {
                    return false;
                }
                pending.extend(left.values().copied().zip(right.values().copied()));
            }
        }
        true
    }

    /// Runs `prove` one level deeper. Reaching a limit fails the whole check.
    fn descend(
        &mut self,
        prove: impl FnOnce(&mut Self) -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        if self.depth == DEPTH_MAX {
            self.steps += COMPARISONS_MAX;
        }
        if self.steps > COMPARISONS_MAX {
            return Err(Violation::too_complex());
        }
        self.depth += 1;
        let result = prove(self);
        self.depth -= 1;
        result
    }
}

/// One part of a reader's subschema.
#[derive(Clone, Copy)]
enum Demand<'a> {
    /// Its keywords other than `$ref`, `allOf`, `anyOf` and `oneOf`.
    Own(usize),
    /// Its `anyOf` or `oneOf`.
    Alternatives(&'a str, &'a Children),
}

impl Demand<'_> {
    fn is_exclusive(self) -> bool {
        matches!(self, Self::Alternatives("oneOf", alternatives) if alternatives.len() > 1)
    }
}

/// Tells whether the `unevaluated` keywords of a subschema depend on no other subschema, so that
/// they mean the same as the `additional` ones.
fn stands_alone(schema: &Subschema) -> bool {
    IN_PLACE.iter().chain(&["contains"]).all(|keyword| schema.all(keyword).is_empty())
}

fn unevaluated(schema: &Subschema, keyword: &str) -> usize {
    match schema.child(keyword) {
        Some(child) if stands_alone(schema) => child,
        Some(_) | None => Graph::ANYTHING,
    }
}

fn other_properties(object: &Subschema) -> usize {
    let additional = object.child("additionalProperties");
    additional.unwrap_or_else(|| unevaluated(object, "unevaluatedProperties"))
}

/// Returns the subschemas of an array's first items, and the subschema of its other items.
fn items(array: &Subschema) -> (Vec<usize>, usize) {
    let (first, other) = match array.child("items") {
        None if !array.all("items").is_empty() => ("items", array.child("additionalItems")),
        other => ("prefixItems", other),
    };
    let other = other.unwrap_or_else(|| unevaluated(array, "unevaluatedItems"));
    (array.all(first).values().copied().collect(), other)
}
