//! Parses the grants of the command line, and adds them to or removes them from those of a role.

use std::collections::BTreeSet;

use anyhow::ensure;
use serde_json::{Value, json};

/// Parses a grant, whose lists the node checks. The empty text gives null.
pub(super) fn parse(text: &str) -> Result<Value, &'static str> {
    if text.is_empty() { Ok(Value::Null) } else { parse_required(text) }
}

/// Parses a grant that must not be empty.
pub(super) fn parse_required(text: &str) -> Result<Value, &'static str> {
    let list = |part: &str| -> Value {
        part.split(',').map(str::trim).filter(|item| !item.is_empty()).collect()
    };
    let (actions, topics, groups) = match text.split(':').collect::<Vec<_>>()[..] {
        [actions, topics] => (actions, topics, ""),
        [actions, topics, groups] => (actions, topics, groups),
        _ => return Err("expected ACTIONS:TOPICS[:GROUPS], such as 'consume:orders.>:billing'"),
    };
    Ok(json!({"actions": list(actions), "topics": list(topics), "groups": list(groups)}))
}

/// Parses a grant on one MQTT filter, which may have commas and colons.
pub(super) fn parse_mqtt(text: &str) -> Result<Value, &'static str> {
    let (actions, filter) =
        text.split_once(':').ok_or("expected ACTIONS:FILTER, such as 'consume:sensors/#'")?;
    let actions = Value::from_iter(actions.split(',').map(str::trim));
    Ok(json!({"actions": actions, "mqtt_topics": [filter]}))
}

/// Splits a grant into the grants that `roles show` prints: one for its topics and groups, and one
/// for each MQTT filter.
pub(super) fn parts(grant: &Value) -> Vec<Value> {
    let actions = names(grant, "actions");
    let topics = names(grant, "topics");
    let groups = names(grant, "groups");
    let filters = names(grant, "mqtt_topics");
    let mut parts = Vec::new();
    if !topics.is_empty() || !groups.is_empty() || filters.is_empty() {
        parts.push(json!({"actions": actions, "topics": topics, "groups": groups}));
    }
    for filter in filters {
        parts.push(json!({"actions": actions, "mqtt_topics": [filter]}));
    }
    parts
}

/// Returns whether `grants` has all parts of `wanted`, in any order of their names.
pub(super) fn contains(grants: &[Value], wanted: &Value) -> bool {
    let present: Vec<Value> = grants.iter().flat_map(parts).collect();
    parts(wanted).iter().all(|part| present.contains(part))
}

/// Returns `grants` without the one that `unwanted` spells out.
pub(super) fn remove(grants: &[Value], unwanted: &Value) -> anyhow::Result<Vec<Value>> {
    // A misspelled grant must not look like a revocation.
    ensure!(
        contains(grants, unwanted),
        "the role has no grant '{}'; write it as `roles show` does. Nothing was changed",
        text(unwanted)
    );
    let unwanted = parts(unwanted);
    let mut kept = Vec::new();
    for grant in grants {
        let own = parts(grant);
        if own.iter().any(|part| unwanted.contains(part)) {
            kept.extend(own.into_iter().filter(|part| !unwanted.contains(part)));
        } else {
            kept.push(grant.clone());
        }
    }
    Ok(kept)
}

/// Returns a grant in the syntax of the command line.
pub(super) fn text(grant: &Value) -> String {
    // As in a node's response, an absent list is empty and not unknown.
    let complete = json!({
        "actions": names(grant, "actions"),
        "topics": names(grant, "topics"),
        "groups": names(grant, "groups"),
        "mqtt_topics": names(grant, "mqtt_topics"),
    });
    let lines = super::grant_lines(&json!({"grants": [complete]}));
    let texts: Vec<&str> = lines.iter().filter_map(|(_, line)| line.as_str()).collect();
    texts.join(" ")
}

fn names<'a>(grant: &'a Value, field: &str) -> BTreeSet<&'a str> {
    grant[field].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_leaves_the_other_parts_of_a_grant() {
        let grants = [json!({
            "actions": ["publish", "consume"],
            "topics": ["b", "a"],
            "groups": [],
            "mqtt_topics": ["x/#"],
        })];
        let without = |unwanted: Result<Value, &str>| {
            let kept = remove(&grants, &unwanted.expect("a valid grant")).ok()?;
            Some(kept.iter().map(text).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(without(parse("consume,publish:a,b")).as_deref(), Some("consume,publish:x/#"));
        let without_filter = without(parse_mqtt("publish,consume:x/#"));
        assert_eq!(without_filter.as_deref(), Some("consume,publish:a,b"));
        assert_eq!(without(parse("publish:a,b")), None);
    }
}
