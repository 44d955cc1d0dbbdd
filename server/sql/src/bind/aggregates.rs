//! Binds the aggregate functions that a plan expresses by other ones.

use std::ops::RangeInclusive;

use sprawl_core::streams::expression::{Arithmetic, Function, Operation, Operator};
use sprawl_core::streams::plan::{Aggregate, AggregateFunction};
use sprawl_core::streams::{DataType as T, Expr, Value};
use sqlparser::ast::{self, DuplicateTreatment, OrderBySort};

use super::arrays::array_of;
use super::call::{ordered_arguments, plain, wrong_arity};
use super::coercion::{CAST_HINT, cast, is_quoted, scalar};
use super::times::drop_offsets;
use super::{Binder, Clause, Slot};
use crate::error::{Result, refuse};

const NULL: Expr = Expr::Literal(Value::Null);

/// An aggregate function that is built from other ones.
#[derive(Clone, Copy)]
pub(super) enum DerivedAggregate {
    BoolAnd,
    BoolOr,
    Variance { is_sample: bool },
    Deviation { is_sample: bool },
    Array,
    Json,
    Text,
}

/// The bound parts of a call.
struct Call {
    value: Expr,
    filter: Option<Expr>,
    is_distinct: bool,
    /// The sort keys, as [`Operation::ListElement`] takes them.
    order: Vec<Expr>,
}

/// Whether an aggregate collects its arguments in an array.
pub(crate) fn is_list(aggregate: &Aggregate) -> bool {
    matches!(aggregate.argument, Expr::Typed(Operation::ListElement { .. }, _))
}

