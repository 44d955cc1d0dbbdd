//! Compares a JSON response with an expectation, which is JSON too.
//!
//! An expected object names the fields to compare, and `null` also matches a missing field. Lists
//! must have the same length. [`between`] and [`exactly`] build the two special expectations.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

/// Expects a number in this range.
pub(super) fn between(low: u64, high: u64) -> Value {
    json!({ "$between": [low, high] })
}

/// Expects this value, without further fields.
pub(super) fn exactly(value: Value) -> Value {
    json!({ "$exactly": value })
}

/// Fails with the path of the first difference.
pub(super) fn compare(expected: &Value, seen: &Value) -> Result<()> {
    if let Some(range) = expected.get("$between") {
        let allowed = range[0].as_u64()..=range[1].as_u64();
        ensure!(allowed.contains(&seen.as_u64()), "is {seen}, but must be within {range}");
        return Ok(());
    }
    match (expected.get("$exactly"), expected, seen) {
        (Some(whole), ..) => ensure!(whole == seen, "is {seen}, but must be {whole}"),
        (None, Value::Object(fields), Value::Object(_)) => {
            for (name, field) in fields {
                compare(field, &seen[name]).with_context(|| name.clone())?;
            }
        }
        (None, Value::Array(items), Value::Array(others)) if items.len() == others.len() => {
            for (at, (item, other)) in items.iter().zip(others).enumerate() {
                compare(item, other).with_context(|| format!("item {at}"))?;
            }
        }
        _ => ensure!(expected == seen, "is {seen}, but must be {expected}"),
    }
    Ok(())
}

/// Returns an object with the fields of two.
pub(super) fn merged(mut base: Value, more: &Value) -> Value {
    for (name, value) in more.as_object().into_iter().flatten() {
        base[name] = value.clone();
    }
    base
}

pub(super) fn number(object: &Value, field: &str) -> Result<u64> {
    object[field].as_u64().with_context(|| format!("{field} is not a number"))
}

pub(super) fn text<'a>(object: &'a Value, field: &str) -> Result<&'a str> {
    object[field].as_str().with_context(|| format!("{field} is not a string"))
}

pub(super) fn list<'a>(object: &'a Value, field: &str) -> Result<&'a [Value]> {
    Ok(object[field].as_array().with_context(|| format!("{field} is not a list"))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_named_fields_are_compared() {
        let expected = json!({ "a": between(1, 2), "b": [null], "c": exactly(json!({})) });
        let seen = json!({ "a": 2, "b": [null], "c": {}, "d": 0 });
        assert!(compare(&expected, &seen).is_ok());
        let changes = [json!({"a": 3}), json!({"a": null}), json!({"b": []}), json!({"c": seen})];
        for change in changes {
            assert!(compare(&expected, &merged(seen.clone(), &change)).is_err(), "{change}");
        }
    }
}
