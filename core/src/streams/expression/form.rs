//! The stored form of an expression: add no fields, and append new variants at the end.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::operation::Operation;
use crate::streams::value::Value;

/// A scalar expression. The planner limits its depth and its size.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Expr {
    /// A constant.
    Literal(Value),
    /// The value at this index of the row.
    Column(u32),
    /// An operator with its operands.
    Operator(Operator, Vec<Expr>),
    /// A call of a built-in function.
    Function(Function, Vec<Expr>),
    /// A call of the custom function with this name.
    Custom(String, Vec<Expr>),
    /// An operation that follows PostgreSQL.
    Typed(Operation, Vec<Expr>),
}

/// An operation that has its own rules for NULL, or that evaluates only some of its operands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operator {
    /// `NOT a`.
    Not,
    /// `a AND b AND …`.
    And,
    /// `a OR b OR …`.
    Or,
    /// A comparison of two operands.
    Compare(Comparison),
    /// `a IS NOT DISTINCT FROM b`. With a constant, it is `IS NULL`, `IS TRUE` or `IS FALSE`.
    Is,
    /// `a IN (b, …)`.
    In,
    /// `a BETWEEN b AND c`.
    Between,
    /// Arithmetic on two operands.
    Arithmetic(Arithmetic),
    /// Pairs of a condition and a result, then the ELSE result.
    Case,
    /// An operand, pairs of a value and a result, then the ELSE result.
    CaseOf,
    /// The first operand that is not NULL.
    Coalesce,
    /// `CAST(a AS …)`.
    Cast(CastTarget),
    /// `TRY_CAST(a AS …)`, which yields NULL for a value that cannot be converted.
    TryCast(CastTarget),
}

/// A comparison in the order of [`Value::total_cmp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Comparison {
    /// `=`.
    Equal,
    /// `<>`.
    NotEqual,
    /// `<`.
    Less,
    /// `<=`.
    LessOrEqual,
    /// `>`.
    Greater,
    /// `>=`.
    GreaterOrEqual,
}

/// An arithmetic operator. An integer result that overflows becomes a floating-point number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Arithmetic {
    /// `+`.
    Add,
    /// `-`.
    Subtract,
    /// `*`.
    Multiply,
    /// `/`. The quotient of two integers is rounded toward zero.
    Divide,
    /// `%`, on the integer parts of its operands.
    Remainder,
}

/// The type to which a cast converts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CastTarget {
    /// A boolean.
    Bool,
    /// An integer.
    Int,
    /// A floating-point number.
    Float,
    /// Text.
    Text,
    /// Milliseconds since the Unix epoch, from a number or from RFC 3339 text.
    Timestamp,
    /// The value that a text spells in JSON.
    Json,
}

