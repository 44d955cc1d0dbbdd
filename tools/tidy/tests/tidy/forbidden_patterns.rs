//! Forbids unfinished work, ignored or sleeping tests, unbiased `select!`, unbounded queues,
//! unexplained lint exceptions and unsafe code.

use super::source::{Source, read, words};
use super::{assert_clean, check_tree, count_violations};

/// Markers of unfinished work, split so that this file does not contain them.
const UNFINISHED: [&str; 6] = [
    concat!("TO", "DO"),
    concat!("FIX", "ME"),
    concat!("XX", "X"),
    concat!("to", "do!"),
    concat!("unimple", "mented!"),
    concat!("place", "holder"),
];

/// Documents that must not mention unfinished work.
const DOCS: [&str; 11] = [
    "README.md",
    "docs/internals/architecture.md",
    "docs/CONTRIBUTING.md",
    "docs/internals/design/cluster.md",
    "docs/internals/design/formats.md",
    "docs/internals/design/messaging.md",
    "docs/internals/design/replication.md",
    "docs/internals/design/storage.md",
    "docs/internals/invariants.md",
    "docs/operating/cluster.md",
    "docs/internals/testing.md",
];

fn unfinished(source: &Source) -> Vec<String> {
    unfinished_in(&source.path, &source.prose)
}

fn unfinished_in(path: &str, text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (number, line) in text.lines().enumerate() {
        if let Some(word) = UNFINISHED.iter().find(|word| line.contains(**word)) {
            found.push(format!(
                "{path}:{}: {word}: finish the work or remove the marker",
                number + 1
            ));
        }
    }
    found
}

/// Tests are not ignored, and wait by polling for a condition instead of sleeping.
fn ignored_or_sleeping_tests(source: &Source) -> Vec<String> {
    let mut found = Vec::new();
    for (at, _) in source.code.match_indices("#[ignore") {
        found.push(source.violation(at, "tests must not be ignored"));
    }
    if source.is_test() {
        for sleep_call in ["thread::sleep", "time::sleep("] {
            for (at, _) in source.code.match_indices(sleep_call) {
                found.push(
                    source.violation(at, "tests must not sleep; poll for the condition instead"),
                );
            }
        }
    }
    found
}

/// `select!` must be biased. An unbiased one uses randomness that the simulator's seed does not
/// control.
fn biased(source: &Source) -> Vec<String> {
    let mut found = Vec::new();
    for (at, _) in source.code.match_indices("select!") {
        let body = source.code[at + "select!".len()..].trim_start();
        if !body.starts_with('{') || !body[1..].trim_start().starts_with("biased;") {
            found.push(source.violation(at, "select! must start with `biased;`"));
        }
    }
    found
}

/// A channel between tasks has a named capacity, or a comment says what it is bounded by. Core's
/// own queues are checked by each state machine's `check`.
fn bounded(source: &Source) -> Vec<String> {
    let mut found = Vec::new();
    if !source.is_product() {
        return found;
    }
    for (at, call) in source.code.match_indices("mpsc::channel(") {
        let bound = source.code[at + call.len()..].split(')').next().unwrap_or("").trim();
        // A small limit is read with `get`.
        let bound = bound.trim_end_matches(".get(");
        if bound != "1" && !bound.ends_with("_MAX") && !bound.ends_with("_max") {
            found.push(
                source.violation(
                    at,
                    "a channel's capacity must be a constant whose name ends in _MAX",
                ),
            );
        }
    }
    let is_explained = source.prose.to_lowercase().contains("bounded by");
    for at in words(&source.code, "unbounded_channel").filter(|_| !is_explained) {
        found.push(
            source.violation(at, "add a comment that says what this channel is \"bounded by\""),
        );
    }
    found
}

/// Every lint exception gives a reason.
fn lint_reasons(source: &Source) -> Vec<String> {
    let mut found = Vec::new();
    for word in ["allow", "expect"] {
        for at in words(&source.code, word) {
            let before = source.code[..at].trim_end();
            let attribute = before.ends_with("#[") || before.ends_with("#![");
            let arguments = source.code[at..].split(']').next().unwrap_or("");
            if attribute && !arguments.contains("reason =") {
                found.push(source.violation(at, "a lint exception needs a reason"));
            }
        }
    }
    found
}

