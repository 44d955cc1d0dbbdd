//! Limits file length and line width. Clippy limits function length.

use super::source::{Source, read};
use super::{assert_clean, check_tree, count_violations};

/// Maximum lines per file.
const LINES_MAX: usize = 1_000;
/// Maximum characters per line.
const COLUMNS_MAX: usize = 100;
/// Maximum lines per function. Both `.clippy.toml` files must set it.
const FUNCTION_LINES_MAX: i64 = 100;

fn lines(source: &Source) -> Vec<String> {
    let lines = source.text.lines().count();
    if lines <= LINES_MAX {
        return vec![];
    }
    let path = &source.path;
    vec![format!("{path}: {lines} lines, but the limit is {LINES_MAX}; split the file")]
}

fn columns(source: &Source) -> Vec<String> {
    let long = |(number, line): (usize, &str)| {
        let columns = line.chars().count();
        let message = || {
            format!(
                "{}:{}: {columns} columns, but the limit is {COLUMNS_MAX}",
                source.path,
                number + 1
            )
        };
        (columns > COLUMNS_MAX).then(message)
    };
    source.text.lines().enumerate().filter_map(long).collect()
}

/// Checks the threshold in one Clippy configuration. Each must set it, because a member's file
/// replaces the root's.
fn function_threshold(path: &str, text: &str) -> Vec<String> {
    let table: toml::Table = text.parse().expect("Clippy configuration is valid TOML");
    match table.get("too-many-lines-threshold").and_then(toml::Value::as_integer) {
        Some(FUNCTION_LINES_MAX) => vec![],
        other => vec![format!("{path}: too-many-lines-threshold is {other:?}")],
    }
}

#[test]
fn files_and_lines_are_within_limits() {
    check_tree(lines);
    check_tree(columns);
    for path in [".clippy.toml", "core/.clippy.toml"] {
        assert_clean(&function_threshold(path, &read(path)));
    }
}

#[test]
fn detects_long_file() {
    assert_eq!(count_violations(lines, "io/src/a.rs", &"x\n".repeat(1_000)), 0);
    assert_eq!(count_violations(lines, "io/src/a.rs", &"x\n".repeat(1_001)), 1);
}

#[test]
fn detects_long_line() {
    assert_eq!(count_violations(columns, "io/src/a.rs", &"ü".repeat(100)), 0);
    assert_eq!(count_violations(columns, "io/src/a.rs", &"u".repeat(101)), 1);
}

#[test]
fn detects_missing_threshold() {
    assert_eq!(function_threshold("a", "too-many-lines-threshold = 100").len(), 0);
    assert_eq!(function_threshold("a", "too-many-lines-threshold = 1000").len(), 1);
    assert_eq!(function_threshold("a", "").len(), 1);
}