/// A built-in function. `docs/reference/sql-functions.md` defines each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Function {
    /// `NULLIF(a, b)`.
    NullIf,
    /// `GREATEST(a, …)`.
    Greatest,
    /// `LEAST(a, …)`.
    Least,
    /// `TYPEOF(a)`.
    TypeOf,
    /// `a || b || …`, which is NULL if any operand is.
    Append,
    /// `CONCAT(a, …)`, which skips NULL.
    Concat,
    /// `CONCAT_WS(separator, a, …)`.
    ConcatWith,
    /// `text LIKE pattern [ESCAPE character]`.
    Like,
    /// `text ILIKE pattern [ESCAPE character]`.
    ILike,
    /// `LOWER(text)`.
    Lower,
    /// `UPPER(text)`.
    Upper,
    /// `LENGTH(text)`, in characters.
    Length,
    /// `OCTET_LENGTH(text)`.
    OctetLength,
    /// `TRIM(text [, characters])`.
    Trim,
    /// `LTRIM(text [, characters])`.
    TrimStart,
    /// `RTRIM(text [, characters])`.
    TrimEnd,
    /// `SUBSTR(text, start [, length])`.
    Substring,
    /// `LEFT(text, length)`.
    Left,
    /// `RIGHT(text, length)`.
    Right,
    /// `LPAD(text, length [, fill])`.
    PadStart,
    /// `RPAD(text, length [, fill])`.
    PadEnd,
    /// `REPLACE(text, old, new)`.
    Replace,
    /// `REVERSE(text)`.
    Reverse,
    /// `STRPOS(text, part)`.
    Position,
    /// `STARTS_WITH(text, prefix)`.
    StartsWith,
    /// `ENDS_WITH(text, suffix)`.
    EndsWith,
    /// `SPLIT_PART(text, separator, number)`.
    SplitPart,
    /// `ABS(x)`.
    Abs,
    /// `SIGN(x)`.
    Sign,
    /// `ROUND(x [, digits])`.
    Round,
    /// `CEIL(x)`.
    Ceil,
    /// `FLOOR(x)`.
    Floor,
    /// `TRUNC(x)`.
    Trunc,
    /// `MOD(x, y)`.
    Mod,
    /// `POWER(x, y)`.
    Power,
    /// `SQRT(x)`.
    Sqrt,
    /// `EXP(x)`.
    Exp,
    /// `LN(x)`.
    Ln,
    /// `LOG10(x)`.
    Log10,
    /// `LOG2(x)`.
    Log2,
    /// `DATE_TRUNC(field, time)`.
    DateTrunc(TimeField),
    /// `EXTRACT(field FROM time)`.
    Extract(TimeField),
    /// `FORMAT_TIMESTAMP(time [, format])`.
    FormatTimestamp,
    /// A JSON value, then the field names and array indexes that lead into it.
    Member,
    /// `json ->> key`, which yields an object or an array as text.
    MemberText,
    /// `JSON_ARRAY_LENGTH(array)`.
    JsonArrayLength,
    /// `JSON_ARRAY(a, …)`.
    JsonArray,
    /// `JSON_OBJECT(name, value, …)`.
    JsonObject,
}

/// A part of a time in UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimeField {
    /// The year.
    Year,
    /// The quarter, from 1.
    Quarter,
    /// The month, from 1.
    Month,
    /// The ISO week, which starts on Monday.
    Week,
    /// The day of the month, from 1.
    Day,
    /// The hour.
    Hour,
    /// The minute.
    Minute,
    /// The whole second.
    Second,
    /// The millisecond within the second.
    Millisecond,
    /// The day of the week, from 0 on Sunday.
    DayOfWeek,
    /// The day of the week, from 1 on Monday.
    IsoDayOfWeek,
    /// The day of the year, from 1.
    DayOfYear,
    /// The whole seconds since the Unix epoch.
    Epoch,
    /// The microsecond.
    Microsecond,
    /// The year that the ISO week belongs to.
    IsoYear,
}

impl Expr {
    /// The operator and its operands, whether it is typed or not.
    #[must_use]
    pub fn operator(&self) -> Option<(Operator, &[Self])> {
        match self {
            Self::Operator(operator, all) | Self::Typed(Operation::Operator(operator), all) => {
                Some((*operator, all))
            }
            _ => None,
        }
    }

    /// The direct subexpressions.
    #[must_use]
    pub fn operands(&self) -> &[Self] {
        match self {
            Self::Literal(_) | Self::Column(_) => &[],
            Self::Operator(_, all)
            | Self::Function(_, all)
            | Self::Custom(_, all)
            | Self::Typed(_, all) => all,
        }
    }

    /// The direct subexpressions, for rewriting.
    pub fn operands_mut(&mut self) -> &mut [Self] {
        match self {
            Self::Literal(_) | Self::Column(_) => &mut [],
            Self::Operator(_, all)
            | Self::Function(_, all)
            | Self::Custom(_, all)
            | Self::Typed(_, all) => all,
        }
    }

