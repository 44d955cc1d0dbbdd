//! The names of the built-in functions.

use std::ops::RangeInclusive;

use sprawl_core::streams::expression::{Function, Operation, Operator, RegexFunction};
use sprawl_core::streams::plan::AggregateFunction;

use super::aggregates::DerivedAggregate;

/// The maximum number of arguments of a function.
const ARGUMENTS_MAX: usize = 256;

/// The meaning of a function's name.
#[derive(Clone, Copy)]
pub(super) enum Builtin {
    Function(Function),
    Operator(Operator),
    Aggregate(AggregateFunction),
    DateTrunc,
    DatePart,
    Regex(RegexFunction),
    Timezone,
    ToChar,
    ToTimestamp,
    Date,
    Operation(Operation),
    Derived(DerivedAggregate),
}

/// Each function, with the numbers of arguments that it takes. Its own name comes from the core.
const FUNCTIONS: [(Function, RangeInclusive<usize>); 41] = [
    (Function::NullIf, 2..=2),
    (Function::Greatest, 1..=ARGUMENTS_MAX),
    (Function::Least, 1..=ARGUMENTS_MAX),
    (Function::TypeOf, 1..=1),
    (Function::Concat, 1..=ARGUMENTS_MAX),
    (Function::ConcatWith, 2..=ARGUMENTS_MAX),
    (Function::Lower, 1..=1),
    (Function::Upper, 1..=1),
    (Function::Length, 1..=1),
    (Function::OctetLength, 1..=1),
    (Function::Trim, 1..=2),
    (Function::TrimStart, 1..=2),
    (Function::TrimEnd, 1..=2),
    (Function::Substring, 2..=3),
    (Function::Left, 2..=2),
    (Function::Right, 2..=2),
    (Function::PadStart, 2..=3),
    (Function::PadEnd, 2..=3),
    (Function::Replace, 3..=3),
    (Function::Reverse, 1..=1),
    (Function::Position, 2..=2),
    (Function::StartsWith, 2..=2),
    (Function::EndsWith, 2..=2),
    (Function::SplitPart, 3..=3),
    (Function::Abs, 1..=1),
    (Function::Sign, 1..=1),
    (Function::Round, 1..=2),
    (Function::Ceil, 1..=1),
    (Function::Floor, 1..=1),
    (Function::Trunc, 1..=1),
    (Function::Mod, 2..=2),
    (Function::Power, 2..=2),
    (Function::Sqrt, 1..=1),
    (Function::Exp, 1..=1),
    (Function::Ln, 1..=1),
    (Function::Log10, 1..=1),
    (Function::Log2, 1..=1),
    (Function::FormatTimestamp, 1..=2),
    (Function::JsonArrayLength, 1..=1),
    (Function::JsonArray, 0..=ARGUMENTS_MAX),
    (Function::JsonObject, 0..=ARGUMENTS_MAX),
];
const OTHERS: [(&str, Builtin, RangeInclusive<usize>); 10] = [
    ("COALESCE", Builtin::Operator(Operator::Coalesce), 1..=ARGUMENTS_MAX),
    ("IFNULL", Builtin::Operator(Operator::Coalesce), 2..=2),
    ("IF", Builtin::Operator(Operator::Case), 3..=3),
    ("DATE_TRUNC", Builtin::DateTrunc, 2..=2),
    ("DATE_PART", Builtin::DatePart, 2..=2),
    ("COUNT", Builtin::Aggregate(AggregateFunction::Count), 1..=1),
    ("SUM", Builtin::Aggregate(AggregateFunction::Sum), 1..=1),
    ("AVG", Builtin::Aggregate(AggregateFunction::Avg), 1..=1),
    ("MIN", Builtin::Aggregate(AggregateFunction::Min), 1..=1),
    ("MAX", Builtin::Aggregate(AggregateFunction::Max), 1..=1),
];
/// The functions whose names a custom function may have too. The custom function then wins.
const OVERRIDABLE: [(&str, Builtin, RangeInclusive<usize>); 35] = [
    ("ARRAY_AGG", Builtin::Derived(DerivedAggregate::Array), 1..=1),
    ("ARRAY_TO_STRING", Builtin::Operation(Operation::ArrayToString), 2..=2),
    ("BOOL_AND", Builtin::Derived(DerivedAggregate::BoolAnd), 1..=1),
    ("BOOL_OR", Builtin::Derived(DerivedAggregate::BoolOr), 1..=1),
    ("BTRIM", Builtin::Function(Function::Trim), 1..=2),
    ("CARDINALITY", Builtin::Function(Function::JsonArrayLength), 1..=1),
    ("DATE", Builtin::Date, 1..=1),
    ("DATE_BIN", Builtin::Operation(Operation::DateBin), 3..=3),
    ("DATE_TRUNC", Builtin::DateTrunc, 2..=3),
    ("EVERY", Builtin::Derived(DerivedAggregate::BoolAnd), 1..=1),
    ("JSONB_AGG", Builtin::Derived(DerivedAggregate::Json), 1..=1),
    ("JSONB_ARRAY_LENGTH", Builtin::Function(Function::JsonArrayLength), 1..=1),
    ("JSONB_BUILD_ARRAY", Builtin::Function(Function::JsonArray), 0..=ARGUMENTS_MAX),
    ("JSONB_BUILD_OBJECT", Builtin::Function(Function::JsonObject), 0..=ARGUMENTS_MAX),
    ("JSON_AGG", Builtin::Derived(DerivedAggregate::Json), 1..=1),
    ("JSON_BUILD_ARRAY", Builtin::Function(Function::JsonArray), 0..=ARGUMENTS_MAX),
    ("JSON_BUILD_OBJECT", Builtin::Function(Function::JsonObject), 0..=ARGUMENTS_MAX),
    ("LOG", Builtin::Function(Function::Log10), 1..=1),
    ("MD5", Builtin::Operation(Operation::Md5), 1..=1),
    ("REGEXP_LIKE", Builtin::Regex(RegexFunction::Like), 2..=3),
    ("REGEXP_MATCH", Builtin::Regex(RegexFunction::Match), 2..=3),
    ("REGEXP_REPLACE", Builtin::Regex(RegexFunction::Replace), 3..=4),
    ("REGEXP_SPLIT_TO_ARRAY", Builtin::Regex(RegexFunction::Split), 2..=3),
    ("REGEXP_SUBSTR", Builtin::Regex(RegexFunction::Substr), 2..=2),
    ("STDDEV", Builtin::Derived(DerivedAggregate::Deviation { is_sample: true }), 1..=1),
    ("STDDEV_POP", Builtin::Derived(DerivedAggregate::Deviation { is_sample: false }), 1..=1),
    ("STDDEV_SAMP", Builtin::Derived(DerivedAggregate::Deviation { is_sample: true }), 1..=1),
    ("STRING_AGG", Builtin::Derived(DerivedAggregate::Text), 2..=2),
    ("TIMEZONE", Builtin::Timezone, 2..=2),
    ("TO_CHAR", Builtin::ToChar, 2..=2),
    ("TO_TIMESTAMP", Builtin::ToTimestamp, 1..=1),
    ("TRUNC", Builtin::Function(Function::Trunc), 1..=2),
    ("VARIANCE", Builtin::Derived(DerivedAggregate::Variance { is_sample: true }), 1..=1),
    ("VAR_POP", Builtin::Derived(DerivedAggregate::Variance { is_sample: false }), 1..=1),
    ("VAR_SAMP", Builtin::Derived(DerivedAggregate::Variance { is_sample: true }), 1..=1),
];
const SYNONYMS: [(&str, &str); 7] = [
    ("CEILING", "CEIL"),
    ("CHAR_LENGTH", "LENGTH"),
    ("CHARACTER_LENGTH", "LENGTH"),
    ("IIF", "IF"),
    ("INSTR", "STRPOS"),
    ("POW", "POWER"),
    ("SUBSTRING", "SUBSTR"),
];
/// The names that the parser or the planner handles before it looks for a function.
const RESERVED: [&str; 19] = [
    "ARRAY",
    "CASE",
    "CAST",
    "CONVERT",
    "CUBE",
    "CURRENT_DATE",
    "CURRENT_TIME",
    "CURRENT_TIMESTAMP",
    "EXISTS",
    "EXTRACT",
    "HOP",
    "INTERVAL",
    "NOT",
    "OVERLAY",
    "POSITION",
    "ROLLUP",
    "SESSION",
    "TRY_CAST",
    "TUMBLE",
];

