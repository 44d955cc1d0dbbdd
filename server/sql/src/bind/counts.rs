//! The integers that stand for times, such as Debezium's microseconds since 1970.
//!
//! A row holds the count that its schema stores, and arithmetic with numbers sees that count. Any
//! other number is a time in milliseconds, so a count is converted wherever it is used as a time.

use sprawl_core::streams::expression::{Arithmetic, Function, Operation, Operator};
use sprawl_core::streams::plan::{AggregateFunction, Column};
use sprawl_core::streams::{DataType as T, Expr, Value};

use super::coercion::{cast, rewrite, scalar};
use super::inference::is_result;
use super::{Binder, Slot};
use crate::catalog::{Step, TimeCount};
use crate::error::{Result, quoted, refuse};

impl Binder<'_> {
    /// Converts a count to its date, time or interval. Any other expression stays as it is.
    pub(crate) fn count_as_time(&self, expr: Expr) -> Expr {
        let millis = |count: Expr, per_milli: u32| {
            let factor = Value::parse_number(&format!("1e-{}", per_milli.ilog10()));
            let factor = Expr::Literal(factor.expect("a power of ten is a number"));
            arithmetic(Arithmetic::Multiply, scalar(count), factor)
        };
        match self.count_at(&expr, &[]) {
            None | Some(TimeCount::MILLISECONDS) => expr,
            Some(TimeCount::Date) => {
                let days = cast(scalar(expr), T::Int);
                cast(arithmetic(Arithmetic::Add, Expr::Literal(Value::Date(0)), days), T::Date)
            }
            Some(TimeCount::Timestamp { per_milli }) => cast(millis(expr, per_milli), T::Timestamp),
            Some(TimeCount::Duration { per_milli }) => cast(millis(expr, per_milli), T::Interval),
            Some(TimeCount::TimeOfDay { per_milli }) => {
                cast(cast(millis(expr, per_milli), T::Timestamp), T::Time)
            }
        }
    }

    /// Converts the counts that an operation takes as times.
    pub(super) fn convert_counts(&self, mut expr: Expr) -> Expr {
        use Arithmetic::{Add, Subtract};
        use Function as F;
        match &mut expr {
            Expr::Function(F::Extract(_) | F::DateTrunc(_) | F::FormatTimestamp, all) => {
                all.iter_mut().for_each(|one| rewrite(one, |one| self.count_as_time(one)));
            }
            Expr::Operator(operator @ (Operator::Case | Operator::CaseOf), all) => {
                let count = all.len();
                let mut results = Vec::new();
                let mut tests = Vec::new();
                for (index, one) in all.iter_mut().enumerate() {
                    if is_result(*operator, index, count) {
                        results.push(one)
                    } else {
                        tests.push(one)
                    }
                }
                self.align_counts(results);
                self.align_counts(tests);
            }
            Expr::Function(F::Greatest | F::Least | F::NullIf, all)
            | Expr::Operator(
                Operator::Compare(_)
                | Operator::Between
                | Operator::In
                | Operator::Is
                | Operator::Coalesce
                | Operator::Arithmetic(Add | Subtract),
                all,
            ) => self.align_counts(all.iter_mut().collect()),
            _ => {}
        }
        expr
    }

    /// Refuses a column that is declared as a time, but whose count would be read as milliseconds.
    pub(super) fn check_declared_time(&self, column: &Expr) -> Result<()> {
        let Some(Slot::Input(source, Column::Typed(field))) = self.slot(column) else {
            return Ok(());
        };
        let count = || self.count_in(*source, &field.name, &[]);
        if !is_temporal(field.data_type) || count().is_none_or(|one| one == TimeCount::MILLISECONDS)
        {
            return Ok(());
        }
        let name = quoted(&field.name);
        let message = format!("the schema of column {name} has another unit than milliseconds");
        refuse(self.at, message, "cast the column instead of declaring its type")
    }

    /// Converts the counts among values that meet each other, unless all are of one unit.
    fn align_counts(&self, all: Vec<&mut Expr>) {
        let counts: Vec<_> = all.iter().filter_map(|one| self.count_at(one, &[])).collect();
        let Some(first) = counts.first() else { return };
        let is_time = |one: &Expr| is_temporal(self.type_of(one)) || spells_time(one);
        if counts.iter().any(|count| count != first) || all.iter().any(|one| is_time(one)) {
            all.into_iter().for_each(|one| rewrite(one, |one| self.count_as_time(one)));
        }
    }

    /// Returns what the value at a path inside an expression counts, if that is only passed on.
    fn count_at(&self, expr: &Expr, path: &[Step<'_>]) -> Option<TimeCount> {
        use Function as F;
        let operands = expr.operands();
        match (expr, self.slot(expr)) {
            (_, Some(Slot::Input(source, Column::Typed(field)))) => {
                self.count_in(*source, &field.name, path)
            }
            (_, Some(Slot::Input(_, Column::Element))) => {
                self.count_at(self.unnested.as_ref()?, &[&[Step::Item], path].concat())
            }
            (_, Some(Slot::Aggregate(call))) => match call.function {
                AggregateFunction::Min | AggregateFunction::Max => {
                    self.count_at(&call.argument, path)
                }
                _ => None,
            },
            (Expr::Function(F::Member | F::MemberText, _), _)
            | (Expr::Typed(Operation::Function(F::Member | F::MemberText), _), _)
            | (Expr::Typed(Operation::Element, _), _) => {
                let (container, steps) = operands.split_first()?;
                let steps = steps.iter().map(|step| match step {
                    Expr::Literal(Value::Text(name)) => Step::Member(name),
                    _ => Step::Item,
                });
                self.count_at(container, &steps.chain(path.iter().copied()).collect::<Vec<_>>())
            }
            (Expr::Operator(operator, _) | Expr::Typed(Operation::Operator(operator), _), _) => {
                let results =
                    (0..operands.len()).filter(|at| is_result(*operator, *at, operands.len()));
                results.map(|at| &operands[at]).find_map(|one| self.count_at(one, path))
            }
            (Expr::Typed(Operation::Function(F::Greatest | F::Least | F::NullIf), _), _) => {
                operands.iter().find_map(|one| self.count_at(one, path))
            }
            _ => None,
        }
    }

    fn count_in(&self, source: usize, field: &str, path: &[Step<'_>]) -> Option<TimeCount> {
        let topic = self.sources[source].inherits.first()?;
        self.catalog.time_count(topic, &[&[Step::Member(field)], path].concat())
    }
}

pub(super) fn is_temporal(own: T) -> bool {
    own.is_time() || matches!(own, T::Time | T::Interval)
}

/// Whether a quoted constant has the form of a date or a time, and not that of a number or a word.
fn spells_time(expr: &Expr) -> bool {
    let Expr::Literal(Value::Text(text)) = expr else { return false };
    text.starts_with(|first: char| first.is_ascii_digit()) && text.contains(['-', ':'])
}

fn arithmetic(operator: Arithmetic, left: Expr, right: Expr) -> Expr {
    Expr::Typed(Operation::Operator(Operator::Arithmetic(operator)), vec![left, right])
}
