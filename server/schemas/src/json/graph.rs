//! A JSON Schema as a graph of subschemas, with every `$ref` resolved.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ptr;

use jsonschema::Draft;
use referencing::Resolver;
use serde_json::{Map, Value};

use super::meter::Costs;
use super::pattern;
use crate::error::SchemaError;
use crate::limits::DECLARATIONS_MAX;

/// The length of a chain of subschemas that apply to the same value.
const CHAIN_MAX: usize = 32;
/// The subschemas that apply to one value, counting each once for every path to it.
const APPLIED_MAX: usize = 20_000;
/// The distinct patterns of a schema.
const PATTERNS_MAX: usize = 256;
/// The states of these patterns together.
const PATTERN_STATES_MAX: usize = 50_000;

/// The keywords that constrain a value and hold no subschema.
const ASSERTIONS: [&str; 20] = [
    "const",
    "dependentRequired",
    "enum",
    "exclusiveMaximum",
    "exclusiveMinimum",
    "maxContains",
    "maxItems",
    "maxLength",
    "maxProperties",
    "maximum",
    "minContains",
    "minItems",
    "minLength",
    "minProperties",
    "minimum",
    "multipleOf",
    "pattern",
    "required",
    "type",
    "uniqueItems",
];
/// The keywords whose subschemas apply to the same value as their parent.
pub(super) const IN_PLACE: [&str; 10] = [
    "$ref",
    "allOf",
    "anyOf",
    "dependencies",
    "dependentSchemas",
    "else",
    "if",
    "not",
    "oneOf",
    "then",
];
/// The keywords whose subschemas apply to the parts of a value.
const ON_PARTS: [&str; 10] = [
    "additionalItems",
    "additionalProperties",
    "contains",
    "items",
    "patternProperties",
    "prefixItems",
    "properties",
    "propertyNames",
    "unevaluatedItems",
    "unevaluatedProperties",
];
/// The keywords that hold their subschemas by name.
const BY_NAME: [&str; 4] = ["dependencies", "dependentSchemas", "patternProperties", "properties"];

/// The subschemas under one keyword: by name, by padded position, or one under the empty key.
pub(super) type Children = BTreeMap<String, usize>;

pub(super) struct Graph {
    pub(super) nodes: Vec<Subschema>,
    pub(super) costs: Costs,
}

#[derive(Default)]
pub(super) struct Subschema {
    /// The schema `false` has an empty `type`.
    pub(super) assertions: Map<String, Value>,
    pub(super) children: BTreeMap<&'static str, Children>,
    pub(super) has_default: bool,
}

impl Subschema {
    /// Returns the subschema of a keyword that holds a single one.
    pub(super) fn child(&self, keyword: &str) -> Option<usize> {
        self.children.get(keyword)?.get("").copied()
    }

    pub(super) fn all(&self, keyword: &str) -> &Children {
        static NONE: Children = Children::new();
        self.children.get(keyword).unwrap_or(&NONE)
    }

    /// Drops the keywords of other drafts and, up to draft 7, the keywords next to a `$ref`.
    fn drop_ignored_keywords(&mut self, draft: Draft) {
        let is_overridden = matches!(draft, Draft::Draft4 | Draft::Draft6 | Draft::Draft7)
            && self.child("$ref").is_some();
        let applies = |keyword: &str| match keyword {
            "$ref" => true,
            _ if is_overridden => false,
            "dependencies" | "dependentRequired" => true,
            _ => draft.is_known_keyword(keyword),
        };
        self.assertions.retain(|keyword, _| applies(keyword));
        self.children.retain(|keyword, _| applies(keyword));
    }
}

impl Graph {
    /// The index of the schema `true`, which stands for every absent subschema.
    pub(super) const ANYTHING: usize = 0;
    pub(super) const ROOT: usize = 1;

