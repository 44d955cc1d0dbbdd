//! Checks the source tree against the project's conventions.
//!
//! Each module holds one kind of check. A check is a function from text to violations. One test
//! runs it over the tree, and another shows with good and bad samples that it can fail. Rules that
//! a compiler lint can enforce (function length, banned types, missing docs) are in the lint tables
//! of Cargo.toml and in the `.clippy.toml` files instead.

mod architecture;
mod bindings;
mod cycles;
mod dependencies;
mod forbidden_patterns;
mod links;
mod lock;
mod matches;
mod names;
mod purity;
mod reference;
mod requests;
mod size;
mod small_limits;
mod source;

use std::sync::OnceLock;

use source::Source;

/// Fails if there are violations, and prints one per line.
#[track_caller]
fn assert_clean(violations: &[String]) {
    assert!(violations.is_empty(), "\n{}\n", violations.join("\n"));
}

/// Runs a check on every source file in the tree.
#[track_caller]
fn check_tree(check: impl Fn(&Source) -> Vec<String>) {
    static TREE: OnceLock<Vec<Source>> = OnceLock::new();
    let tree = TREE.get_or_init(source::tree);
    assert!(tree.len() > 20, "only {} source files were found", tree.len());
    assert_clean(&tree.iter().flat_map(check).collect::<Vec<_>>());
}

/// Counts the violations that a check finds in a sample file.
fn count_violations(check: impl Fn(&Source) -> Vec<String>, path: &str, text: &str) -> usize {
    check(&Source::new(path, text)).len()
}
