//! Forbids vague module names.

use super::source::{Source, words};
use super::{check_tree, count_violations};

/// Names that attract unrelated code.
const VAGUE_NAMES: [&str; 9] =
    ["util", "utils", "helper", "helpers", "common", "impls", "misc", "types", "shared"];

fn vague_names(source: &Source) -> Vec<String> {
    let mut found = Vec::new();
    for part in source.path.trim_end_matches(".rs").split('/') {
        if VAGUE_NAMES.contains(&part) {
            found.push(format!("{}: the name '{part}' is too vague", source.path));
        }
    }
    for at in words(&source.code, "mod") {
        let name = source.code[at + 3..].trim_start();
        let name = name.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or("");
        if VAGUE_NAMES.contains(&name) {
            found.push(source.violation(at, &format!("the name '{name}' is too vague")));
        }
    }
    found
}

#[test]
fn module_names_are_specific() {
    check_tree(vague_names);
}

#[test]
fn detects_vague_name() {
    assert_eq!(count_violations(vague_names, "io/src/writer.rs", "mod utility;"), 0);
    assert_eq!(count_violations(vague_names, "io/src/util.rs", ""), 1);
    assert_eq!(count_violations(vague_names, "io/src/misc/mod.rs", ""), 1);
    assert_eq!(count_violations(vague_names, "io/src/lib.rs", "pub mod helpers {}"), 1);
}