    /// Reads the subschemas that `root` can reach, and checks the limits on them.
    pub(super) fn build<'a>(
        root: &'a Value,
        resolver: Resolver<'a>,
        draft: Draft,
    ) -> Result<Self, SchemaError> {
        let mut builder = Builder::default();
        builder.nodes.push(Subschema::default());
        builder.nested(root, &resolver, draft)?;
        let mut drafts = Vec::new();
        while let Some((node, schema, resolver, draft)) = builder.pending.pop() {
            builder.nodes[node] = builder.read(schema, &resolver, draft)?;
            drafts.push((node, draft));
        }
        let mut nodes = builder.nodes;
        let costs = costs(&nodes)?;
        for (node, draft) in drafts {
            nodes[node].drop_ignored_keywords(draft);
        }
        Ok(Self { nodes, costs })
    }
}

#[derive(Default)]
struct Builder<'a> {
    nodes: Vec<Subschema>,
    by_address: HashMap<usize, usize>,
    pending: Vec<(usize, &'a Value, Resolver<'a>, Draft)>,
}

impl<'a> Builder<'a> {
    fn read(
        &mut self,
        schema: &'a Value,
        resolver: &Resolver<'a>,
        draft: Draft,
    ) -> Result<Subschema, SchemaError> {
        let mut node = Subschema::default();
        if schema == &Value::Bool(false) {
            node.assertions.insert("type".into(), Value::Array(Vec::new()));
        }
        for (key, value) in schema.as_object().into_iter().flatten() {
            let applicator = IN_PLACE.into_iter().chain(ON_PARTS).find(|keyword| keyword == key);
            match (key.as_str(), applicator) {
                ("default", _) => node.has_default = true,
                // Their targets depend on the path through the schema, so loops cannot be excluded.
                ("$dynamicRef" | "$recursiveRef", _) => {
                    return Err(SchemaError::new(format_args!("{key} is not supported; use $ref")));
                }
                ("$ref", _) => {
                    let uri =
                        value.as_str().ok_or_else(|| SchemaError::new("$ref must be a string"))?;
                    let resolved = resolver.lookup(uri).map_err(SchemaError::new)?;
                    let (target, resolver, draft) = resolved.into_inner();
                    let target = self.add(target, resolver, draft)?;
                    node.children.insert("$ref", [(String::new(), target)].into());
                }
                (_, Some(keyword)) => {
                    let children = self.children(keyword, value, resolver, draft)?;
                    if !children.is_empty() {
                        node.children.insert(keyword, children);
                    }
                }
                (key, None) if ASSERTIONS.contains(&key) => {
                    node.assertions.insert(key.to_owned(), value.clone());
                }
                _ => {}
            }
        }
        // Up to draft 7, `dependencies` also holds what is now `dependentRequired`.
        let dependencies =
            schema.get("dependencies").and_then(Value::as_object).into_iter().flatten();
        let lists = dependencies.filter(|(_, value)| value.is_array());
        let lists: Map<_, _> = lists.map(|(name, list)| (name.clone(), list.clone())).collect();
        if !lists.is_empty() {
            node.assertions.insert("dependentRequired".into(), lists.into());
        }
        Ok(node)
    }

    fn children(
        &mut self,
        keyword: &str,
        value: &'a Value,
        resolver: &Resolver<'a>,
        draft: Draft,
    ) -> Result<Children, SchemaError> {
        let schemas: Vec<_> = match value {
            Value::Object(named) if BY_NAME.contains(&keyword) => {
                named.iter().map(|(name, schema)| (name.clone(), schema)).collect()
            }
            Value::Array(list) => (0..).map(|index| format!("{index:06}")).zip(list).collect(),
            schema => vec![(String::new(), schema)],
        };
        schemas
            .into_iter()
            .filter(|(_, schema)| schema.is_object() || schema.is_boolean())
            .map(|(key, schema)| Ok((key, self.nested(schema, resolver, draft)?)))
            .collect()
    }

    /// Adds a subschema that is written inside of another, and may change the base URI.
    fn nested(
        &mut self,
        schema: &'a Value,
        resolver: &Resolver<'a>,
        draft: Draft,
    ) -> Result<usize, SchemaError> {
        let draft = draft.detect(schema);
        let resolver = resolver.in_subresource(draft.create_resource_ref(schema));
        self.add(schema, resolver.map_err(SchemaError::new)?, draft)
    }

