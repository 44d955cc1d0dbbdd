//! The stored form of the operations that follow PostgreSQL: append new variants at the end.

use serde::{Deserialize, Serialize};

use super::form::{Comparison, Function, Operator};
use crate::streams::row_type::DataType;

/// An operation with PostgreSQL's rules for types, rounding and errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// A comparison or arithmetic.
    Operator(Operator),
    /// A built-in function.
    Function(Function),
    /// `CAST(a AS …)`.
    Cast(DataType),
    /// `TRY_CAST(a AS …)`.
    TryCast(DataType),
    /// `-a`.
    Negate,
    /// `time AT TIME ZONE zone`.
    AtTimeZone,
    /// A function of a text and a regular expression.
    Regex(RegexFunction),
    /// An SQL array of this type, as a JSON array.
    ToArray(DataType),
    /// `array[number]`, counted from 1.
    Element,
    /// A number without the zeros at the end of its fraction, for the output.
    Shortest,
    /// `a || b` on JSON.
    Merge,
    /// `a @> b`.
    Contains,
    /// A comparison with `ANY(array)`.
    Any(Comparison),
    /// A comparison with `ALL(array)`.
    All(Comparison),
    /// `MD5(text)`.
    Md5,
    /// `DATE_BIN(stride, time, origin)`.
    DateBin,
    /// `ARRAY_TO_STRING(array, separator)`.
    ArrayToString,
    /// The variance, from a count, a sum, a sum of squares, and 1 for a sample or else 0.
    Variance,
    /// An element of `ARRAY_AGG`, from a condition and a value. Each sort key adds its value,
    /// whether it descends, and whether NULL comes first. `COUNT` of this argument stands for
    /// `ARRAY_AGG`, because the aggregate functions are a closed set.
    ListElement {
        /// Whether equal elements count once.
        is_distinct: bool,
    },
    /// The position of a label in the array of an enum's labels, counted from 1.
    EnumRank,
    /// The label at a position in the array of an enum's labels.
    EnumLabel,
    /// The JSON of a value, or of its member at a path. Only a missing member is NULL.
    JsonText,
}

/// A function of a text, a regular expression, and optional flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegexFunction {
    /// Whether there is a match.
    Like,
    /// The groups of the first match.
    Match,
    /// The first match.
    Substr,
    /// The first group of the first match, or the match if there is no group.
    FirstGroup,
    /// The text with matches replaced. The replacement comes before the flags.
    Replace,
    /// The parts between the matches.
    Split,
}

impl Operation {
    /// The name in SQL.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Operator(_) => "OPERATOR",
            Self::Function(function) => function.name(),
            Self::Cast(_) => "CAST",
            Self::TryCast(_) => "TRY_CAST",
            Self::Negate => "-",
            Self::AtTimeZone => "AT TIME ZONE",
            Self::Regex(RegexFunction::Like) => "REGEXP_LIKE",
            Self::Regex(RegexFunction::Match) => "REGEXP_MATCH",
            Self::Regex(RegexFunction::Substr) => "REGEXP_SUBSTR",
            Self::Regex(RegexFunction::FirstGroup) => "SUBSTRING",
            Self::Regex(RegexFunction::Replace) => "REGEXP_REPLACE",
            Self::Regex(RegexFunction::Split) => "REGEXP_SPLIT_TO_ARRAY",
            Self::ToArray(_) => "ARRAY",
            Self::Element => "[]",
            Self::Shortest => "TRIM_SCALE",
            Self::Merge => "||",
            Self::Contains => "@>",
            Self::Any(_) => "ANY",
            Self::All(_) => "ALL",
            Self::Md5 => "MD5",
            Self::DateBin => "DATE_BIN",
            Self::ArrayToString => "ARRAY_TO_STRING",
            Self::Variance => "VARIANCE",
            Self::ListElement { .. } => "ARRAY_AGG",
            Self::EnumRank => "ENUM_RANK",
            Self::EnumLabel => "ENUM_LABEL",
            Self::JsonText => "JSON_TEXT",
        }
    }
}
