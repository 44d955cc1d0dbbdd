//! Regular expressions in schemas. A match takes at most the length of the text times the states of
//! the pattern, so there are no backreferences, and look-ahead only directly after a leading `^`.

use std::str::Chars;

use jsonschema::{FancyRegex, PatternOptions, Regex, Validator};
use serde_json::{Value, json};

/// The memory of one compiled pattern.
const COMPILED_BYTES_MAX: usize = 4 << 20;
/// The memory of one pattern's cache of states, for each thread.
const CACHE_BYTES_MAX: usize = 256 << 10;
/// The states that a Unicode class such as `\p{L}` counts as.
const UNICODE_CLASS_STATES: usize = 50;
/// The look-aheads of one pattern.
const LOOK_AHEADS_MAX: usize = 16;
/// A negative look-ahead takes one. Only syntax that JSON Schema lacks, such as `a++`, takes more.
const BACKTRACKS_MAX: usize = 4 * LOOK_AHEADS_MAX;

pub(super) fn options() -> PatternOptions<Regex> {
    PatternOptions::regex().size_limit(COMPILED_BYTES_MAX).dfa_size_limit(CACHE_BYTES_MAX)
}

/// The engine of a schema with look-ahead. It runs each part of such a pattern once, on the linear
/// engine, unless the pattern has a word boundary.
pub(super) fn look_ahead_options() -> PatternOptions<FancyRegex> {
    PatternOptions::fancy_regex()
        .backtrack_limit(BACKTRACKS_MAX)
        .size_limit(COMPILED_BYTES_MAX)
        .dfa_size_limit(CACHE_BYTES_MAX)
}

/// Compiles a schema that accepts the strings that match `pattern`.
pub(super) fn matcher(pattern: &str) -> Option<Validator> {
    let schema = split_look_ahead(pattern).unwrap_or_else(|| json!({ "pattern": pattern }));
    jsonschema::options().offline().with_pattern_options(options()).build(&schema).ok()
}

pub(super) fn has_look_ahead(pattern: &str) -> bool {
    pattern.starts_with("^(?=") || pattern.starts_with("^(?!")
}

pub(super) fn has_word_boundary(pattern: &str) -> bool {
    let mut rest = pattern.chars();
    while rest.any(|character| character == '\\') {
        if matches!(rest.next(), Some('b' | 'B' | '<' | '>')) {
            return true;
        }
    }
    false
}

/// Rewrites `^(?=A)(?!B)C` as a schema that requires `^A` and `^C`, and forbids `^B`.
fn split_look_ahead(pattern: &str) -> Option<Value> {
    let anchored = |part: &str| json!({ "pattern": format!("^(?:{part})") });
    let mut rest = pattern.strip_prefix('^')?;
    if !has_look_ahead(pattern) {
        return None;
    }
    let mut parts = Vec::new();
    while let Some(inner) = rest.strip_prefix("(?=").or_else(|| rest.strip_prefix("(?!")) {
        if parts.len() >= LOOK_AHEADS_MAX {
            return None;
        }
        let end = find_outside_groups(inner, ')')?;
        let part = anchored(&inner[..end]);
        parts.push(if rest.starts_with("(?!") { json!({ "not": part }) } else { part });
        rest = &inner[end + 1..];
    }
    parts.push(anchored(rest));
    // The anchor would not apply to a second alternative.
    find_outside_groups(rest, '|').is_none().then(|| json!({ "allOf": parts }))
}

fn find_outside_groups(pattern: &str, wanted: char) -> Option<usize> {
    let mut depth = 0_usize;
    let mut is_in_class = false;
    let mut is_escaped = false;
    for (index, character) in pattern.char_indices() {
        match character {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '[' | ']' => is_in_class = character == '[',
            _ if is_in_class => {}
            _ if character == wanted && depth == 0 => return Some(index),
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    None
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
    let mut total = 0_usize;
    let mut last = 0_usize;
    let mut rest = pattern.chars();
    while let Some(character) = rest.next() {
        let was_aligned = is_aligned;
        is_aligned &= !matches!(character, '(' | '{' | '*' | '+' | '?');
        match character {
            '(' => {
                enclosing.push(total);
                total = 0;
                last = 0;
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
