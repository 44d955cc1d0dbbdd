//! Forbids catch-all arms in matches on the enums at the core's boundary, so that a new variant
//! causes a compile error in every match.

use super::assert_clean;
use super::source::{Source, read, words};

/// The files that declare those enums.
const ENUM_FILES: [&str; 12] = [
    "core/src/broker/event/mod.rs",
    "core/src/broker/request/mod.rs",
    "core/src/broker/event/archive.rs",
    "core/src/error/mod.rs",
    "core/src/cluster/event.rs",
    "core/src/cluster/gossip/event.rs",
    "core/src/cluster/message.rs",
    "core/src/cluster/metadata/change.rs",
    "core/src/broker/log/entry.rs",
    "core/src/broker/log/control.rs",
    "core/src/broker/replication/message.rs",
    "core/src/broker/replication/action.rs",
];

/// The names of the public enums in `code`.
fn enums(code: &str) -> Vec<String> {
    let named = |(at, _): (usize, &str)| {
        let rest = &code[at + "pub enum ".len()..];
        rest.split(|c: char| !c.is_alphanumeric()).next().map(str::to_owned)
    };
    code.match_indices("pub enum ").filter_map(named).collect()
}

/// The position and the arm patterns of each `match`.
fn matches(code: &str) -> Vec<(usize, Vec<&str>)> {
    words(code, "match").filter_map(|at| Some((at, arms(block(&code[at..])?)))).collect()
}

/// The content of the first block outside any parentheses.
fn block(code: &str) -> Option<&str> {
    let open = find_top_level(code, |rest| rest.starts_with('{'))?;
    let inside = &code[open + 1..];
    let close = find_top_level(inside, |rest| rest.starts_with('}'))?;
    Some(&inside[..close])
}

/// Finds the first position outside all brackets at which `predicate` accepts the remaining text.
fn find_top_level(code: &str, predicate: impl Fn(&str) -> bool) -> Option<usize> {
    let mut depth = 0_usize;
    for (at, c) in code.char_indices() {
        if depth == 0 && predicate(&code[at..]) {
            return Some(at);
        }
        match c {
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth = depth.checked_sub(1)?,
            _ => {}
        }
    }
    None
}

/// The patterns of a match's arms, guards included.
fn arms(mut inside: &str) -> Vec<&str> {
    let mut patterns = Vec::new();
    while let Some(arrow) = find_top_level(inside, |rest| rest.starts_with("=>")) {
        patterns.push(inside[..arrow].trim());
        let body = inside[arrow + 2..].trim_start();
        let end = match block(body).filter(|_| body.starts_with('{')) {
            Some(braced) => braced.len() + 2,
            None => find_top_level(body, |rest| rest.starts_with(',')).unwrap_or(body.len()),
        };
        inside = body[end..].trim_start().trim_start_matches(',');
    }
    patterns
}

/// Whether a pattern is a catch-all: a wildcard or a bare binding, without a guard.
fn catches_all(pattern: &str) -> bool {
    pattern == "_"
        || pattern.starts_with(|c: char| c.is_ascii_lowercase())
            && pattern.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
            && !["true", "false"].contains(&pattern)
}

fn catch_all(source: &Source, enums: &[String]) -> Vec<String> {
    let mut found = Vec::new();
    if !source.is_product() {
        return found; // a test may expect one variant and panic on the others
    }
    for (at, patterns) in matches(&source.code) {
        let heads = patterns.iter().flat_map(|pattern| pattern.split('|'));
        let names = heads.filter_map(|head| {
            let mut path = head.trim().rsplit_once("::")?.0.rsplit("::");
            path.next().map(str::to_owned)
        });
        let Some(name) = names.into_iter().find(|name| enums.contains(name)) else { continue };
        if patterns.iter().any(|pattern| catches_all(pattern)) {
            let message = format!("catch-all arm in a match on {name}; list every variant");
            found.push(source.violation(at, &message));
        }
    }
    found
}

#[test]
fn matches_on_boundary_enums_are_exhaustive() {
    let enums: Vec<String> =
        ENUM_FILES.iter().flat_map(|path| enums(&Source::new(path, &read(path)).code)).collect();
    for name in [
        "ControlInput",
        "GossipEffect",
        "ShardEffect",
        "Response",
        "Refused",
        "Change",
        "ControlRecord",
    ] {
        assert!(enums.iter().any(|found| found == name), "{name} is not among {enums:?}");
    }
    let tree = super::source::tree();
    assert_clean(&tree.iter().flat_map(|source| catch_all(source, &enums)).collect::<Vec<_>>());
}

#[test]
fn detects_catch_all_arm() {
    let enums = ["Input".to_owned()];
    let count = |text| catch_all(&Source::new("io/src/a.rs", text), &enums).len();
    assert_eq!(count("match x { Input::A => 1, Input::B { y } => { 2 } }"), 0);
    assert_eq!(count("match x { Input::A => 1, _ => 2 }"), 1);
    assert_eq!(count("match x { crate::Input::A(y) => { f(y) } other => g(other), }"), 1);
    assert_eq!(count("match x { Input::A => match y { 1 => 1, _ => 2 }, Input::B => 3 }"), 0);
    assert_eq!(count("match f(|| { z }) { Input::A | Input::B => 1, _ => 2 }"), 1);
    assert_eq!(count("match x { _ if late => 0, Input::A => 1, Input::B => 2 }"), 0);
    assert_eq!(count("match x { Other::A => 1, _ => 2 }"), 0);
    let test = Source::new("io/tests/a.rs", "match x { Input::A => 1, _ => panic!() }");
    assert_eq!(catch_all(&test, &enums).len(), 0);
}