    fn add(
        &mut self,
        schema: &'a Value,
        resolver: Resolver<'a>,
        draft: Draft,
    ) -> Result<usize, SchemaError> {
        let next = self.nodes.len();
        let node = *self.by_address.entry(ptr::from_ref(schema).addr()).or_insert(next);
        if node > DECLARATIONS_MAX {
            return Err(SchemaError::new(format_args!(
                "the schema has more than {DECLARATIONS_MAX} subschemas"
            )));
        }
        if node == next {
            self.nodes.push(Subschema::default());
            self.pending.push((node, schema, resolver, draft));
        }
        Ok(node)
    }
}

/// Checks the limits on chains and patterns, and returns the costs for the meter.
fn costs(nodes: &[Subschema]) -> Result<Costs, SchemaError> {
    let mut costs = Costs::default();
    let mut measured = vec![None; nodes.len()];
    let mut patterns = Patterns::default();
    for (index, node) in nodes.iter().enumerate() {
        let (_, applied) = measure(nodes, index, 1, &mut measured)?;
        let values = node.assertions.get("enum").and_then(Value::as_array).into_iter().flatten();
        // The validator finds strings by their hash.
        let searched = values.filter(|value| !value.is_string()).count();
        costs.subschemas = costs.subschemas.max(applied + searched);
        if let Some(Value::String(pattern)) = node.assertions.get("pattern") {
            costs.string_states = costs.string_states.max(patterns.add(pattern)?);
        }
        let names = node.all("patternProperties").keys().map(|pattern| patterns.add(pattern));
        costs.name_states = costs.name_states.max(names.sum::<Result<_, _>>()?);
    }
    costs.has_look_ahead = patterns.seen.iter().any(|one| pattern::has_look_ahead(one));
    if costs.has_look_ahead && patterns.seen.iter().any(|one| pattern::has_word_boundary(one)) {
        return Err(SchemaError::new("a schema cannot have both look-ahead and word boundaries"));
    }
    Ok(costs)
}

/// Returns the longest chain and the number of the subschemas that `node` applies to one value.
/// `level` is the position of `node` in the current chain, which a loop makes endless.
fn measure(
    nodes: &[Subschema],
    node: usize,
    level: usize,
    measured: &mut [Option<(usize, usize)>],
) -> Result<(usize, usize), SchemaError> {
    let (mut chain, mut applied) = measured[node].unwrap_or((1, 1));
    if level + chain - 1 > CHAIN_MAX {
        return Err(SchemaError::new(format_args!(
            "$ref and keywords such as allOf form a loop or a chain of more than {CHAIN_MAX} \
             subschemas for the same value"
        )));
    }
    if measured[node].is_none() {
        for child in IN_PLACE.iter().flat_map(|keyword| nodes[node].all(keyword).values()) {
            let (child_chain, child_applied) = measure(nodes, *child, level + 1, measured)?;
            chain = chain.max(child_chain + 1);
            applied += child_applied;
        }
        measured[node] = Some((chain, applied));
    }
    if applied > APPLIED_MAX {
        return Err(SchemaError::new(format_args!(
            "more than {APPLIED_MAX} subschemas apply to the same value"
        )));
    }
    Ok((chain, applied))
}

#[derive(Default)]
struct Patterns<'a> {
    seen: HashSet<&'a str>,
    states: usize,
}

impl<'a> Patterns<'a> {
    /// Checks a pattern and returns its active states.
    fn add(&mut self, pattern: &'a str) -> Result<usize, SchemaError> {
        let states = pattern::states(pattern);
        if !self.seen.insert(pattern) {
            return Ok(states.active);
        }
        self.states = self.states.saturating_add(states.total);
        if self.seen.len() > PATTERNS_MAX || self.states > PATTERN_STATES_MAX {
            return Err(SchemaError::new(format_args!(
                "the schema has more than {PATTERNS_MAX} patterns, \
                 or more than {PATTERN_STATES_MAX} states in its patterns"
            )));
        }
        pattern::matcher(pattern).map(|_| states.active).ok_or_else(|| {
            SchemaError::new(format_args!(
                "a pattern is invalid, too large, or uses a backreference, or look-around other \
                 than look-ahead directly after a leading ^: {pattern}"
            ))
        })
    }
}
