//! Evaluates the expressions that pass a value on, so that it keeps its tags.

use std::borrow::Cow;

use super::evaluate::{Evaluation, Outcome};
use super::form::{Expr, Function, Operator};
use super::operation::Operation;
use crate::streams::row_error::RowError;
use crate::streams::row_type::DataType;
use crate::streams::value::Value;

impl<'a> Evaluation<'a, '_> {
    /// Like [`Self::value`], but a column keeps its tags, also if an expression chooses it, takes a
    /// member of it, or puts it into an object or an array.
    pub(super) fn passed_on(&mut self, expr: &'a Expr) -> Outcome<'a> {
        use Function as F;
        match (expr, expr.operands()) {
            (Expr::Column(index), _) => self.column(*index).map(Cow::Borrowed),
            (Expr::Operator(Operator::Case, _), [branches @ .., otherwise]) => {
                let chosen = self.choose(None, branches, otherwise)?;
                self.passed_on(chosen)
            }
            (
                Expr::Operator(Operator::CaseOf, _)
                | Expr::Typed(Operation::Operator(Operator::CaseOf), _),
                [operand, branches @ .., otherwise],
            ) => {
                let is_typed = matches!(expr, Expr::Typed(..));
                let operand = self.operand(operand, Operator::CaseOf, is_typed)?;
                let chosen = self.choose(Some(&operand), branches, otherwise)?;
                self.passed_on(chosen)
            }
            (Expr::Operator(Operator::Coalesce, _), operands) => {
                for operand in operands {
                    let value = self.passed_on(operand)?;
                    // As in `coalesce`. The planner writes CASE where JSON `null` has to count.
                    if *value.plain() != Value::Null {
                        return Ok(value);
                    }
                }
                Ok(Cow::Owned(Value::Null))
            }
            (Expr::Function(function @ (F::JsonArray | F::JsonObject), _), operands) => {
                let arguments = self.tagged_arguments(operands, operands.len())?;
                self.call_function(*function, &arguments)
            }
            (Expr::Function(F::Member, _), operands) => {
                let arguments = self.tagged_arguments(operands, 1)?;
                self.call_function(F::Member, &arguments)
            }
            (
                Expr::Typed(operation @ (Operation::Function(F::Member) | Operation::Element), _),
                operands,
            ) => {
                let arguments = self.tagged_arguments(operands, 1)?;
                self.call_typed(*operation, &arguments).map(Cow::Owned)
            }
            (Expr::Typed(Operation::Merge, _), operands) => {
                let arguments = self.tagged_arguments(operands, operands.len())?;
                self.call_typed(Operation::Merge, &arguments).map(Cow::Owned)
            }
            (Expr::Typed(Operation::Cast(DataType::Json) | Operation::ToArray(_), _), operands) => {
                let value = self.value(expr)?;
                self.equal_operand(value, operands)
            }
            (Expr::Typed(Operation::Function(F::NullIf | F::Greatest | F::Least), _), operands) => {
                match self.value(expr)? {
                    value if *value == Value::Null => Ok(value),
                    value => self.equal_operand(value, operands),
                }
            }
            _ => self.value(expr),
        }
    }

    /// Evaluates arguments, of which the first `count` keep their tags. JSON `null` is NULL.
    fn tagged_arguments(
        &mut self,
        operands: &'a [Expr],
        count: usize,
    ) -> Result<Vec<Cow<'a, Value>>, RowError> {
        let (tagged, plain) = operands.split_at(count.min(operands.len()));
        let mut values = Vec::with_capacity(operands.len());
        for operand in tagged {
            let value = self.passed_on(operand)?;
            self.charge(value.bytes())?;
            values.push(if value.is_json_null() { Cow::Owned(Value::Null) } else { value });
        }
        values.extend(self.arguments(plain)?);
        Ok(values)
    }

    /// Returns the first operand that has this value, or else the value itself.
    fn equal_operand(&mut self, value: Cow<'a, Value>, operands: &'a [Expr]) -> Outcome<'a> {
        for operand in operands {
            let candidate = self.passed_on(operand)?;
            if *candidate.plain() == *value {
                return Ok(candidate);
            }
        }
        Ok(value)
    }
}
