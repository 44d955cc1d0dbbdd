//! Checks the source tree against the project's conventions.
//!
//! Each module holds one kind of check. A check is a function from text to violations. One test
//! runs it over the tree, and another shows with good and bad samples that it can fail. Rules that
//! a compiler lint can enforce (function length, banned types, missing docs) are in the lint tables
//! of Cargo.toml and in the `.clippy.toml` files instead.

// These tests must read files, although core itself may not.
#![expect(clippy::disallowed_methods, reason = "the checks read the source tree")]

mod arrows;
mod habits;
mod lock;
mod map;
mod matches;
mod names;
mod purity;
mod reference;
mod requests;
mod size;
mod source;

use source::Source;

/// The workspace members. Each may depend only on those before it.
const MEMBERS: [&str; 4] = ["core", "io", "server", "sim-tests"];

/// Fails if there are violations, and prints one per line.
#[track_caller]
fn none(complaints: &[String]) {
    assert!(complaints.is_empty(), "\n{}\n", complaints.join("\n"));
}

/// Runs a check on every source file in the tree.
#[track_caller]
fn holds_everywhere(check: impl Fn(&Source) -> Vec<String>) {
    let tree = source::tree();
    assert!(tree.len() > 20, "only {} source files were found", tree.len());
    none(&tree.iter().flat_map(check).collect::<Vec<_>>());
}

/// Counts the violations that a check finds in a sample file.
fn complaints(check: impl Fn(&Source) -> Vec<String>, path: &str, text: &str) -> usize {
    check(&Source::new(path, text)).len()
}
