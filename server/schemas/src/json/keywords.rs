//! Compares the keywords of two subschemas that hold no further subschemas.

use std::cmp::Ordering;
use std::collections::HashSet;

use serde_json::{Number, Value};

use super::graph::Subschema;
use crate::error::Violation;

/// A set of JSON types, with one bit for each of [`TYPE_NAMES`].
pub(super) type TypeSet = u8;

/// The bit of "number" stands for the numbers that are not integers.
const TYPE_NAMES: [&str; 7] = ["null", "boolean", "integer", "number", "string", "array", "object"];
const INTEGER: TypeSet = 1 << 2;
const NUMBER: TypeSet = INTEGER | 1 << 3;
pub(super) const STRING: TypeSet = 1 << 4;
pub(super) const ARRAY: TypeSet = 1 << 5;
pub(super) const OBJECT: TypeSet = 1 << 6;
pub(super) const EVERY_TYPE: TypeSet = (1 << 7) - 1;

/// The limits on sizes, with the type that they apply to.
const SIZES: [(TypeSet, &str, &str); 3] = [
    (STRING, "minLength", "maxLength"),
    (ARRAY, "minItems", "maxItems"),
    (OBJECT, "minProperties", "maxProperties"),
];

/// Returns the types that a subschema's `type`, `enum` and `const` allow.
pub(super) fn types(schema: &Subschema) -> TypeSet {
    let union = |set, next| set | next;
    let declared = match schema.assertions.get("type") {
        Some(Value::Array(names)) => names.iter().flat_map(Value::as_str).map(named).fold(0, union),
        Some(Value::String(name)) => named(name),
        _ => EVERY_TYPE,
    };
    declared & values(schema).map_or(EVERY_TYPE, |values| values.iter().map(type_of).fold(0, union))
}

/// Returns the work of comparing a subschema's keywords.
pub(super) fn weight(schema: &Subschema) -> usize {
    fn size(value: &Value) -> usize {
        1 + match value {
            Value::Array(items) => items.iter().map(size).sum(),
            Value::Object(members) => members.iter().map(|(k, v)| k.len() / 64 + size(v)).sum(),
            Value::String(text) => text.len() / 64,
            _ => 0,
        }
    }
    let keys = schema.children.values().flat_map(|children| children.keys());
    1 + schema.assertions.values().map(size).sum::<usize>()
        + keys.map(|key| 1 + key.len() / 64).sum::<usize>()
}

/// Checks that the reader's keywords accept the writer's values of the types `written`.
pub(super) fn compare(
    reader: &Subschema,
    writer: &Subschema,
    written: TypeSet,
) -> Result<(), Violation> {
    compare_values(reader, writer, written)?;
    let rejected = written & !types(reader);
    if let Some(name) = TYPE_NAMES.get(rejected.trailing_zeros() as usize) {
        return Err(Violation::new(match (types(reader), written) {
            (0, _) => "the reader does not allow it, but the writer does".to_owned(),
            (_, EVERY_TYPE) => "the reader restricts it, but the writer allows any value, \
                for example through an open content model"
                .to_owned(),
            _ => format!("the reader does not allow the writer's type {name}"),
        }));
    }
    if written & NUMBER != 0 {
        compare_numbers(reader, writer, written)?;
    }
    for (_, minimum, maximum) in SIZES.into_iter().filter(|(kind, ..)| written & kind != 0) {
        let size = |schema: &Subschema, keyword| schema.assertions.get(keyword)?.as_f64();
        let least = |schema| size(schema, minimum).unwrap_or(0.0);
        let most = |schema| size(schema, maximum).unwrap_or(f64::INFINITY);
        require(least(reader) <= least(writer), minimum)?;
        require(most(reader) >= most(writer), maximum)?;
    }
    for (kind, keyword) in [(STRING, "pattern"), (ARRAY, "uniqueItems")] {
        let demand = reader.assertions.get(keyword).filter(|value| **value != false);
        let is_met = demand.is_none() || demand == writer.assertions.get(keyword);
        require(written & kind == 0 || is_met, keyword)?;
    }
    if written & OBJECT != 0 {
        let promised = writer.assertions.get("dependentRequired");
        let demands = reader.assertions.get("dependentRequired").and_then(Value::as_object);
        for (name, demanded) in demands.into_iter().flatten() {
            let promised: HashSet<_> = names(promised.and_then(|lists| lists.get(name))).collect();
            let is_met = names(Some(demanded)).all(|name| promised.contains(name));
            require(is_met, "dependentRequired").map_err(|error| error.in_field(name))?;
        }
    }
    Ok(())
}

