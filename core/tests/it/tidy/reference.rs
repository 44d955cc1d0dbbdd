//! Checks that all options and metrics are documented, and that the simulator covers every planted
//! bug.

use std::collections::BTreeSet;

use super::none;
use super::source::{read, tree};

const OPERATIONS: &str = "docs/operations.md";
const ZOO: &str = "sim-tests/src/zoo/bugs.rs";

/// Finds string literals that begin with `start`, and returns their leading identifier.
fn literals<'a>(text: &'a str, start: &str) -> BTreeSet<&'a str> {
    let from = |(at, _): (usize, &str)| {
        let rest = &text[at + 1..];
        &rest[..rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len())]
    };
    text.match_indices(&format!("\"{start}")).map(from).collect()
}

/// Reports the names that `document` does not mention in backticks.
fn missing(document: &str, path: &str, names: &BTreeSet<&str>) -> Vec<String> {
    let lacks = |name: &&&str| !document.contains(&format!("`{name}`"));
    names.iter().filter(lacks).map(|name| format!("{path} does not document {name}")).collect()
}

/// The supported options: those declared before the list of unsupported ones.
fn options(text: &str) -> BTreeSet<&str> {
    let served = text.split("const ABSENT").next().unwrap_or(text);
    literals(served, "SPRAWL_")
}

/// The bugs that can be planted: the variants of `Bug`.
fn variants(text: &str) -> Vec<&str> {
    let body = text.split("pub enum Bug {").nth(1).and_then(|rest| rest.split("\n}").next());
    let lines = body.unwrap_or_default().lines().map(str::trim);
    lines.filter(|line| !line.starts_with("//")).filter_map(|line| line.strip_suffix(',')).collect()
}

/// Reports planted bugs that are missing from the simulator's table.
fn sought(zoo: &str, bugs: &[&str]) -> Vec<String> {
    let words: BTreeSet<&str> = zoo.split(|c: char| !c.is_alphanumeric()).collect();
    let lost = bugs.iter().filter(|bug| !words.contains(*bug));
    lost.map(|bug| format!("{ZOO}: no entry for Bug::{bug}")).collect()
}

#[test]
fn options_and_metrics_are_documented() {
    let operations = read(OPERATIONS);
    let source = read("server/src/config/options.rs");
    let options = options(&source);
    assert!(options.len() > 10, "{options:?}");
    none(&missing(&operations, OPERATIONS, &options));
    for source in tree().iter().filter(|source| source.path.starts_with("server/src/")) {
        none(&missing(&operations, OPERATIONS, &literals(&source.text, "sprawl_")));
    }
}

#[test]
fn every_bug_that_can_be_planted_is_sought() {
    let source = read("core/src/zoo.rs");
    let bugs = variants(&source);
    assert!(bugs.len() >= 20, "{bugs:?}");
    none(&sought(&read(ZOO), &bugs));
}

#[test]
fn an_undocumented_name_is_noticed() {
    let source = "choice(\"SPRAWL_A\"), const ABSENT: [\"SPRAWL_B\"]";
    assert_eq!(options(source), BTreeSet::from(["SPRAWL_A"]));
    assert_eq!(missing("| `SPRAWL_A` |", "a", &options(source)).len(), 0);
    assert_eq!(missing("| `SPRAWL_AB` |", "a", &options(source)).len(), 1);
}

#[test]
fn a_bug_that_nobody_seeks_is_noticed() {
    let source = "pub enum Bug {\n    /// One.\n    NoSync,\n    /// Two, too.\n    Other,\n}\n";
    let bugs = variants(source);
    assert_eq!(bugs, ["NoSync", "Other"]);
    let row = "    node(NoSync, \"P4\", \"AckMeansDurable\", &[]),";
    assert_eq!(sought(row, &bugs), [format!("{ZOO}: no entry for Bug::Other")]);
    assert_eq!(sought(row, &bugs[..1]).len(), 0);
}
