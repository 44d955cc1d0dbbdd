//! Checks that all options and metrics are documented, and that the simulator covers every planted
//! bug and mark.

use std::collections::BTreeSet;

use super::assert_clean;
use super::source::{read, tree};

const CONFIGURATION: &str = "docs/reference/configuration.md";
const METRICS: &str = "docs/reference/metrics.md";
const BUG_TABLE: &str = "sim-tests/src/search/zoo/bugs.rs";
const SPECIAL_BUG_TABLE: &str = "sim-tests/src/search/zoo/special_bugs.rs";
const MARK_TABLE: &str = "sim-tests/src/coverage/marks.rs";

/// Finds string literals that begin with `start`, and returns their leading identifier. A path,
/// as in an attribute of serde, is not such a literal.
fn literals<'a>(text: &'a str, start: &str) -> BTreeSet<&'a str> {
    let from = |(at, _): (usize, &str)| {
        let rest = &text[at + 1..];
        let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
        (!rest[end..].starts_with("::")).then_some(&rest[..end])
    };
    text.match_indices(&format!("\"{start}")).filter_map(from).collect()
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

/// Returns the string literals that directly follow any of `calls`, such as `is_planted(`.
fn first_arguments<'a>(text: &'a str, calls: &[&str]) -> BTreeSet<&'a str> {
    let rests = calls.iter().flat_map(|call| text.split(*call).skip(1));
    rests.filter_map(|rest| rest.trim_start().strip_prefix('"')?.split('"').next()).collect()
}

/// The bugs for which a file of the product asks.
fn bugs_in_product(text: &str) -> BTreeSet<&str> {
    first_arguments(text, &["is_planted(", "_if_planted("])
}

/// The bugs in the simulator's table, where each entry is a call with the name first.
fn bugs_in_table(text: &str) -> BTreeSet<&str> {
    first_arguments(text, &["("])
}

/// Reports the bugs that only one side knows. The compiler cannot see a misspelled name.
fn unmatched_bugs(product: &BTreeSet<&str>, table: &BTreeSet<&str>) -> Vec<String> {
    let unlisted = product.difference(table).map(|bug| format!("{BUG_TABLE}: no entry for {bug}"));
    let unused = table.difference(product).map(|bug| format!("{BUG_TABLE}: nothing plants {bug}"));
    unlisted.chain(unused).collect()
}

#[test]
fn options_and_metrics_are_documented() {
    let configuration = read(CONFIGURATION);
    let metrics = read(METRICS);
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
fn product_and_simulator_know_the_same_planted_bugs() {
    let tree = tree();
    let sources = tree.iter().filter(|source| source.is_product());
    let product: BTreeSet<_> = sources.flat_map(|source| bugs_in_product(&source.text)).collect();
    assert!(product.len() >= 20, "{product:?}");
    let table = read(BUG_TABLE) + &read(SPECIAL_BUG_TABLE);
    assert_clean(&unmatched_bugs(&product, &bugs_in_table(&table)));
}

#[test]
fn product_and_simulator_know_the_same_marks() {
    let tree = tree();
    let sources = tree.iter().filter(|source| source.is_product());
    let product: BTreeSet<_> =
        sources.flat_map(|source| first_arguments(&source.text, &["rare_branch("])).collect();
    assert!(product.len() >= 20, "{product:?}");
    let table = read(MARK_TABLE);
    // A short list of marks stands on one line.
    let listed = first_arguments(&table, &["\n    ", "= &[", ", "]);
    assert_eq!(product, listed, "the product, and {MARK_TABLE}");
}

#[test]
fn detects_undocumented_name() {
    let source = "choice(\"SPRAWL_A\"), const ABSENT: [\"SPRAWL_B\"]";
    assert_eq!(options(source), BTreeSet::from(["SPRAWL_A"]));
    assert_eq!(missing("| `SPRAWL_A` |", "a", &options(source)).len(), 0);
    assert_eq!(missing("| `SPRAWL_AB` |", "a", &options(source)).len(), 1);
}

#[test]
fn detects_misspelled_bug() {
    let table =
        bugs_in_table("node(\n    \"no-sync\", \"P4\", \"AckMeansDurable\", &[\"delays\"]),");
    let check = |source| unmatched_bugs(&bugs_in_product(source), &table);
    assert_eq!(check("if is_planted(\"no-sync\") {}").len(), 0);
    assert_eq!(
        check("if is_planted(\"nosync\") {}"),
        [
            format!("{BUG_TABLE}: no entry for nosync"),
            format!("{BUG_TABLE}: nothing plants no-sync")
        ]
    );
}