impl Binder<'_> {
    pub(super) fn check_aggregate_is_allowed(&self, name: &str) -> Result<()> {
        if matches!(self.clause, Clause::Select | Clause::Having | Clause::OrderBy) {
            return Ok(());
        }
        let message = format!("the aggregate function {name} is not allowed here");
        let hint = "use aggregates in SELECT, HAVING and ORDER BY, and do not nest them";
        refuse(self.at, message, hint)
    }

    pub(super) fn derived_aggregate(
        &mut self,
        written: &ast::Function,
        derived: DerivedAggregate,
        name: &str,
        arity: &RangeInclusive<usize>,
    ) -> Result<Expr> {
        self.check_aggregate_is_allowed(name)?;
        let (list, order) = ordered_arguments(written, self.at)?;
        if !arity.contains(&list.args.len()) {
            return Err(wrong_arity(name, arity, list.args.len(), self.at));
        }
        let outer = std::mem::replace(&mut self.clause, Clause::Aggregate);
        let value = self.row_value(plain(&list.args[0], self.at)?)?;
        let separator = match list.args.get(1) {
            Some(second) => self.row_value(plain(second, self.at)?)?,
            None => NULL,
        };
        let filter = written.filter.as_ref().map(|test| self.row_value(test)).transpose()?;
        let is_distinct = list.duplicate_treatment == Some(DuplicateTreatment::Distinct);
        let order = self.element_order(order, is_distinct.then_some(&value))?;
        self.clause = outer;
        let own = self.type_of(&value);
        let call = Call { value, filter: filter.map(scalar), is_distinct, order };
        match derived {
            DerivedAggregate::BoolAnd => self.logical(AggregateFunction::Min, &call, name),
            DerivedAggregate::BoolOr => self.logical(AggregateFunction::Max, &call, name),
            DerivedAggregate::Variance { is_sample }
            | DerivedAggregate::Deviation { is_sample } => {
                let mut result = self.variance(&call, is_sample, name)?;
                if matches!(derived, DerivedAggregate::Deviation { .. }) {
                    result = Expr::Typed(Operation::Function(Function::Sqrt), vec![result]);
                }
                Ok(if matches!(own, T::Real | T::Double) {
                    cast(result, T::Double)
                } else {
                    result
                })
            }
            DerivedAggregate::Array => Ok(array_of(own, self.list(call))),
            DerivedAggregate::Json => Ok(self.list(call)),
            DerivedAggregate::Text => self.joined_text(call, separator),
        }
    }

    fn row_value(&mut self, expr: &ast::Expr) -> Result<Expr> {
        let mut bound = self.expression(expr)?;
        drop_offsets(&mut bound);
        Ok(self.operand(bound))
    }

    fn element_order(
        &mut self,
        order: &[ast::OrderByExpr],
        distinct: Option<&Expr>,
    ) -> Result<Vec<Expr>> {
        let mut operands = Vec::new();
        for item in order {
            if matches!(item.options.sort, Some(OrderBySort::Using(_))) {
                return refuse(
                    self.at,
                    "ORDER BY with USING is not supported",
                    "write ASC or DESC",
                );
            }
            let key = self.row_value(&item.expr)?;
            if distinct.is_some_and(|value| *value != key) {
                let message = "with DISTINCT, an aggregate can be ordered only by its argument";
                return refuse(self.at, message, "remove DISTINCT or ORDER BY");
            }
            let descends = matches!(item.options.sort, Some(OrderBySort::Desc));
            let is_null_first = item.options.nulls_first.unwrap_or(descends);
            operands.push(self.sortable(key)?);
            operands.extend([descends, is_null_first].map(|flag| Expr::Literal(Value::Bool(flag))));
        }
        Ok(operands)
    }

    /// FALSE sorts before TRUE, so MIN is AND, and MAX is OR.
    fn logical(&mut self, function: AggregateFunction, call: &Call, name: &str) -> Result<Expr> {
        let value = scalar(call.value.clone());
        if !matches!(self.type_of(&value), T::Bool | T::Any | T::Json) {
            return refuse(self.at, format!("{name} needs a boolean"), CAST_HINT);
        }
        // A cast would take any number or `'yes'`. AND takes only booleans, as WHERE does.
        let value = match self.type_of(&value) {
            T::Bool => cast(value, T::Bool),
            _ => Expr::Operator(Operator::And, vec![value, Expr::Literal(Value::Bool(true))]),
        };
        Ok(self.filtered(function, value, call))
    }

    fn variance(&mut self, call: &Call, is_sample: bool, name: &str) -> Result<Expr> {
        let value = scalar(call.value.clone());
        let own = self.type_of(&value);
        if !own.is_number() && !matches!(own, T::Any | T::Json) {
            return refuse(self.at, format!("{name} needs a number"), CAST_HINT);
        }
        if call.is_distinct {
            let message = format!("{name}(DISTINCT …) is not supported");
            return refuse(self.at, message, "create a job with SELECT DISTINCT first");
        }
        // A direct cast of a REAL would keep only six digits.
        let value = if own == T::Real { cast(value, T::Double) } else { value };
        // The cast would count TRUE as 1. Arithmetic takes only numbers, as SUM and AVG do.
        let value = if own.is_number() {
            value
        } else {
            self.typed_arithmetic(Arithmetic::Multiply, vec![value, Expr::Literal(Value::Int(1))])?
        };
        let value = cast(value, T::Decimal(None));
        let square = self.typed_arithmetic(Arithmetic::Multiply, vec![value.clone(); 2])?;
        let operands = vec![
            self.filtered(AggregateFunction::Count, value.clone(), call),
            self.filtered(AggregateFunction::Sum, value, call),
            self.filtered(AggregateFunction::Sum, square, call),
            Expr::Literal(Value::Int(is_sample.into())),
        ];
        Ok(Expr::Typed(Operation::Variance, operands))
    }

    fn joined_text(&mut self, call: Call, separator: Expr) -> Result<Expr> {
        if !is_quoted(&separator) {
            let message = "the separator of STRING_AGG must be constant text";
            return refuse(self.at, message, "write STRING_AGG(value, ', ')");
        }
        let is_null = Expr::Operator(Operator::Is, vec![call.value.clone(), NULL]);
        let tests = call.filter.into_iter().chain([Expr::Operator(Operator::Not, vec![is_null])]);
        let filter = Some(Expr::Operator(Operator::And, tests.collect()));
        let list = self.list(Call { value: cast(call.value, T::Text), filter, ..call });
        Ok(Expr::Typed(Operation::ArrayToString, vec![list, separator]))
    }

    fn list(&mut self, call: Call) -> Expr {
        let condition = call.filter.unwrap_or(Expr::Literal(Value::Bool(true)));
        let operands =
            [condition, self.to_array(call.value)].into_iter().chain(call.order).collect();
        let element = Operation::ListElement { is_distinct: call.is_distinct };
        let argument = Expr::Typed(element, operands);
        self.refer(Slot::Aggregate(Aggregate { function: AggregateFunction::Count, argument }))
    }

    fn filtered(&mut self, function: AggregateFunction, mut argument: Expr, call: &Call) -> Expr {
        if let Some(filter) = &call.filter {
            argument = Expr::Operator(Operator::Case, vec![filter.clone(), argument, NULL]);
        }
        self.refer(Slot::Aggregate(Aggregate { function, argument }))
    }
}