/// Whether SQL gives this name, in any case, a meaning of its own as a function.
#[must_use]
pub fn is_builtin_function(name: &str) -> bool {
    let name = name.to_ascii_uppercase();
    find(&name).is_some() || RESERVED.contains(&name.as_str())
}

/// Looks up a name in upper case. Also returns the numbers of arguments that the function takes.
pub(super) fn find(name: &str) -> Option<(Builtin, RangeInclusive<usize>)> {
    let name = SYNONYMS.iter().find(|(synonym, _)| *synonym == name).map_or(name, |found| found.1);
    all().find(|(known, ..)| *known == name).map(|(_, builtin, arity)| (builtin, arity))
}

/// Like [`find`], among the functions that a custom function can override.
pub(super) fn find_overridable(name: &str) -> Option<(Builtin, RangeInclusive<usize>)> {
    OVERRIDABLE
        .into_iter()
        .find(|(known, ..)| *known == name)
        .map(|(_, builtin, arity)| (builtin, arity))
}

/// The names that an error can suggest.
pub(super) fn names<'a>() -> impl Iterator<Item = &'a str> {
    all().chain(OVERRIDABLE).map(|(name, ..)| name).chain(["TUMBLE", "HOP", "SESSION"])
}

/// A hint for a function that other systems have.
pub(super) fn alternative(name: &str) -> Option<&'static str> {
    Some(match name {
        "NOW" | "CURRENT_DATE" | "CURRENT_TIME" | "CURRENT_TIMESTAMP" | "LOCALTIME"
        | "LOCALTIMESTAMP" => "results must not depend on the clock; use _timestamp",
        "RAND" | "RANDOM" | "UUID" => "results must be repeatable; use _partition and _offset",
        "STRFTIME" | "DATE_FORMAT" => "write FORMAT_TIMESTAMP(time, '%Y-%m-%d')",
        "JSON_EXTRACT" | "JSON_VALUE" => "write a.b[0]",
        "GROUP_CONCAT" | "LISTAGG" => "use STRING_AGG",
        "COLLECT_LIST" | "COLLECT_SET" => "use ARRAY_AGG",
        "TIME_BUCKET" => "use DATE_BIN, or TUMBLE in GROUP BY",
        _ => return None,
    })
}

fn all<'a>() -> impl Iterator<Item = (&'a str, Builtin, RangeInclusive<usize>)> {
    let functions = FUNCTIONS.into_iter();
    functions.map(|(f, arity)| (f.name(), Builtin::Function(f), arity)).chain(OTHERS)
}
