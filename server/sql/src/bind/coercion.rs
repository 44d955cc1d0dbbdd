//! Gives operators their typed form, with the conversions that PostgreSQL applies to operands.
//! A conversion that depends on an untyped value is left to the evaluation of each row.

use sprawl_core::streams::expression::{Arithmetic, Function, Operation, Operator};
use sprawl_core::streams::plan::{AggregateFunction, Column};
use sprawl_core::streams::{DataType as T, Expr, Value};

use super::inference::{WIDE_DIGITS, is_result};
use super::literal::{constant, evaluate};
use super::times::{drop_offsets, local_reading, without_offset};
use super::{Binder, Slot};
use crate::error::{Result, error, refuse};

pub(super) const CAST_HINT: &str = "convert a value with CAST; see docs/reference/sql-types.md";

impl Binder<'_> {
    /// Types an operation whose operands are typed. A second call changes nothing.
    pub(super) fn typed(&self, expr: Expr) -> Result<Expr> {
        match self.convert_counts(expr) {
            Expr::Operator(operator, all) => self.typed_operator(operator, self.align_offsets(all)),
            Expr::Function(function, all) => self.typed_function(function, self.align_offsets(all)),
            other => Ok(other),
        }
    }

    /// Converts what a row holds in another form than operations expect.
    pub(super) fn operand(&self, expr: Expr) -> Expr {
        match self.slot(&expr) {
            Some(Slot::Input(_, Column::Timestamp) | Slot::WindowStart | Slot::WindowEnd) => {
                cast(expr, T::TimestampTz)
            }
            _ if self.type_of(&expr) == T::Char => Expr::Function(Function::TrimEnd, vec![expr]),
            _ => expr,
        }
    }

    /// Converts the two sides of an equality so that equal values have the same key.
    pub(crate) fn join_keys(&self, left: &Expr, right: &Expr) -> [Expr; 2] {
        let types = [left, right].map(|side| self.type_of(side));
        let known = types.into_iter().find(|one| !is_open(*one));
        let needs_cast = types[0] != types[1];
        let known = if needs_cast { known } else { None };
        let target = match known {
            Some(_) if types.iter().any(|one| one.is_time()) => Some(T::TimestampTz),
            Some(_) if types.iter().any(|one| matches!(one, T::Real | T::Double)) => {
                Some(T::Double)
            }
            Some(_) if !types.into_iter().any(is_open) => None,
            Some(own) if own.is_number() => Some(T::Decimal(None)),
            other => other,
        };
        [left, right].map(|side| target.into_iter().fold(side.clone(), cast))
    }

    /// Refuses to sort by a value whose order is not PostgreSQL's.
    pub(crate) fn check_order(&self, expr: &Expr) -> Result<()> {
        match self.type_of(expr) {
            own @ (T::Other | T::NumberArray | T::TextArray) => {
                refuse(self.at, format!("{own} has no order"), "cast it to TEXT to order its text")
            }
            _ => Ok(()),
        }
    }

    /// Types the argument of an aggregate. Also returns the type to cast the result to.
    pub(super) fn aggregated(
        &self,
        function: AggregateFunction,
        mut argument: Expr,
    ) -> Result<(Expr, Option<T>)> {
        use AggregateFunction::{Avg, Count, Max, Min, Sum};
        drop_offsets(&mut argument);
        match (function, self.type_of(&argument)) {
            (Count, _) => Ok((self.json_text(&argument).unwrap_or(argument), None)),
            (Sum, T::BigInt) => Ok((argument, Some(T::Decimal(Some((WIDE_DIGITS, 0)))))),
            (Sum, T::Real) => Ok((argument, Some(T::Real))),
            (Sum | Avg, _) => Ok((scalar(argument), None)),
            (Min | Max, T::TimestampTz) => Ok((self.operand(argument), None)),
            (Min | Max, _) => self.check_order(&argument).map(|()| (argument, None)),
            _ => Ok((argument, None)),
        }
    }

    fn typed_operator(&self, operator: Operator, all: Vec<Expr>) -> Result<Expr> {
        use Operator::{And, Case, Coalesce, Not, Or};
        let mut all: Vec<_> = all.into_iter().map(|one| self.operand(one)).collect();
        if let Operator::Arithmetic(arithmetic) = operator {
            return self.typed_arithmetic(arithmetic, all);
        }
        match operator {
            Operator::CaseOf => {}
            _ if operator.tests_equality() => self.compare_json_texts(&mut all),
            Operator::Compare(_) | Operator::Between => {
                self.rank_labels(&mut all)?;
            }
            _ => {}
        }
        let count = all.len();
        let mut results = Vec::new();
        let mut tests = Vec::new();
        for (index, one) in all.iter_mut().enumerate() {
            if is_result(operator, index, count) { results.push(one) } else { tests.push(one) }
        }
        self.unify(&mut results);
        let is_plain = if matches!(operator, Not | And | Or | Case | Coalesce) {
            tests.into_iter().for_each(|test| rewrite(test, scalar));
            true
        } else {
            self.comparable(&mut tests, operator.tests_equality())?
        };
        Ok(match is_plain {
            true => Expr::Operator(operator, all),
            false => Expr::Typed(Operation::Operator(operator), all),
        })
    }

    pub(super) fn typed_arithmetic(&self, operator: Arithmetic, all: Vec<Expr>) -> Result<Expr> {
        let mut all: Vec<_> = all.into_iter().map(scalar).collect();
        for (own, other) in [(0, 1), (1, 0)] {
            let target = self.type_of(&all[other]).unconstrained();
            if is_quoted(&all[own]) {
                let readings = [target, T::Interval].map(|to| self.converted(&all[own], to));
                if let Some(value) = readings.into_iter().flatten().next() {
                    all[own] = value;
                }
            } else if operator == Arithmetic::Subtract
                && matches!(target, T::Timestamp | T::TimestampTz)
                && self.type_of(&all[own]) == T::Any
                && all[own].operator().is_none()
            {
                rewrite(&mut all[own], |time| cast(time, target));
            }
        }
        let common = self.common_type(&all);
        let result = Expr::Typed(Operation::Operator(Operator::Arithmetic(operator)), all);
        Ok(narrowed(result, common))
    }

    /// Prepares operands for comparison with the first. Returns whether all are known to be text,
    /// which then compares as text even if it spells a time.
    pub(super) fn comparable(&self, all: &mut [&mut Expr], tests_equality: bool) -> Result<bool> {
        if !tests_equality {
            all.iter().try_for_each(|one| self.check_order(one))?;
        }
        let is_null = |one: &Expr| *one == Expr::Literal(Value::Null);
        let is_text = all.iter().all(|one| is_null(one) || is_text(self.type_of(one)));
        if !is_text {
            all.iter_mut().for_each(|one| rewrite(one, scalar));
        }
        let target = self.common_type(all.iter().map(|one| &**one).filter(|one| !is_quoted(one)));
        if let Some(target) = target {
            for one in all.iter_mut().filter(|one| is_quoted(one)) {
                **one = match self.converted(one, target.unconstrained()) {
                    // A column of milliseconds can be compared with a time.
                    Err(error) if target == T::BigInt => {
                        self.converted(one, T::TimestampTz).map_err(|_| error)?
                    }
                    converted => converted?,
                };
            }
        }
        let mut types = all.iter().filter(|one| !is_quoted(one)).map(|one| self.type_of(one));
        if let Some(first) = types.next()
            && let Some(other) = types.find(|one| !meets(first, *one) && !meets(*one, first))
        {
            return refuse(self.at, format!("cannot compare {first} with {other}"), CAST_HINT);
        }
        Ok(is_text)
    }

    /// Converts the alternative results of an operation to their common type, if they have one.
    pub(super) fn unify(&self, all: &mut [&mut Expr]) {
        self.read_json_constants(all);
        let common = |all: &[&mut Expr]| {
            self.common_type(all.iter().map(|one| &**one).filter(|one| !is_quoted(one)))
        };
        if common(all) == Some(T::Any) {
            all.iter_mut().for_each(|one| rewrite(one, scalar));
        }
        let Some(target) = common(all).map(T::unconstrained).filter(|one| !is_open(*one)) else {
            return;
        };
        for one in all {
            let own = self.type_of(one).unconstrained();
            if is_quoted(one) {
                rewrite(one, |text| self.converted(&text, target).unwrap_or(text));
            } else if own != target && own != T::Any && !target.is_integer() {
                rewrite(one, |value| cast(value, target));
            }
        }
    }

    /// Reads a quoted constant as a value of a type.
    pub(super) fn converted(&self, literal: &Expr, target: T) -> Result<Expr> {
        let Expr::Literal(text) = without_offset(literal.clone(), target) else {
            return Ok(literal.clone());
        };
        let value = Value::read(&text.to_json(), target);
        value.map(Expr::Literal).map_err(|reason| error(self.at, reason, CAST_HINT))
    }

    /// Binds a cast. A constant that cannot be converted is refused.
    pub(super) fn typed_cast(&self, mut value: Expr, target: T) -> Result<Expr> {
        if target == T::Date {
            drop_offsets(&mut value);
        }
        let is_constant = is_quoted(&value);
        let value = if target.is_time() { scalar(value) } else { value };
        // `_timestamp - delay` counts as an interval if the delay is untyped.
        let is_millis = target.is_time() && self.type_of(&value) == T::Interval;
        let value = if is_millis { cast(value, T::Decimal(None)) } else { value };
        let result = cast(self.operand(value), target);
        match is_constant.then(|| evaluate(&result)) {
            Some(Err(reason)) => refuse(self.at, reason, CAST_HINT),
            // Its text stays, because what it meets decides whether its offset counts.
            Some(Ok(time)) if local_reading(&result).is_some_and(|local| local != time) => {
                Ok(result)
            }
            Some(Ok(time)) if target.is_time() || target == T::Interval => Ok(Expr::Literal(time)),
            _ => Ok(result),
        }
    }
}

