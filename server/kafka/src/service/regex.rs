//! The regular expressions of clients, which have the syntax of RE2 and match whole names.

use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use lru::LruCache;
use regex::{Regex, RegexBuilder};

/// The maximum length of an expression, and its maximum compiled size, in bytes.
const PATTERN_BYTES_MAX: usize = 32 << 10;
const COMPILED_BYTES_MAX: usize = 4 << 20;
/// The maximum number of compiled expressions that a node keeps.
const CACHED_MAX: NonZeroUsize = NonZeroUsize::new(16).expect("not zero");

/// The expressions that were used last. Every heartbeat of a member matches its expression.
#[derive(Debug)]
pub(super) struct RegexCache(Mutex<LruCache<String, Arc<Regex>>>);

impl Default for RegexCache {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(CACHED_MAX)))
    }
}

impl RegexCache {
    /// Returns the result of [`compile`].
    pub(super) fn get(&self, pattern: &str) -> Option<Arc<Regex>> {
        if let Some(known) = self.entries().get(pattern) {
            return Some(known.clone());
        }
        let compiled = Arc::new(compile(pattern)?);
        self.entries().put(pattern.to_owned(), compiled.clone());
        Some(compiled)
    }

    fn entries(&self) -> MutexGuard<'_, LruCache<String, Arc<Regex>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Compiles an expression. Returns `None` if it is invalid or too large.
pub(crate) fn compile(pattern: &str) -> Option<Regex> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return None;
    }
    let pattern = translate(pattern)?;
    let build = |text: &str| RegexBuilder::new(text).size_limit(COMPILED_BYTES_MAX).build().ok();
    // The group would make an expression such as `a)(b` valid.
    build(&pattern)?;
    build(&format!("^(?:{pattern})$"))
}

/// The meaning of an escape, or of an item in brackets.
#[derive(PartialEq)]
enum Item {
    /// One character, which may start a range.
    Character,
    Class,
}

/// Rewrites RE2's syntax in that of the `regex` crate.
fn translate(mut rest: &str) -> Option<String> {
    let mut output = String::new();
    while let Some(next) = take_char(&mut rest) {
        match next {
            '\\' if rest.starts_with('Q') => {
                let (quoted, after) = rest[1..].split_once(r"\E").unwrap_or((&rest[1..], ""));
                output.push_str(&regex::escape(quoted));
                rest = after;
            }
            '\\' => {
                translate_escape(&mut rest, &mut output)?;
            }
            '[' => translate_brackets(&mut rest, &mut output)?,
            '{' if !starts_with_counts(rest) => push_literal(next, &mut output),
            _ => output.push(next),
        }
    }
    Some(output)
}

/// Translates what follows a `[`. RE2 has neither nested classes nor operators such as `&&`, and
/// takes a `-` that forms no range as itself.
fn translate_brackets(rest: &mut &str, output: &mut String) -> Option<()> {
    output.push('[');
    if rest.starts_with('^') {
        output.push(take_char(rest)?);
    }
    loop {
        let item = translate_item(rest, output)?;
        if item == Item::Character && rest.starts_with('-') && !rest.starts_with("-]") {
            output.push(take_char(rest)?);
            if translate_item(rest, output)? == Item::Class {
                return None;
            }
        }
        if rest.starts_with(']') {
            output.push(take_char(rest)?);
            return Some(());
        }
    }
}

fn translate_item(rest: &mut &str, output: &mut String) -> Option<Item> {
    if let Some(name) = rest.strip_prefix("[:") {
        let after_name = name.trim_start_matches(|it: char| it == '^' || it.is_ascii_lowercase());
        if let Some(after) = after_name.strip_prefix(":]") {
            output.push_str(&rest[..rest.len() - after.len()]);
            *rest = after;
            return Some(Item::Class);
        }
    }
    match take_char(rest)? {
        '\\' => translate_escape(rest, output),
        other => {
            push_literal(other, output);
            Some(Item::Character)
        }
    }
}

