//! The functions on regular expressions. A search takes at most one step for each byte of the text
//! and each position of the pattern, and is charged that much before it starts.

use std::cell::RefCell;
use std::ops::Range;

use regex_automata::nfa::thompson::NFA;
use regex_automata::nfa::thompson::pikevm::{Cache, PikeVM};
use regex_automata::util::captures::Captures;
use regex_automata::{Anchored, Input, MatchKind};
use regex_syntax::hir::{Hir, HirKind};

use super::Charge;
use super::pattern::{self, Flags, PatternError};
use crate::streams::expression::text::{bounded, check_size};
use crate::streams::expression::{RegexFunction, json};
use crate::streams::row_error::RowError;
use crate::streams::value::Value;

/// The maximum size of a compiled pattern, in bytes.
const COMPILED_BYTES_MAX: usize = 2 << 20;
/// The maximum of states times groups, to which the memory of a search is proportional.
const SLOTS_MAX: usize = 1 << 17;
/// The maximum number of cached patterns, and their size in bytes.
const CACHED_MAX: (usize, usize) = (256, 16 << 20);
/// The fuel for each byte of a pattern that is compiled. One byte can stand for a Unicode class.
const COMPILE_FUEL_PER_BYTE: u64 = 2_000;

/// The patterns that one environment has compiled.
#[derive(Debug, Default)]
pub(crate) struct RegexCache {
    compiled: RefCell<Vec<Regex>>,
    /// Compiling counts as fuel, but not against a row's limit, or the cache would decide results.
    pub(crate) fuel: std::cell::Cell<u64>,
}

#[derive(Debug)]
struct Regex {
    source: (String, Flags),
    /// Finds where the first match starts.
    first: PikeVM,
    /// Finds the longest match from there, which is the one that PostgreSQL takes.
    longest: PikeVM,
    cache: Cache,
    groups: Captures,
    positions: usize,
    is_greedy: bool,
    is_lazy: bool,
}

impl RegexCache {
    /// Calls a function. `rest` has the replacement, if it takes one, and then optional flags.
    pub(super) fn call(
        &self,
        function: RegexFunction,
        text: &str,
        pattern: &str,
        rest: &[&str],
        charge: Charge<'_>,
    ) -> Result<Value, RowError> {
        let replaces = function == RegexFunction::Replace;
        let flags = Flags::parse(rest.get(usize::from(replaces)).unwrap_or(&""), replaces)?;
        let mut all = self.compiled.borrow_mut();
        let known = all.iter().position(|one| one.source.0 == pattern && one.source.1 == flags);
        if known.is_none() {
            self.fuel.set(self.fuel.get() + pattern.len() as u64 * COMPILE_FUEL_PER_BYTE);
            if all.len() == CACHED_MAX.0
                || all.iter().map(Regex::bytes).sum::<usize>() > CACHED_MAX.1
            {
                all.clear();
            }
            let regex = Regex::new(pattern, flags)?;
            self.fuel.set(self.fuel.get() + regex.bytes() as u64);
            all.push(regex);
        }
        let index = known.unwrap_or(all.len() - 1);
        let regex = &mut all[index];
        let groups = regex.groups.group_info().all_group_len();
        let first_group = usize::from(groups > 1);
        match function {
            RegexFunction::Like => {
                charge(regex.positions.saturating_mul(text.len() + 1))?;
                Ok(Value::Bool(regex.first.is_match(&mut regex.cache, text)))
            }
            _ if regex.is_lazy && regex.is_greedy => Err(PatternError::MixedGreed.into()),
            RegexFunction::Replace => regex.replace(text, rest.first().unwrap_or(&""), charge),
            RegexFunction::Split => regex.split(text, charge),
            _ if regex.find(text, 0, charge)?.is_none() => Ok(Value::Null),
            RegexFunction::Substr => Ok(regex.value(text, 0)),
            RegexFunction::FirstGroup => Ok(regex.value(text, first_group)),
            RegexFunction::Match => {
                let all: Vec<_> = (first_group..groups).map(|one| regex.value(text, one)).collect();
                json::array(all.iter())
            }
        }
    }
}

