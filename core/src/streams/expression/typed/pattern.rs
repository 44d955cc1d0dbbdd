//! Translates a regular expression from PostgreSQL's notation to that of the `regex` crates.

use std::str::Chars;

use regex_syntax::ParserBuilder;
use regex_syntax::hir::Hir;

/// The maximum size of a pattern, in bytes.
const PATTERN_BYTES_MAX: usize = 2048;
const NESTING_MAX: u32 = 64;

/// A pattern that is invalid, or that a search in linear time cannot honour.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PatternError {
    #[error("the regular expression is too large")]
    TooLarge,
    #[error("invalid regular expression: {0}")]
    Invalid(String),
    #[error("the escape \\{0} is not supported in a regular expression")]
    Escape(char),
    #[error("the flag {0:?} is not supported here")]
    Flag(char),
    #[error("a pattern that extracts text cannot mix lazy quantifiers with greedy ones or with |")]
    MixedGreed,
}

/// The options of a search.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Flags {
    pub(super) is_global: bool,
    ignores_case: bool,
    is_by_line: bool,
}

impl Flags {
    pub(super) fn parse(letters: &str, may_be_global: bool) -> Result<Self, PatternError> {
        let mut flags = Self::default();
        for letter in letters.chars() {
            match letter {
                'g' if may_be_global => flags.is_global = true,
                'i' | 'c' => flags.ignores_case = letter == 'i',
                'n' | 'm' | 's' => flags.is_by_line = letter != 's',
                other => return Err(PatternError::Flag(other)),
            }
        }
        Ok(flags)
    }
}

pub(super) fn parse(pattern: &str, flags: Flags) -> Result<Hir, PatternError> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(PatternError::TooLarge);
    }
    let body = pattern.strip_prefix("(?i)");
    let mut rest = body.unwrap_or(pattern).chars();
    let mut out = String::new();
    while let Some(character) = rest.next() {
        let next = rest.as_str();
        match character {
            '\\' => escape(&mut rest, &mut out)?,
            '[' => bracket(&mut rest, flags, &mut out)?,
            '{' if !next.starts_with(|c: char| c.is_ascii_digit()) => out.push_str("\\{"),
            '(' if next.starts_with('?') && !next.starts_with("?:") => {
                return Err(invalid("look-around and embedded options are not supported"));
            }
            other => out.push(other),
        }
    }
    let mut builder = ParserBuilder::new();
    builder.nest_limit(NESTING_MAX).case_insensitive(flags.ignores_case || body.is_some());
    builder.multi_line(flags.is_by_line).dot_matches_new_line(!flags.is_by_line);
    builder.build().parse(&out).map_err(|error| match error {
        regex_syntax::Error::Parse(error) => invalid(error.kind()),
        regex_syntax::Error::Translate(error) => invalid(error.kind()),
        other => invalid(other),
    })
}

fn escape(rest: &mut Chars<'_>, out: &mut String) -> Result<(), PatternError> {
    match rest.next().ok_or_else(|| invalid("it ends with a backslash"))? {
        'd' => out.push_str("[0-9]"),
        'D' => out.push_str("[^0-9]"),
        'y' => out.push_str("\\b"),
        'Y' => out.push_str("\\B"),
        'm' => out.push_str("\\b{start}"),
        'M' => out.push_str("\\b{end}"),
        'Z' => out.push_str("\\z"),
        same if "AsSwWafnrtuUv".contains(same) => out.extend(['\\', same]),
        other if other.is_alphanumeric() => return Err(PatternError::Escape(other)),
        other => literal(other, out),
    }
    Ok(())
}

/// Translates the rest of a bracket expression, in which `[`, `&&` and `~~` are not operators.
fn bracket(rest: &mut Chars<'_>, flags: Flags, out: &mut String) -> Result<(), PatternError> {
    out.push('[');
    if rest.as_str().starts_with('^') {
        rest.next();
        out.push_str(if flags.is_by_line { "^\\n" } else { "^" });
    }
    let start = out.len();
    loop {
        match rest.next().ok_or_else(|| invalid("a bracket is not closed"))? {
            ']' if out.len() > start => break,
            '\\' => escape(rest, out)?,
            '[' if rest.as_str().starts_with([':', '.', '=']) => {
                let (name, after) = rest.as_str().split_once(":]").unwrap_or_default();
                out.push_str(class(name).ok_or_else(|| invalid("a character class is unknown"))?);
                *rest = after.chars();
            }
            '-' if out.len() > start && !out.ends_with('-') => out.push('-'),
            other => literal(other, out),
        }
    }
    out.push(']');
    Ok(())
}

fn class(name: &str) -> Option<&'static str> {
    Some(match name.strip_prefix(':')? {
        "alpha" => "\\p{Alphabetic}",
        "alnum" => "[\\p{Alphabetic}0-9]",
        "lower" => "\\p{Lowercase}",
        "upper" => "\\p{Uppercase}",
        "digit" => "[0-9]",
        "xdigit" => "[:xdigit:]",
        "punct" => "[\\pP\\pS]",
        "space" => "\\s",
        "blank" => "[:blank:]",
        "cntrl" => "\\p{Cc}",
        "word" => "\\w",
        "ascii" => "[:ascii:]",
        _ => return None,
    })
}

fn literal(character: char, out: &mut String) {
    out.extend(regex_syntax::is_meta_character(character).then_some('\\'));
    out.push(character);
}

fn invalid(reason: impl ToString) -> PatternError {
    PatternError::Invalid(reason.to_string())
}
