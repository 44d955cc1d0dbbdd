//! Requires one value per `let` and per parameter.
//!
//! A `let` may take a value apart, as in `let (sender, receiver) = channel()`, or test several
//! values at once with `else`. It may not build a tuple only to bind its parts.

use super::source::{Source, words};
use super::{check_tree, count_violations};

/// If `code` starts with parentheses, returns their comma-separated parts and the code after them.
fn parenthesized(code: &str) -> Option<(Vec<&str>, &str)> {
    let inner = code.trim_start().strip_prefix('(')?;
    let mut parts = Vec::new();
    let mut start = 0;
    let mut depth = 0;
    for (at, character) in inner.char_indices() {
        match character {
            ')' if depth == 0 => {
                parts.push(&inner[start..at]);
                return Some((parts, inner[at + 1..].trim_start()));
            }
            ',' if depth == 0 => {
                parts.push(&inner[start..at]);
                start = at + 1;
            }
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Whether the code after `let` binds a tuple pattern to a tuple expression.
fn binds_new_tuple(statement: &str) -> bool {
    let Some((_, mut rest)) = parenthesized(statement) else { return false };
    if let Some((_, after_type)) = rest.strip_prefix(':').and_then(parenthesized) {
        rest = after_type;
    }
    let Some((values, rest)) = rest.strip_prefix('=').and_then(parenthesized) else { return false };
    values.len() > 1 && rest.starts_with(';')
}

fn tuple_lets(source: &Source) -> Vec<String> {
    words(&source.code, "let")
        .filter(|&at| binds_new_tuple(&source.code[at + "let".len()..]))
        .map(|at| source.violation(at, "write one `let` for each value"))
        .collect()
}

/// Whether the code after `fn` declares a parameter such as `(a, b): (A, B)`.
fn takes_tuple(signature: &str) -> bool {
    let Some(open) = signature.find('(') else { return false };
    let Some((parameters, _)) = parenthesized(&signature[open..]) else { return false };
    parameters.into_iter().filter_map(parenthesized).any(|(_, rest)| rest.starts_with(": ("))
}

/// Public functions are exempt, because released signatures cannot change. So are tests, and
/// `From::from`, whose purpose is to take its one value apart.
fn tuple_parameters(source: &Source) -> Vec<String> {
    if source.is_test() || source.path.ends_with("tests.rs") {
        return vec![];
    }
    let tests = source.code.find("mod tests {").unwrap_or(source.code.len());
    let code = &source.code[..tests];
    let is_public = |at: usize| {
        ["pub ", "pub async ", "pub const "].iter().any(|prefix| code[..at].ends_with(prefix))
    };
    words(code, "fn")
        .filter(|&at| !is_public(at) && !code[at..].starts_with("fn from("))
        .filter(|&at| takes_tuple(&code[at..]))
        .map(|at| source.violation(at, "replace the tuple by plain parameters or a struct"))
        .collect()
}

#[test]
fn unrelated_values_do_not_share_a_binding() {
    check_tree(tuple_lets);
    check_tree(tuple_parameters);
}

#[test]
fn detects_tuple_let() {
    for (text, expected) in [
        ("let (a, b) = (f(1, 2), \"x\");", 1),
        ("let (a, mut b): (u8, _) =\n    (1, 2);", 1),
        ("let (a, b) = channel(1, 2);", 0),
        ("let (a, b) = (0..2).map(f).unzip();", 0),
        ("let (Some(a), Some(b)) = (a, b) else { return };", 0),
        ("let pair = (a, b);", 0),
    ] {
        assert_eq!(count_violations(tuple_lets, "io/src/a.rs", text), expected, "{text}");
    }
}

#[test]
fn detects_tuple_parameter() {
    for (text, expected) in [
        ("fn f(&self, (a, b): (A, B)) {}", 1),
        ("pub(crate) async fn f<A>((a, b): (A, B)) {}", 1),
        ("fn from((a, b): (A, B)) -> Self {}", 0),
        ("pub fn f((a, b): (A, B)) {}", 0),
        ("fn f(map: Map<A, (B, C)>, Path((a, b)): Path<(A, B)>) -> (A, B) {}", 0),
    ] {
        assert_eq!(count_violations(tuple_parameters, "io/src/a.rs", text), expected, "{text}");
    }
}
