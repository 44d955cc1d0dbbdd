//! Checks the code map and the invariant names in the documentation against the source tree.

use std::collections::{BTreeMap, BTreeSet};

use super::assert_clean;
use super::source::{Source, read, root, tree};

const ARCHITECTURE: &str = "docs/internals/architecture.md";
const INVARIANTS: &str = "docs/internals/invariants.md";

/// Returns the text from a second-level heading to the next one.
fn section<'a>(document: &'a str, heading: &str) -> &'a str {
    let start = document.find(&format!("\n## {heading}\n"));
    let rest = &document[start.unwrap_or_else(|| panic!("no section '{heading}'")) + 1..];
    rest.find("\n## ").map_or(rest, |end| &rest[..end])
}

/// Lists the folders in a code map: the first cell of each row.
fn mapped(map: &str) -> Vec<String> {
    let rows = map.lines().filter_map(|line| line.strip_prefix("| `")?.split_once('`'));
    rows.map(|(folder, _)| folder.to_owned()).collect()
}

/// No folder is listed twice, and every listed folder exists.
fn compare(mapped: &[String], exists: impl Fn(&str) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    let mut seen = BTreeSet::new();
    for folder in mapped {
        if !seen.insert(folder) {
            found.push(format!("{ARCHITECTURE}: {folder} is listed twice in the code map"));
        }
        if !exists(folder) {
            found.push(format!("{ARCHITECTURE}: {folder} does not exist"));
        }
    }
    found
}

/// The bold names in the first cells of a section's tables.
fn invariants(section: &str) -> Vec<&str> {
    let name = |line: &'_ str| line.strip_prefix("| **").map(str::len);
    let names = section.lines().filter(|line| name(line).is_some());
    names.filter_map(|line| line["| **".len()..].split("**").next()).collect()
}

/// Each invariant is listed once.
fn listed_once(names: &[&str]) -> Vec<String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    names.iter().for_each(|name| *counts.entry(name).or_default() += 1);
    let twice = counts.into_iter().filter(|(_, count)| *count > 1);
    twice.map(|(name, _)| format!("{INVARIANTS}: {name} is listed twice")).collect()
}

/// The invariant names that a file reports violations of.
fn reported(source: &Source) -> BTreeSet<&str> {
    let named = |marker: &'static str| {
        let calls = source.text.match_indices(marker).map(|(at, _)| at + marker.len());
        let names = calls.filter_map(|at| source.text[at..].trim_start().strip_prefix('"'));
        names.filter_map(|rest| rest.split('"').next())
    };
    // The job world returns a violation as the error `(invariant, detail)`.
    let returned = named("Err((").filter(|_| source.path.starts_with("sim-tests/"));
    named("violated(").chain(named("invariant:")).chain(returned).collect()
}

/// Every listed invariant is checked in code, and every checked invariant is listed.
fn compare_invariants(listed: &[&str], reported: &BTreeSet<&str>) -> Vec<String> {
    let listed: BTreeSet<&str> = listed.iter().copied().collect();
    let unchecked = listed.difference(reported);
    let unlisted = reported.difference(&listed);
    let unchecked = unchecked.map(|name| format!("{INVARIANTS}: no code checks {name}"));
    let unlisted = unlisted.map(|name| format!("{INVARIANTS}: {name} is not listed"));
    unchecked.chain(unlisted).collect()
}

#[test]
fn code_map_names_existing_folders() {
    let mapped = mapped(section(&read(ARCHITECTURE), "Code map"));
    assert!(mapped.len() > 10, "{mapped:?}");
    assert_clean(&compare(&mapped, |folder| root().join(folder).is_dir()));
}

#[test]
fn documented_invariants_match_the_code() {
    let document = read(INVARIANTS);
    let names = invariants(section(&document, "Invariants"));
    assert!(names.len() > 3, "too few invariants found: {names:?}");
    assert_clean(&listed_once(&names));
    let mut tree = tree();
    tree.retain(|source| source.path.contains("/src/"));
    assert_clean(&compare_invariants(&names, &tree.iter().flat_map(reported).collect()));
}

#[test]
fn detects_outdated_code_map() {
    let text = "\n## Code map\n\n| `io/src/a` | one |\n| `io/src/b` | two |\n\n## Next\n";
    let mapped = mapped(section(text, "Code map"));
    assert_eq!(mapped, ["io/src/a", "io/src/b"]);
    assert_eq!(compare(&mapped, |_| true).len(), 0);
    assert_eq!(compare(&mapped, |folder| folder == "io/src/a").len(), 1);
    let twice = [mapped[0].clone(), mapped[0].clone()];
    assert_eq!(compare(&twice, |_| true).len(), 1);
}

#[test]
fn detects_unchecked_or_unlisted_invariant() {
    let table = "## Invariants\n| name | who |\n| **KeyOrder** | x |\n| **NoSkip** | y |\n";
    let names = invariants(table);
    assert_eq!(names, ["KeyOrder", "NoSkip"]);
    assert_eq!(listed_once(&names).len(), 0);
    assert_eq!(listed_once(&["NoSkip", "NoSkip"]).len(), 1);
    let machine =
        Source::new("core/src/a.rs", "InvariantViolation { invariant: \"KeyOrder\", detail }");
    let checker = Source::new("sim-tests/src/a.rs", "findings.violated(\n  \"NoSkip\", detail)");
    let reported: BTreeSet<&str> = [&machine, &checker].into_iter().flat_map(reported).collect();
    assert_eq!(reported, BTreeSet::from(["KeyOrder", "NoSkip"]));
    assert_eq!(compare_invariants(&names, &reported).len(), 0);
    assert_eq!(compare_invariants(&names[1..], &reported).len(), 1);
    assert_eq!(compare_invariants(&names, &BTreeSet::from(["NoSkip"])).len(), 1);
}