/// No workspace member uses `unsafe`.
fn unsafe_code(source: &Source) -> Vec<String> {
    words(&source.code, "unsafe")
        .map(|at| source.violation(at, "unsafe code is forbidden"))
        .collect()
}

#[test]
fn tree_has_no_forbidden_patterns() {
    let checks =
        [unfinished, ignored_or_sleeping_tests, biased, bounded, lint_reasons, unsafe_code];
    check_tree(|source| checks.iter().flat_map(|check| check(source)).collect());
    for path in DOCS {
        assert_clean(&unfinished_in(path, &read(path)));
    }
}

#[test]
fn detects_unfinished_work() {
    assert_eq!(count_violations(unfinished, "io/src/a.rs", "// done\nlet all = 1;"), 0);
    for word in UNFINISHED {
        assert_eq!(count_violations(unfinished, "io/src/a.rs", &format!("// {word} later")), 1);
        assert_eq!(count_violations(unfinished, "io/src/a.rs", &format!("f(\"{word}\")")), 0);
    }
}

#[test]
fn detects_ignored_and_sleeping_tests() {
    let sleep_call = "std::thread::sleep(second);";
    assert_eq!(count_violations(ignored_or_sleeping_tests, "io/tests/it/main.rs", sleep_call), 1);
    assert_eq!(count_violations(ignored_or_sleeping_tests, "io/src/rate.rs", sleep_call), 0);
    assert_eq!(
        count_violations(
            ignored_or_sleeping_tests,
            "io/tests/a.rs",
            "tokio::time::sleep(second).await"
        ),
        1
    );
    assert_eq!(
        count_violations(ignored_or_sleeping_tests, "io/src/rate.rs", "#[ignore]\nfn f() {}"),
        1
    );
    assert_eq!(
        count_violations(ignored_or_sleeping_tests, "io/tests/a.rs", "// thread::sleep, #[ignore]"),
        0
    );
}

#[test]
fn detects_unbiased_select() {
    assert_eq!(
        count_violations(biased, "io/src/a.rs", "tokio::select! {\n  biased;\n  x = y => {}\n}"),
        0
    );
    assert_eq!(count_violations(biased, "io/src/a.rs", "tokio::select! { x = y => {} }"), 1);
}

#[test]
fn detects_unbounded_channel() {
    let path = "io/src/a.rs";
    assert_eq!(count_violations(bounded, path, "mpsc::channel(JOBS_MAX); mpsc::channel(1)"), 0);
    assert_eq!(count_violations(bounded, path, "mpsc::channel(512)"), 1);
    assert_eq!(count_violations(bounded, path, "let (a, b) = mpsc::unbounded_channel();"), 1);
    let explained = "// Bounded by what is under way.\nmpsc::unbounded_channel()";
    assert_eq!(count_violations(bounded, path, explained), 0);
    assert_eq!(count_violations(bounded, "io/tests/a.rs", "mpsc::channel(512)"), 0);
}

#[test]
fn detects_lint_exception_without_reason() {
    let good = "#[expect(dead_code, reason = \"why\")]\nfn f() { x.expect(\"y\") }";
    assert_eq!(count_violations(lint_reasons, "io/src/a.rs", good), 0);
    assert_eq!(count_violations(lint_reasons, "io/src/a.rs", "#[allow(dead_code)]\nfn f() {}"), 1);
    assert_eq!(count_violations(lint_reasons, "io/src/a.rs", "#![expect(dead_code)]"), 1);
}

#[test]
fn detects_unsafe_code() {
    assert_eq!(count_violations(unsafe_code, "io/src/a.rs", "unsafe { f() }"), 1);
    assert_eq!(
        count_violations(unsafe_code, "io/src/a.rs", "#![forbid(unsafe_code)] // unsafe"),
        0
    );
}
