//! Checks that all options and metrics are documented, and that the simulator covers every planted
//! bug.

use std::collections::BTreeSet;

use super::assert_clean;
use super::source::{read, tree};

const CONFIGURATION: &str = "docs/reference/configuration.md";
const METRICS: &str = "docs/reference/metrics.md";
const BUG_TABLE: &str = "sim-tests/src/search/zoo/bugs.rs";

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
    let supported = text.split("const ABSENT").next().unwrap_or(text);
    literals(supported, "SPRAWL_")
}

/// The bugs that can be planted: the variants of `Bug`.
fn variants(text: &str) -> Vec<&str> {
    let body = text.split("pub enum Bug {").nth(1).and_then(|rest| rest.split("\n}").next());
    let lines = body.unwrap_or_default().lines().map(str::trim);
    lines.filter(|line| !line.starts_with("//")).filter_map(|line| line.strip_suffix(',')).collect()
}

/// Reports planted bugs that are missing from the simulator's table.
fn uncovered_bugs(table: &str, bugs: &[&str]) -> Vec<String> {
    let words: BTreeSet<&str> = table.split(|c: char| !c.is_alphanumeric()).collect();
    let uncovered = bugs.iter().filter(|bug| !words.contains(*bug));
    uncovered.map(|bug| format!("{BUG_TABLE}: no entry for Bug::{bug}")).collect()
}

#[test]
fn options_and_metrics_are_documented() {
    let (configuration, metrics) = (read(CONFIGURATION), read(METRICS));
    let tables = [
        "server/src/config/general_options.rs",
        "server/src/config/s3.rs",
        "server/src/config/security/",
    ];
    let is_table = |path: &str| tables.iter().any(|table| path.starts_with(table));
    let tree = tree();
    let sources = tree.iter().filter(|source| is_table(&source.path));
    let options: BTreeSet<_> = sources.flat_map(|source| options(&source.text)).collect();
    assert!(options.len() > 10, "{options:?}");
    assert_clean(&missing(&configuration, CONFIGURATION, &options));
    let server =
        tree.iter().filter(|source| source.path.starts_with("server/") && source.is_product());
    // These define no metrics, but replication slots and log targets have the same prefix.
    let others = ["server/connectors/", "server/src/bin/sprawl/logging.rs"];
    for source in server.filter(|source| !others.iter().any(|path| source.path.starts_with(path))) {
        assert_clean(&missing(&metrics, METRICS, &literals(&source.text, "sprawl_")));
    }
}

#[test]
fn every_planted_bug_is_in_the_simulator_table() {
    let source = read("core/src/zoo.rs");
    let bugs = variants(&source);
    assert!(bugs.len() >= 20, "{bugs:?}");
    assert_clean(&uncovered_bugs(&read(BUG_TABLE), &bugs));
}

#[test]
fn detects_undocumented_name() {
    let source = "choice(\"SPRAWL_A\"), const ABSENT: [\"SPRAWL_B\"]";
    assert_eq!(options(source), BTreeSet::from(["SPRAWL_A"]));
    assert_eq!(missing("| `SPRAWL_A` |", "a", &options(source)).len(), 0);
    assert_eq!(missing("| `SPRAWL_AB` |", "a", &options(source)).len(), 1);
}

#[test]
fn detects_uncovered_bug() {
    let source = "pub enum Bug {\n    /// One.\n    NoSync,\n    /// Two, too.\n    Other,\n}\n";
    let bugs = variants(source);
    assert_eq!(bugs, ["NoSync", "Other"]);
    let row = "    node(NoSync, \"P4\", \"AckMeansDurable\", &[]),";
    assert_eq!(uncovered_bugs(row, &bugs), [format!("{BUG_TABLE}: no entry for Bug::Other")]);
    assert_eq!(uncovered_bugs(row, &bugs[..1]).len(), 0);
}
