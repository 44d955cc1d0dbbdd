//! Regular expressions in schemas. The engine does not backtrack, so it has no look-around and no
//! backreferences. A match takes at most the length of the text times the states of the pattern.

use std::str::Chars;

use jsonschema::{PatternOptions, Regex, Validator};
use serde_json::json;

/// The memory of one compiled pattern.
const COMPILED_BYTES_MAX: usize = 4 << 20;
/// The memory of one pattern's cache of states, for each thread.
const CACHE_BYTES_MAX: usize = 256 << 10;
/// The states that a Unicode class such as `\p{L}` counts as.
const UNICODE_CLASS_STATES: usize = 50;

pub(super) fn options() -> PatternOptions<Regex> {
    PatternOptions::regex().size_limit(COMPILED_BYTES_MAX).dfa_size_limit(CACHE_BYTES_MAX)
}

/// Compiles a schema that accepts the strings that match `pattern`.
pub(super) fn matcher(pattern: &str) -> Option<Validator> {
    let options = jsonschema::options().offline().with_pattern_options(options());
    options.build(&json!({ "pattern": pattern })).ok()
}

/// An estimate of a pattern's size.
pub(super) struct States {
    /// The atoms, with counted repetitions written out.
    pub(super) total: usize,
    /// The states that a match can be in at the same time.
    pub(super) active: usize,
}

pub(super) fn states(pattern: &str) -> States {
    // A repetition at a fixed distance from the start, as in `^.{1,255}$`, has one active state.
    let mut is_aligned = pattern.starts_with('^') && !pattern.contains('|');
    let mut inactive = 0;
    let mut enclosing = Vec::new();
    // The states of the current group, and of its last atom.
    let (mut total, mut last) = (0_usize, 0_usize);
    let mut rest = pattern.chars();
    while let Some(character) = rest.next() {
        let was_aligned = is_aligned;
        is_aligned &= !matches!(character, '(' | '{' | '*' | '+' | '?');
        match character {
            '(' => {
                enclosing.push(total);
                (total, last) = (0, 0);
                continue;
            }
            ')' => (last, total) = (total, enclosing.pop().unwrap_or(0)),
            '{' => {
                let bounds = rest.as_str().split(|c| !matches!(c, '0'..='9' | ',' | ' ')).next();
                let bounds = bounds.unwrap_or_default().split(',');
                let count = bounds.flat_map(|bound| bound.trim().parse::<usize>()).max();
                total = total.saturating_sub(last);
                let atom = last.max(1);
                last = atom.saturating_mul(count.unwrap_or(1).max(1));
                while rest.as_str().starts_with(|c| matches!(c, '0'..='9' | ',' | ' ' | '}')) {
                    if rest.next() == Some('}') {
                        break;
                    }
                }
                if was_aligned && !rest.as_str().starts_with(['{', '*', '+', '?']) {
                    inactive = last - atom;
                }
            }
            '*' | '+' | '?' => continue,
            '[' => {
                last = 1;
                while let Some(member) = rest.next().filter(|member| *member != ']') {
                    if member == '\\' {
                        last = last.max(escape(&mut rest));
                    }
                }
            }
            '\\' => last = escape(&mut rest),
            _ => last = 1,
        }
        total = total.saturating_add(last);
    }
    let total = enclosing.into_iter().fold(total, usize::saturating_add);
    States { total, active: total.saturating_sub(inactive) }
}

/// Reads the rest of an escape sequence and returns its states.
fn escape(rest: &mut Chars<'_>) -> usize {
    let letter = rest.next();
    if matches!(letter, Some('p' | 'P' | 'u' | 'x')) && rest.as_str().starts_with('{') {
        rest.find(|character| *character == '}');
    }
    if matches!(letter, Some('p' | 'P')) { UNICODE_CLASS_STATES } else { 1 }
}