impl Regex {
    fn new(source: &str, flags: Flags) -> Result<Self, PatternError> {
        let tree = pattern::parse(source, flags)?;
        let limit = NFA::config().nfa_size_limit(Some(COMPILED_BYTES_MAX));
        let automaton = (NFA::compiler().configure(limit).build_from_hir(&tree).ok())
            .filter(|one| one.states().len() * one.group_info().all_group_len() <= SLOTS_MAX)
            .ok_or(PatternError::TooLarge)?;
        let search = |kind| {
            let mut builder = PikeVM::builder();
            builder.configure(PikeVM::config().match_kind(kind));
            builder.build_from_nfa(automaton.clone()).map_err(|_| PatternError::TooLarge)
        };
        let first = search(MatchKind::LeftmostFirst)?;
        let longest = search(MatchKind::All)?;
        Ok(Self {
            source: (source.to_owned(), flags),
            cache: first.create_cache(),
            groups: first.create_captures(),
            first,
            longest,
            positions: positions(&tree),
            is_greedy: has_choice(&tree, true),
            is_lazy: has_choice(&tree, false),
        })
    }

    fn bytes(&self) -> usize {
        self.first.get_nfa().memory_usage() + self.cache.memory_usage()
    }

    /// Finds the first match at or after a byte, and keeps its groups.
    fn find(
        &mut self,
        text: &str,
        from: usize,
        charge: Charge<'_>,
    ) -> Result<Option<Range<usize>>, RowError> {
        let Some(remaining) = text.len().checked_sub(from) else { return Ok(None) };
        charge(self.positions.saturating_mul(remaining + 1))?;
        self.first.search(&mut self.cache, &Input::new(text).range(from..), &mut self.groups);
        if let Some(found) = self.groups.get_match()
            && self.is_greedy
        {
            let input = Input::new(text).range(found.start()..).anchored(Anchored::Yes);
            self.longest.search(&mut self.cache, &input, &mut self.groups);
        }
        Ok(self.groups.get_match().map(|found| found.range()))
    }

    fn group<'t>(&self, text: &'t str, number: usize) -> Option<&'t str> {
        text.get(self.groups.get_group(number)?.range())
    }

    fn value(&self, text: &str, group: usize) -> Value {
        self.group(text, group).map_or(Value::Null, |part| Value::Text(part.to_owned()))
    }

    fn replace(&mut self, text: &str, new: &str, charge: Charge<'_>) -> Result<Value, RowError> {
        let mut out = String::new();
        let mut copied = 0;
        let mut from = 0;
        while let Some(found) = self.find(text, from, charge)? {
            charge(new.len())?;
            out.push_str(&text[copied..found.start]);
            let mut template = new.chars().peekable();
            while let Some(character) = template.next() {
                let is_escape = |c: &char| character == '\\' && matches!(c, '1'..='9' | '&' | '\\');
                match template.next_if(is_escape) {
                    None | Some('\\') => out.push(character),
                    Some(name) => {
                        out.extend(self.group(text, name.to_digit(10).unwrap_or(0) as usize))
                    }
                }
                check_size(out.len())?;
            }
            copied = found.end;
            from = after(text, &found);
            if !self.source.1.is_global {
                break;
            }
        }
        bounded(out + &text[copied..])
    }

    fn split(&mut self, text: &str, charge: Charge<'_>) -> Result<Value, RowError> {
        let mut parts = Vec::new();
        let mut start = 0;
        let mut from = 0;
        while let Some(found) = self.find(text, from, charge)? {
            // An empty match at either end, or just after another match, separates nothing.
            if found.start < text.len() && found.end > start {
                parts.push(Value::Text(text[start..found.start].to_owned()));
                start = found.end;
            }
            from = after(text, &found);
        }
        parts.push(Value::Text(text[start..].to_owned()));
        json::array(parts.iter())
    }
}

/// The byte at which the search continues after a match.
fn after(text: &str, found: &Range<usize>) -> usize {
    let next = text[found.end..].chars().next().map_or(1, char::len_utf8);
    found.end + if found.is_empty() { next } else { 0 }
}

/// The number of places in a pattern at which a search can be at once.
fn positions(tree: &Hir) -> usize {
    let inner = tree.kind().subs().iter().map(positions).fold(1, usize::saturating_add);
    match tree.kind() {
        HirKind::Literal(bytes) => bytes.0.len(),
        HirKind::Repetition(one) => {
            inner.saturating_mul(one.max.unwrap_or(one.min).max(1) as usize)
        }
        _ => inner,
    }
}

/// Whether a pattern has a choice that prefers more text (`greedy`), or less.
fn has_choice(tree: &Hir, greedy: bool) -> bool {
    let is_choice = match tree.kind() {
        HirKind::Repetition(one) => one.greedy == greedy && one.max != Some(one.min),
        HirKind::Alternation(_) => greedy,
        _ => false,
    };
    is_choice || tree.kind().subs().iter().any(|inner| has_choice(inner, greedy))
}