    /// This expression and all expressions in it, from left to right.
    pub fn nodes(&self) -> impl Iterator<Item = &Self> {
        let mut pending = vec![self];
        std::iter::from_fn(move || {
            let node = pending.pop()?;
            pending.extend(node.operands().iter().rev());
            Some(node)
        })
    }

    /// The names of the custom functions that the expression calls.
    #[must_use]
    pub fn custom_functions(&self) -> BTreeSet<&str> {
        self.nodes()
            .filter_map(|node| if let Self::Custom(name, _) = node { Some(&**name) } else { None })
            .collect()
    }
}

impl Operator {
    /// Whether this is a comparison that needs no order.
    #[must_use]
    pub fn tests_equality(self) -> bool {
        use Comparison::{Equal, NotEqual};
        matches!(self, Self::Is | Self::In | Self::CaseOf | Self::Compare(Equal | NotEqual))
    }
}

impl Function {
    /// The function's name in SQL.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::NullIf => "NULLIF",
            Self::Greatest => "GREATEST",
            Self::Least => "LEAST",
            Self::TypeOf => "TYPEOF",
            Self::Append => "||",
            Self::Concat => "CONCAT",
            Self::ConcatWith => "CONCAT_WS",
            Self::Like => "LIKE",
            Self::ILike => "ILIKE",
            Self::Lower => "LOWER",
            Self::Upper => "UPPER",
            Self::Length => "LENGTH",
            Self::OctetLength => "OCTET_LENGTH",
            Self::Trim => "TRIM",
            Self::TrimStart => "LTRIM",
            Self::TrimEnd => "RTRIM",
            Self::Substring => "SUBSTR",
            Self::Left => "LEFT",
            Self::Right => "RIGHT",
            Self::PadStart => "LPAD",
            Self::PadEnd => "RPAD",
            Self::Replace => "REPLACE",
            Self::Reverse => "REVERSE",
            Self::Position => "STRPOS",
            Self::StartsWith => "STARTS_WITH",
            Self::EndsWith => "ENDS_WITH",
            Self::SplitPart => "SPLIT_PART",
            Self::Abs => "ABS",
            Self::Sign => "SIGN",
            Self::Round => "ROUND",
            Self::Ceil => "CEIL",
            Self::Floor => "FLOOR",
            Self::Trunc => "TRUNC",
            Self::Mod => "MOD",
            Self::Power => "POWER",
            Self::Sqrt => "SQRT",
            Self::Exp => "EXP",
            Self::Ln => "LN",
            Self::Log10 => "LOG10",
            Self::Log2 => "LOG2",
            Self::DateTrunc(_) => "DATE_TRUNC",
            Self::Extract(_) => "EXTRACT",
            Self::FormatTimestamp => "FORMAT_TIMESTAMP",
            Self::Member => "->",
            Self::MemberText => "->>",
            Self::JsonArrayLength => "JSON_ARRAY_LENGTH",
            Self::JsonArray => "JSON_ARRAY",
            Self::JsonObject => "JSON_OBJECT",
        }
    }
}

impl Comparison {
    /// The operator in SQL.
    #[must_use]
    pub fn symbol(self) -> &'static str {
        match self {
            Self::Equal => "=",
            Self::NotEqual => "<>",
            Self::Less => "<",
            Self::LessOrEqual => "<=",
            Self::Greater => ">",
            Self::GreaterOrEqual => ">=",
        }
    }
}

impl Arithmetic {
    /// The operator in SQL.
    #[must_use]
    pub fn symbol(self) -> &'static str {
        match self {
            Self::Add => "+",
            Self::Subtract => "-",
            Self::Multiply => "*",
            Self::Divide => "/",
            Self::Remainder => "%",
        }
    }
}

impl CastTarget {
    /// The type's name in SQL.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Bool => "BOOLEAN",
            Self::Int => "BIGINT",
            Self::Float => "DOUBLE",
            Self::Text => "TEXT",
            Self::Timestamp => "TIMESTAMP",
            Self::Json => "JSON",
        }
    }
}