/// Translates what follows a backslash.
fn translate_escape(rest: &mut &str, output: &mut String) -> Option<Item> {
    let letter = take_char(rest)?;
    if let Some(class) = ascii_class(letter) {
        output.push_str(class);
        return Some(Item::Class);
    }
    match letter {
        'p' | 'P' => {
            let name = take_argument(rest, 1)?;
            let is_negated = (letter == 'P') != name.starts_with('^');
            let letter = if is_negated { 'P' } else { 'p' };
            let name = name.strip_prefix('^').unwrap_or(name);
            output.push_str(&format!(r"\{letter}{{{name}}}"));
            return Some(Item::Class);
        }
        'x' => {
            let code = u32::from_str_radix(take_argument(rest, 2)?, 16).ok()?;
            push_literal(char::from_u32(code)?, output);
        }
        // Any other single digit would be a backreference, which neither syntax has.
        '0'..='7' if letter == '0' || rest.starts_with(|it: char| it.is_digit(8)) => {
            let mut code = letter.to_digit(8)?;
            for digit in rest.chars().take(2).map_while(|it| it.to_digit(8)) {
                code = code * 8 + digit;
                take_char(rest)?;
            }
            push_literal(char::from_u32(code)?, output);
        }
        _ if letter.is_ascii_alphanumeric() => output.extend(['\\', letter]),
        _ => push_literal(letter, output),
    }
    Some(Item::Character)
}

/// Returns the class that a letter stands for in RE2. The crate's own ones cover all of Unicode,
/// and so exceed the size limit when they are repeated.
fn ascii_class(letter: char) -> Option<&'static str> {
    match letter {
        'd' => Some("[0-9]"),
        'D' => Some("[^0-9]"),
        's' => Some(r"[\t\n\f\r ]"),
        'S' => Some(r"[^\t\n\f\r ]"),
        'w' => Some("[0-9A-Za-z_]"),
        'W' => Some("[^0-9A-Za-z_]"),
        _ => None,
    }
}

/// Returns whether the text after a `{` completes a repetition.
fn starts_with_counts(text: &str) -> bool {
    let is_digit = |it: char| it.is_ascii_digit();
    let rest = text.trim_start_matches(is_digit);
    let rest = rest.strip_prefix(',').unwrap_or(rest).trim_start_matches(is_digit);
    text.starts_with(is_digit) && rest.starts_with('}')
}

/// Takes the text in braces, or else `length` bytes.
fn take_argument<'a>(rest: &mut &'a str, length: usize) -> Option<&'a str> {
    let (argument, after) = match rest.strip_prefix('{') {
        Some(inner) => inner.split_once('}')?,
        None => rest.split_at_checked(length)?,
    };
    *rest = after;
    Some(argument)
}

fn take_char(rest: &mut &str) -> Option<char> {
    let mut chars = rest.chars();
    let first = chars.next()?;
    *rest = chars.as_str();
    Some(first)
}

fn push_literal(character: char, output: &mut String) {
    output.push_str(&regex::escape(character.encode_utf8(&mut [0; 4])));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_have_the_meaning_of_re2() {
        for (pattern, matching, other) in [
            (r"\Qorders.\E.*", "orders.eu", "orders-eu"),
            (r"a\Q.*", "a.*", "ab"),
            (r"a\\Q", r"a\Q", "a"),
            (r"[\w-.]+", "a-b.c", "a/b"),
            (r"[\w.-]{1,249}", "a-b.c", "é"),
            (r"\w{1,100}\d{2}\S{1,}", "a12b", "a1b"),
            (r"[^\W_]", "a", "_"),
            (r"[a-c-e]+", "b-e", "d"),
            (r"[][a&&b~~]+", "][a&~", "c"),
            (r"[--/]", ".", "a"),
            (r"[[:alpha:]-.]+", "a-.", "1"),
            (r"{env}a{,2}", "{env}a{,2}", "{env}a"),
            (r"\<\_\>", "<_>", "_"),
            (r"\101\x2e[\x{61}-\x63]", "A.b", "A-b"),
            (r"\pL\p{^Greek}", "αa", "aα"),
            (r"(?i)a|b", "B", "ab"),
        ] {
            let regex = compile(pattern).expect(pattern);
            assert!(regex.is_match(matching), "{pattern}");
            assert!(!regex.is_match(other), "{pattern}");
        }
    }

    #[test]
    fn invalid_expressions_are_rejected() {
        for pattern in ["a)(b", "[a", "[]", "[b-a]", r"[A-\w]", r"a\", r"(a)\1", r"\p{L", "(?=a)"] {
            assert!(compile(pattern).is_none(), "{pattern}");
        }
    }

    #[test]
    fn expression_is_compiled_once() {
        let cache = RegexCache::default();
        let first = cache.get("a.*").expect("valid");
        assert!(Arc::ptr_eq(&first, &cache.get("a.*").expect("valid")));
    }
}
