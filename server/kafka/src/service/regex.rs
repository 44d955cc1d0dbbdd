//! The regular expressions of clients, which have the syntax of RE2 and match whole names.

use regex::{Regex, RegexBuilder};

/// The maximum length of an expression, and its maximum compiled size, in bytes.
const PATTERN_BYTES_MAX: usize = 32 << 10;
const COMPILED_BYTES_MAX: usize = 4 << 20;

/// Compiles an expression. Returns `None` if it is invalid or too large.
pub(crate) fn compile(pattern: &str) -> Option<Regex> {
    let build = |text: &str| RegexBuilder::new(text).size_limit(COMPILED_BYTES_MAX).build().ok();
    // The group would make an expression such as `a)(b` valid.
    (pattern.len() <= PATTERN_BYTES_MAX).then(|| build(pattern))??;
    build(&format!("^(?:{pattern})$"))
}
