//! Gives functions their typed form, and binds casts.

use sprawl_core::streams::expression::{Arithmetic, Function, Operation, RegexFunction};
use sprawl_core::streams::plan::Column;
use sprawl_core::streams::{DataType as T, Expr, Value};
use sqlparser::ast::{self, CastKind, CharacterLength};

use super::coercion::{CAST_HINT, cast, is_quoted, narrowed, rewrite, scalar};
use super::counts::is_temporal;
use super::literal::{self, evaluate};
use super::source_types::label_of;
use super::{Binder, Slot};
use crate::error::{Result, error, refuse};

const FUNCTIONS_HINT: &str = "see docs/reference/sql-functions.md";

impl Binder<'_> {
    pub(super) fn typed_function(&self, function: Function, mut all: Vec<Expr>) -> Result<Expr> {
        use Function as F;
        let keeps_padding = matches!(
            function,
            F::Like | F::ILike | F::Concat | F::ConcatWith | F::OctetLength | F::TrimEnd
        );
        for one in all.iter_mut().filter(|one| !keeps_padding || self.type_of(one) != T::Char) {
            rewrite(one, |one| self.operand(one));
        }
        let operation = Operation::Function(function);
        if matches!(function, F::Greatest | F::Least)
            && let Some(labels) = self.rank_labels(&mut all)?
        {
            return Ok(label_of(Expr::Typed(operation, all), labels));
        }
        match function {
            F::Mod => return self.typed_arithmetic(Arithmetic::Remainder, all),
            F::Member | F::MemberText => return self.typed_member(function, all),
            F::NullIf | F::Greatest | F::Least => {
                let mut compared: Vec<_> = all.iter_mut().collect();
                let is_text = self.comparable(&mut compared, function == F::NullIf)?;
                if function != F::NullIf || !self.type_of(compared[0]).is_time() {
                    self.unify(&mut compared);
                }
                if is_text {
                    return Ok(Expr::Function(function, all));
                }
            }
            F::Substring if all.len() == 2 && is_quoted(&all[1]) => {
                return self.checked(Operation::Regex(RegexFunction::FirstGroup), all);
            }
            F::Abs
            | F::Sign
            | F::Round
            | F::Ceil
            | F::Floor
            | F::Trunc
            | F::Power
            | F::Sqrt
            | F::Exp
            | F::Ln
            | F::Log10
            | F::Log2
            | F::Extract(_) => all.iter_mut().for_each(|one| rewrite(one, scalar)),
            F::FormatTimestamp => all[0] = self.to_time(all[0].clone())?,
            F::DateTrunc(_) => return self.checked(operation, all),
            F::Append if all.iter().any(|one| is_array(self.type_of(one))) => {
                return refuse(self.at, "arrays cannot be concatenated", CAST_HINT);
            }
            F::Append if self.merges_json(&all[0], &all[1]) => {
                self.read_json_constants(&mut all.iter_mut().collect::<Vec<_>>());
                return Ok(Expr::Typed(Operation::Merge, all));
            }
            F::Append => all.iter_mut().for_each(|one| rewrite(one, |one| self.with_netmask(one))),
            F::Length | F::OctetLength | F::Substring if self.type_of(&all[0]) == T::Other => {
                return refuse(self.at, format!("{} needs text", function.name()), CAST_HINT);
            }
            F::Substring | F::Left | F::Right => {
                all[1..].iter_mut().for_each(|one| rewrite(one, scalar))
            }
            F::PadStart | F::PadEnd => rewrite(&mut all[1], scalar),
            F::SplitPart => rewrite(&mut all[2], scalar),
            F::JsonArrayLength => rewrite(&mut all[0], |array| self.to_array(array)),
            F::TypeOf | F::JsonArray | F::JsonObject | F::TrimEnd => {
                return Ok(Expr::Function(function, all));
            }
            _ => {}
        }
        let own = (function == F::Abs).then(|| self.type_of(&all[0]));
        Ok(narrowed(Expr::Typed(operation, all), own))
    }

    /// Binds a call of a scalar function that is an operation of its own.
    pub(super) fn extended_call(&self, operation: Operation, all: Vec<Expr>) -> Result<Expr> {
        let mut all: Vec<_> = all.into_iter().map(|one| self.operand(one)).collect();
        match operation {
            Operation::ArrayToString => all[0] = self.container(all[0].clone(), T::TextArray)?,
            Operation::DateBin => {
                all[0] = self.typed_cast(all[0].clone(), T::Interval)?;
                all[1..].iter_mut().for_each(|time| rewrite(time, |one| self.count_as_time(one)));
                rewrite(&mut all[1], scalar);
                if let [Expr::Literal(_), _, Expr::Literal(_)] = &all[..] {
                    let sample = vec![all[0].clone(), all[2].clone(), all[2].clone()];
                    let trial = Expr::Typed(operation, sample);
                    evaluate(&trial).map_err(|reason| error(self.at, reason, FUNCTIONS_HINT))?;
                }
            }
            // PostgreSQL would hash the bytes of a `bytea`, and not its text.
            Operation::Md5 if !matches!(self.type_of(&all[0]), T::Text | T::Any) => {
                return refuse(self.at, "MD5 needs text", CAST_HINT);
            }
            _ => {}
        }
        Ok(Expr::Typed(operation, all))
    }

    /// Converts an SQL array to a JSON array, and leaves any other value as it is.
    pub(crate) fn to_array(&self, expr: Expr) -> Expr {
        match self.type_of(&expr) {
            own if is_array(own) => Expr::Typed(Operation::ToArray(own), vec![expr]),
            _ => expr,
        }
    }

    /// Builds an operation on a text or a time. It is tried once, so that a constant pattern or
    /// zone that would fail every row is refused.
    pub(super) fn checked(&self, operation: Operation, mut all: Vec<Expr>) -> Result<Expr> {
        let is_regex = matches!(operation, Operation::Regex(_));
        if !is_regex {
            rewrite(&mut all[0], |time| self.operand(scalar(self.count_as_time(time))));
        }
        if all[1..].iter().all(|one| matches!(one, Expr::Literal(_))) {
            let sample = if is_regex { Value::Text(String::new()) } else { Value::Int(0) };
            let trial = Expr::Typed(operation, [&[Expr::Literal(sample)], &all[1..]].concat());
            evaluate(&trial).map_err(|reason| error(self.at, reason, FUNCTIONS_HINT))?;
        }
        Ok(Expr::Typed(operation, all))
    }

    /// Binds `TO_TIMESTAMP(seconds)`.
    pub(super) fn time_of_seconds(&self, mut all: Vec<Expr>) -> Result<Expr> {
        all.push(cast(Expr::Literal(Value::Int(1000)), T::BigInt));
        Ok(cast(self.typed_arithmetic(Arithmetic::Multiply, all)?, T::TimestampTz))
    }

    fn typed_member(&self, function: Function, mut all: Vec<Expr>) -> Result<Expr> {
        match self.type_of(&all[0]) {
            T::Json if matches!(all[0], Expr::Typed(Operation::ToArray(_), _)) => {
                let element = Expr::Typed(Operation::Element, all.drain(..2).collect());
                if all.is_empty() {
                    return Ok(element);
                }
                all.insert(0, element);
            }
            T::Any | T::Json => {}
            own if is_array(own) && all.len() == 2 => {
                rewrite(&mut all[0], |array| self.to_array(array));
                return Ok(Expr::Typed(Operation::Element, all));
            }
            _ if matches!(self.slot(&all[0]), Some(Slot::Input(_, Column::DecodedKey))) => {
                rewrite(&mut all[0], |key| cast(key, T::Json));
            }
            own => {
                return refuse(self.at, format!("{own} has no members"), "cast it to JSON first");
            }
        }
        Ok(Expr::Typed(Operation::Function(function), all))
    }

    pub(super) fn cast_to(
        &self,
        value: Expr,
        written: &ast::DataType,
        kind: &CastKind,
    ) -> Result<Expr> {
        use ast::DataType::{CharacterVarying, Timestamp, Varchar};
        let target = literal::data_type(written, self.at)?;
        if target == T::Text && self.slot(&value).is_none() && is_array(self.type_of(&value)) {
            return refuse(self.at, "this array cannot be cast to TEXT", "cast it to JSON first");
        }
        let value = match target {
            T::Json => self.json_text(&value).unwrap_or_else(|| self.to_array(value)),
            T::Text => self.json_text(&value).unwrap_or_else(|| self.with_netmask(value)),
            _ if is_temporal(target) => self.count_as_time(value),
            _ => value,
        };
        let result = match kind {
            CastKind::Cast | CastKind::DoubleColon => self.typed_cast(value, target)?,
            _ => Expr::Typed(Operation::TryCast(target), vec![self.operand(value)]),
        };
        let number = |number: u64| Expr::Literal(Value::Int(number.try_into().unwrap_or(i64::MAX)));
        Ok(match written {
            Varchar(Some(CharacterLength::IntegerLength { length, .. }))
            | CharacterVarying(Some(CharacterLength::IntegerLength { length, .. })) => {
                Expr::Function(Function::Left, vec![result, number(*length)])
            }
            Timestamp(Some(digits @ ..6), _) => {
                let places = Expr::Literal(Value::Int(*digits as i64 - 3));
                cast(
                    Expr::Typed(Operation::Function(Function::Round), vec![result, places]),
                    target,
                )
            }
            _ => result,
        })
    }
}

pub(super) fn is_array(own: T) -> bool {
    matches!(own, T::NumberArray | T::TextArray)
}
