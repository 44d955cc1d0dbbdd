//! Generated expressions: their SQL, and their values by rules that share no code with the product.

use serde::{Deserialize, Serialize};

use super::input::{Message, Side, TEXTS};
use crate::plan::SimRng;

/// A value. NULL sorts last, as in SQL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(untagged)]
pub(super) enum Datum {
    Bool(bool),
    Int(i64),
    Text(String),
    Null,
}

/// A row after the FROM clause.
#[derive(Clone, Copy)]
pub(super) struct Joined<'a> {
    pub(super) left: &'a Message,
    pub(super) right: Option<&'a Message>,
    /// The element of UNNEST, and its position.
    pub(super) element: Option<(i64, i64)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Expr {
    Int(i64),
    Text(String),
    Field(Side, Field),
    Element,
    Position,
    Call(Function, Vec<Expr>),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Field {
    Id,
    N,
    K,
    V,
    S,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Function {
    Add,
    Subtract,
    Multiply,
    Half,
    Remainder,
    Abs,
    Length,
    Upper,
    Append,
    Coalesce,
    NullIf,
    Greatest,
    Least,
    Case,
    Equal,
    NotEqual,
    Less,
    AtMost,
    Greater,
    AtLeast,
    Differs,
    IsNull,
    Between,
    In,
    Any,
    Like,
    Not,
    And,
    Or,
}

#[derive(Clone, Copy)]
pub(super) enum Type {
    Bool,
    Int,
    Text,
}

/// The columns that an expression can use, besides those of the left side.
#[derive(Clone, Copy)]
pub(super) enum Scope {
    Left,
    Join,
    Unnest,
}

impl Datum {
    /// A text as it is, and any other value as JSON.
    pub(super) fn text(&self) -> String {
        if let Self::Text(text) = self { text.clone() } else { serde_json::json!(self).to_string() }
    }
}

impl Scope {
    /// Samples a number or a text, which is often just a column.
    pub(super) fn value(self, rng: &mut SimRng) -> Expr {
        let kind = rng.pick(&[Type::Int, Type::Int, Type::Text]);
        self.sample(kind, rng.pick(&[0, 0, 1, 2]), rng)
    }

    /// Samples an expression that reads a column.
    pub(super) fn sample(self, kind: Type, depth: u32, rng: &mut SimRng) -> Expr {
        use Function as F;
        let side = match self {
            Self::Join => rng.pick(&[Side::Left, Side::Right]),
            Self::Left | Self::Unnest => Side::Left,
        };
        let compared = rng.pick(&[Type::Int, Type::Int, Type::Text]);
        let (functions, operands): (&[Function], Vec<Type>) = match (kind, depth, rng.range(0, 9)) {
            (Type::Int, 0, 0..3) if matches!(self, Self::Unnest) => return Expr::Element,
            (Type::Int, 0, 3) if matches!(self, Self::Unnest) => return Expr::Position,
            (Type::Int, 0, _) => return Expr::Field(side, rng.pick(&[Field::K, Field::V])),
            (Type::Text, 0, _) => return Expr::Field(side, Field::S),
            (Type::Bool, 1.., 0..6) => (&[F::And, F::Or], vec![kind; 2]),
            (Type::Bool, 1.., 6) => (&[F::Not, F::IsNull], vec![kind]),
            (Type::Bool, _, 0) => (&[F::Like, F::IsNull], vec![Type::Text]),
            (Type::Bool, _, 1..3) => (&[F::Between, F::In, F::Any], vec![compared; 3]),
            (Type::Bool, _, 3..6) => (&[F::Equal, F::NotEqual, F::Differs], vec![compared; 2]),
            (Type::Bool, ..) => (&[F::Less, F::AtMost, F::Greater, F::AtLeast], vec![compared; 2]),
            (.., 0..3) => (&[F::Coalesce, F::NullIf, F::Greatest, F::Least], vec![kind; 2]),
            (.., 3) => (&[F::Case], vec![Type::Bool, kind, kind]),
            (Type::Int, _, 4) => (&[F::Length], vec![Type::Text]),
            (Type::Int, _, 5..7) => (&[F::Half, F::Remainder, F::Abs], vec![kind]),
            (Type::Int, ..) => (&[F::Add, F::Subtract, F::Multiply], vec![kind; 2]),
            (Type::Text, _, 4..7) => (&[F::Upper], vec![kind]),
            (Type::Text, ..) => (&[F::Append], vec![kind; 2]),
        };
        let function = rng.pick(functions);
        let operand = |(index, kind): (usize, Type)| match (kind, index > 0 && rng.percent(50)) {
            (Type::Int, true) => Expr::Int(rng.range(0, 4) as i64 - 1),
            (Type::Text, true) => Expr::Text(rng.pick(&TEXTS).to_owned()),
            _ => self.sample(kind, depth.saturating_sub(1), rng),
        };
        Expr::Call(function, operands.into_iter().enumerate().map(operand).collect())
    }
}

impl Expr {
    pub(super) fn sql(&self) -> String {
        match self {
            Self::Int(number) => format!("({number})"),
            Self::Text(text) => format!("'{text}'"),
            Self::Field(Side::Left, field) => format!("l.{field:?}").to_lowercase(),
            Self::Field(Side::Right, field) => format!("r.{field:?}").to_lowercase(),
            Self::Element => "u.item".to_owned(),
            Self::Position => "u.place".to_owned(),
            Self::Call(function, operands) => {
                let fill = |text: String, operand: &Self| text.replacen('?', &operand.sql(), 1);
                operands.iter().fold(function.template().to_owned(), fill)
            }
        }
    }

    pub(super) fn holds(&self, row: Joined<'_>) -> bool {
        self.value(row) == Datum::Bool(true)
    }

    pub(super) fn value(&self, row: Joined<'_>) -> Datum {
        let value = match self {
            Self::Int(number) => Some(Datum::Int(*number)),
            Self::Text(text) => Some(Datum::Text(text.clone())),
            Self::Field(Side::Left, field) => field.of(row.left),
            Self::Field(Side::Right, field) => row.right.and_then(|right| field.of(right)),
            Self::Element => row.element.map(|(element, _)| Datum::Int(element)),
            Self::Position => row.element.map(|(_, position)| Datum::Int(position)),
            Self::Call(function, operands) => {
                let values: Vec<_> = operands.iter().map(|operand| operand.value(row)).collect();
                Some(function.apply(&values))
            }
        };
        value.unwrap_or(Datum::Null)
    }
}

impl Field {
    fn of(self, message: &Message) -> Option<Datum> {
        match self {
            Self::Id => Some(Datum::Int(message.id)),
            Self::N => Some(Datum::Int(message.key.into())),
            Self::K => message.row()?.k.map(Datum::Int),
            Self::V => message.row()?.v.map(Datum::Int),
            Self::S => message.row()?.s.clone().map(Datum::Text),
        }
    }
}

impl Function {
    fn template(self) -> &'static str {
        match self {
            Self::Add => "(? + ?)",
            Self::Subtract => "(? - ?)",
            Self::Multiply => "(? * ?)",
            Self::Half => "(? / 2)",
            Self::Remainder => "(? % 3)",
            Self::Abs => "ABS(?)",
            Self::Length => "LENGTH(?)",
            Self::Upper => "UPPER(?)",
            Self::Append => "(? || ?)",
            Self::Coalesce => "COALESCE(?, ?)",
            Self::NullIf => "NULLIF(?, ?)",
            Self::Greatest => "GREATEST(?, ?)",
            Self::Least => "LEAST(?, ?)",
            Self::Case => "CASE WHEN ? THEN ? ELSE ? END",
            Self::Equal => "(? = ?)",
            Self::NotEqual => "(? <> ?)",
            Self::Less => "(? < ?)",
            Self::AtMost => "(? <= ?)",
            Self::Greater => "(? > ?)",
            Self::AtLeast => "(? >= ?)",
            Self::Differs => "(? IS DISTINCT FROM ?)",
            Self::IsNull => "(? IS NULL)",
            Self::Between => "(? BETWEEN ? AND ?)",
            Self::In => "(? IN (?, ?))",
            Self::Any => "(? = ANY(ARRAY[?, ?]))",
            Self::Like => "(? LIKE '%b')",
            Self::Not => "(NOT ?)",
            Self::And => "(? AND ?)",
            Self::Or => "(? OR ?)",
        }
    }

    fn apply(self, values: &[Datum]) -> Datum {
        use Datum::{Bool, Int, Null, Text};
        let mut present = values.iter().filter(|value| **value != Null).cloned();
        let test = |function: Self, index: usize| {
            function.apply(&[values[0].clone(), values[index].clone()])
        };
        match (self, values) {
            (Self::Coalesce, _) => present.next().unwrap_or(Null),
            (Self::Greatest, _) => present.max().unwrap_or(Null),
            (Self::Least, _) => present.min().unwrap_or(Null),
            (Self::NullIf, [a, b]) if a == b => Null,
            (Self::NullIf, [a, _]) | (Self::Case, [Bool(true), a, _]) => a.clone(),
            (Self::Case, [_, _, b]) => b.clone(),
            (Self::Differs, [a, b]) => Bool(a != b),
            (Self::IsNull, [a]) => Bool(*a == Null),
            (Self::Between, _) => Self::And.apply(&[test(Self::AtLeast, 1), test(Self::AtMost, 2)]),
            (Self::In | Self::Any, _) => {
                Self::Or.apply(&[test(Self::Equal, 1), test(Self::Equal, 2)])
            }
            (Self::And, _) if values.contains(&Bool(false)) => Bool(false),
            (Self::Or, _) if values.contains(&Bool(true)) => Bool(true),
            _ if values.contains(&Null) => Null,
            (Self::And, _) => Bool(true),
            (Self::Or, _) => Bool(false),
            (Self::Not, [Bool(a)]) => Bool(!a),
            (Self::Add, [Int(a), Int(b)]) => Int(a + b),
            (Self::Subtract, [Int(a), Int(b)]) => Int(a - b),
            (Self::Multiply, [Int(a), Int(b)]) => Int(a * b),
            (Self::Half, [Int(a)]) => Int(a / 2),
            (Self::Remainder, [Int(a)]) => Int(a % 3),
            (Self::Abs, [Int(a)]) => Int(a.abs()),
            (Self::Length, [Text(a)]) => Int(a.len() as i64),
            (Self::Upper, [Text(a)]) => Text(a.to_uppercase()),
            (Self::Append, [Text(a), Text(b)]) => Text(format!("{a}{b}")),
            (Self::Like, [Text(a)]) => Bool(a.ends_with('b')),
            (Self::Equal, [a, b]) => Bool(a == b),
            (Self::NotEqual, [a, b]) => Bool(a != b),
            (Self::Less, [a, b]) => Bool(a < b),
            (Self::AtMost, [a, b]) => Bool(a <= b),
            (Self::Greater, [a, b]) => Bool(a > b),
            (Self::AtLeast, [a, b]) => Bool(a >= b),
            _ => panic!("the plan applies {self:?} to {values:?}"),
        }
    }
}
