//! Forbids unfinished work, ignored or sleeping tests, unbiased `select!`, unbounded queues,
//! unexplained lint exceptions and unsafe code.

use super::source::{Source, read, words};
use super::{complaints, holds_everywhere, none};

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
const DOCS: [&str; 6] = [
    "README.md",
    "docs/ARCHITECTURE.md",
    "docs/protocol.md",
    "docs/simulation.md",
    "docs/operations.md",
    "docs/CONTRIBUTING.md",
];

fn unfinished(source: &Source) -> Vec<String> {
    unfinished_in(&source.path, &source.prose)
}

fn unfinished_in(path: &str, text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (number, line) in text.lines().enumerate() {
        if let Some(word) = UNFINISHED.iter().find(|word| line.contains(**word)) {
            found.push(format!("{path}:{}: {word}: finish the work or remove the marker", number + 1));
        }
    }
    found
}

/// Tests are not ignored, and wait by polling for a condition instead of sleeping.
fn tests_run(source: &Source) -> Vec<String> {
    let mut found = Vec::new();
    for (at, _) in source.code.match_indices("#[ignore") {
        found.push(source.complain(at, "tests must not be ignored"));
    }
    if source.is_test() {
        for nap in ["thread::sleep", "time::sleep("] {
            for (at, _) in source.code.match_indices(nap) {
                found.push(source.complain(at, "tests must not sleep; poll for the condition instead"));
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
            found.push(source.complain(at, "select! must start with `biased;`"));
        }
    }
    found
}

/// A channel between tasks has a named capacity, or a comment says what it is bounded by. Core's
/// own queues are checked by each state machine's `check`.
fn bounded(source: &Source) -> Vec<String> {
    let mut found = Vec::new();
    if !source.path.contains("/src/") {
        return found;
    }
    for (at, call) in source.code.match_indices("mpsc::channel(") {
        let bound = source.code[at + call.len()..].split(')').next().unwrap_or("").trim();
        if bound != "1" && !bound.ends_with("_MAX") && !bound.ends_with("_max") {
            found.push(source.complain(at, "a channel's capacity must be a constant whose name ends in _MAX"));
        }
    }
    let says_who = source.prose.to_lowercase().contains("bounded by");
    for at in words(&source.code, "unbounded_channel").filter(|_| !says_who) {
        found.push(source.complain(at, "add a comment that says what this channel is \"bounded by\""));
    }
    found
}

/// Every lint exception gives a reason.
fn reasons(source: &Source) -> Vec<String> {
    let mut found = Vec::new();
    for word in ["allow", "expect"] {
        for at in words(&source.code, word) {
            let before = source.code[..at].trim_end();
            let attribute = before.ends_with("#[") || before.ends_with("#![");
            let arguments = source.code[at..].split(']').next().unwrap_or("");
            if attribute && !arguments.contains("reason =") {
                found.push(source.complain(at, "a lint exception needs a reason"));
            }
        }
    }
    found
}

/// No workspace member uses `unsafe`.
fn safe(source: &Source) -> Vec<String> {
    words(&source.code, "unsafe code is forbidden").map(|at| source.complain(at, "unsafe")).collect()
}

#[test]
fn habits_are_kept() {
    let checks = [unfinished, tests_run, biased, bounded, reasons, safe];
    holds_everywhere(|source| checks.iter().flat_map(|check| check(source)).collect());
    for path in DOCS {
        none(&unfinished_in(path, &read(path)));
    }
}

#[test]
fn unfinished_work_is_noticed() {
    assert_eq!(complaints(unfinished, "io/src/a.rs", "// done\nlet all = 1;"), 0);
    for word in UNFINISHED {
        assert_eq!(complaints(unfinished, "io/src/a.rs", &format!("// {word} later")), 1);
        assert_eq!(complaints(unfinished, "io/src/a.rs", &format!("f(\"{word}\")")), 0);
    }
}

#[test]
fn tests_that_rest_are_noticed() {
    let nap = "std::thread::sleep(second);";
    assert_eq!(complaints(tests_run, "io/tests/it/main.rs", nap), 1);
    assert_eq!(complaints(tests_run, "io/src/rate.rs", nap), 0);
    assert_eq!(complaints(tests_run, "io/tests/a.rs", "tokio::time::sleep(second).await"), 1);
    assert_eq!(complaints(tests_run, "io/src/rate.rs", "#[ignore]\nfn f() {}"), 1);
    assert_eq!(complaints(tests_run, "io/tests/a.rs", "// thread::sleep, #[ignore]"), 0);
}

#[test]
fn an_unbiased_choice_is_noticed() {
    assert_eq!(
        complaints(biased, "io/src/a.rs", "tokio::select! {\n  biased;\n  x = y => {}\n}"),
        0
    );
    assert_eq!(complaints(biased, "io/src/a.rs", "tokio::select! { x = y => {} }"), 1);
}

#[test]
fn a_queue_without_bound_is_noticed() {
    let path = "io/src/a.rs";
    assert_eq!(complaints(bounded, path, "mpsc::channel(JOBS_MAX); mpsc::channel(1)"), 0);
    assert_eq!(complaints(bounded, path, "mpsc::channel(512)"), 1);
    assert_eq!(complaints(bounded, path, "let (a, b) = mpsc::unbounded_channel();"), 1);
    let said = "// Bounded by what is under way.\nmpsc::unbounded_channel()";
    assert_eq!(complaints(bounded, path, said), 0);
    assert_eq!(complaints(bounded, "io/tests/a.rs", "mpsc::channel(512)"), 0);
}

#[test]
fn a_lint_set_aside_without_reason_is_noticed() {
    let good = "#[expect(dead_code, reason = \"why\")]\nfn f() { x.expect(\"y\") }";
    assert_eq!(complaints(reasons, "io/src/a.rs", good), 0);
    assert_eq!(complaints(reasons, "io/src/a.rs", "#[allow(dead_code)]\nfn f() {}"), 1);
    assert_eq!(complaints(reasons, "io/src/a.rs", "#![expect(dead_code)]"), 1);
}

#[test]
fn unsafe_code_is_noticed() {
    assert_eq!(complaints(safe, "io/src/a.rs", "unsafe { f() }"), 1);
    assert_eq!(complaints(safe, "io/src/a.rs", "#![forbid(unsafe_code)] // unsafe"), 0);
}