/// Makes an integer operation fail where the type of its operands overflows. A constant, such
/// as the milliseconds of a year, becomes wider instead.
pub(super) fn narrowed(result: Expr, operands: Option<T>) -> Expr {
    let Some(narrow @ (T::SmallInt | T::Int)) = operands else { return result };
    constant(&result).map_or_else(|| cast(result, narrow), Expr::Literal)
}

pub(super) fn cast(value: Expr, target: T) -> Expr {
    Expr::Typed(Operation::Cast(target), vec![value])
}

/// If text would be an error, `a ->> 'b'` yields the member with its own type.
pub(super) fn scalar(expr: Expr) -> Expr {
    match expr {
        Expr::Typed(Operation::Function(Function::MemberText), all) => {
            Expr::Typed(Operation::Function(Function::Member), all)
        }
        Expr::Operator(operator, all) => Expr::Operator(operator, scalar_results(operator, all)),
        Expr::Typed(typed @ Operation::Operator(operator), all) => {
            Expr::Typed(typed, scalar_results(operator, all))
        }
        other => other,
    }
}

fn scalar_results(operator: Operator, all: Vec<Expr>) -> Vec<Expr> {
    let count = all.len();
    let change = |(index, one)| if is_result(operator, index, count) { scalar(one) } else { one };
    all.into_iter().enumerate().map(change).collect()
}

pub(super) fn rewrite(expr: &mut Expr, change: impl FnOnce(Expr) -> Expr) {
    *expr = change(std::mem::replace(expr, Expr::Literal(Value::Null)));
}

pub(super) fn is_quoted(expr: &Expr) -> bool {
    matches!(expr, Expr::Literal(Value::Text(_)))
}

/// Whether the values of a type can be of any kind.
fn is_open(own: T) -> bool {
    matches!(own, T::Any | T::Json)
}

fn is_text(own: T) -> bool {
    matches!(own, T::Text | T::Char | T::Uuid | T::Time | T::Other)
}

/// Whether a value of the first type can be compared with one of the second.
fn meets(first: T, second: T) -> bool {
    let is_millis = matches!(first, T::Timestamp | T::TimestampTz | T::Interval);
    is_open(first)
        || first.common(second) != T::Any
        || is_text(first) && (is_text(second) || second.is_time())
        || is_millis && (second.is_number() || second == T::Interval)
        || (first, second) == (T::Date, T::BigInt)
}