/// Iterates over an optional array of strings.
pub(super) fn names(list: Option<&Value>) -> impl Iterator<Item = &str> {
    list.and_then(Value::as_array).into_iter().flatten().flat_map(Value::as_str)
}

pub(super) fn require(is_met: bool, keyword: &str) -> Result<(), Violation> {
    if is_met {
        return Ok(());
    }
    Err(Violation::new(format_args!("the reader's {keyword} may reject values of the writer")))
}

fn compare_values(
    reader: &Subschema,
    writer: &Subschema,
    written: TypeSet,
) -> Result<(), Violation> {
    let Some(allowed) = values(reader) else {
        return Ok(());
    };
    let Some(possible) = values(writer) else {
        return require(false, "enum");
    };
    let allowed: HashSet<_> = allowed.iter().map(Value::to_string).collect();
    let possible = possible.iter().filter(|value| type_of(value) & written != 0);
    match possible.map(Value::to_string).find(|value| !allowed.contains(value)) {
        Some(value) => Err(Violation::new(format_args!("the reader's enum lacks {value}"))),
        None => Ok(()),
    }
}

fn compare_numbers(
    reader: &Subschema,
    writer: &Subschema,
    written: TypeSet,
) -> Result<(), Violation> {
    for (inclusive, exclusive, stricter) in [
        ("minimum", "exclusiveMinimum", Ordering::Greater),
        ("maximum", "exclusiveMaximum", Ordering::Less),
    ] {
        for (limit, is_exclusive) in bounds(reader, inclusive, exclusive) {
            let is_met = bounds(writer, inclusive, exclusive).any(|(own, own_is_exclusive)| {
                let order = order(own, limit);
                order == Some(stricter)
                    || order == Some(Ordering::Equal) && (own_is_exclusive || !is_exclusive)
            });
            require(is_met, if is_exclusive { exclusive } else { inclusive })?;
        }
    }
    let step = |schema: &Subschema| schema.assertions.get("multipleOf")?.as_f64();
    let own_step = step(writer).or((written & NUMBER == INTEGER).then_some(1.0));
    let is_met =
        step(reader).is_none_or(|step| own_step.is_some_and(|own| (own / step).fract() == 0.0));
    require(is_met, "multipleOf")
}

/// Returns the bounds on one side, and whether each is exclusive. In draft 4, the exclusive
/// keyword is a flag on the inclusive one.
fn bounds<'a>(
    schema: &'a Subschema,
    inclusive: &str,
    exclusive: &str,
) -> impl Iterator<Item = (&'a Number, bool)> + use<'a> {
    let inclusive = schema.assertions.get(inclusive);
    let exclusive = schema.assertions.get(exclusive);
    let flag = exclusive == Some(&Value::Bool(true));
    let bounds = [(inclusive, flag), (exclusive, true)].into_iter();
    bounds.filter_map(|(limit, is_exclusive)| Some((limit?.as_number()?, is_exclusive)))
}

fn order(left: &Number, right: &Number) -> Option<Ordering> {
    match (left.as_i128(), right.as_i128()) {
        (Some(left), Some(right)) => Some(left.cmp(&right)),
        _ => left.as_f64()?.partial_cmp(&right.as_f64()?),
    }
}

/// Returns the only values that a subschema allows, if it lists them.
fn values(schema: &Subschema) -> Option<&[Value]> {
    let listed = schema.assertions.get("enum").and_then(Value::as_array);
    match schema.assertions.get("const") {
        Some(value) if listed.is_some_and(|listed| !listed.contains(value)) => Some(&[]),
        Some(value) => Some(std::slice::from_ref(value)),
        None => listed.map(Vec::as_slice),
    }
}

fn named(name: &str) -> TypeSet {
    match TYPE_NAMES.iter().position(|known| *known == name) {
        Some(_) if name == "number" => NUMBER,
        Some(bit) => 1 << bit,
        None => 0,
    }
}

fn type_of(value: &Value) -> TypeSet {
    named(match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.as_f64().is_some_and(|n| n.fract() == 0.0) => "integer",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    })
}
