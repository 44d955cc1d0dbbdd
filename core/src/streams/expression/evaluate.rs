//! Evaluates an expression. Columns and constants are borrowed, so a comparison copies no text.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::form::{Comparison, Expr, Function, Operator};
use super::operation::Operation;
use super::{cast, functions, numbers, typed};
use crate::streams::extensions::Environment;
use crate::streams::limit_error::limit_error;
use crate::streams::list;
use crate::streams::value::Value;

/// The maximum number of bytes that one evaluation of one expression scans and produces. It bounds
/// both the time and the memory of an evaluation.
pub const WORK_MAX: usize = 64 << 20;

const WRONG_OPERANDS: &str = "the plan has an operator with the wrong number of operands";

impl Expr {
    /// Computes the expression's value for a row.
    ///
    /// # Errors
    ///
    /// An operand has the wrong type, a limit is exceeded, or a custom function failed.
    pub fn evaluate(&self, row: &[Value], env: &Environment<'_>) -> Result<Value, String> {
        Evaluation { row, env, work: 0 }.value(self).map(Cow::into_owned)
    }

    /// Tests a condition on a row. NULL counts as false.
    ///
    /// # Errors
    ///
    /// As [`Self::evaluate`], or the value is not a boolean.
    pub fn is_true(&self, row: &[Value], env: &Environment<'_>) -> Result<bool, String> {
        Ok(Evaluation { row, env, work: 0 }.truth(self)? == Some(true))
    }
}

struct Evaluation<'a, 'e> {
    row: &'a [Value],
    env: &'a Environment<'e>,
    work: usize,
}

/// The left side of comparisons.
struct Operand<'a> {
    value: Cow<'a, Value>,
    /// Quoted constants take the type of the other side.
    is_literal: bool,
    is_typed: bool,
    tests_equality: bool,
}

type Outcome<'a> = Result<Cow<'a, Value>, String>;

impl<'a> Evaluation<'a, '_> {
    #[inline]
    fn value(&mut self, expr: &'a Expr) -> Outcome<'a> {
        match expr {
            Expr::Literal(value) => Ok(Cow::Borrowed(value)),
            Expr::Column(index) => match self.row.get(*index as usize) {
                Some(value) => Ok(Cow::Borrowed(value)),
                None => Err(format!("the row has no column {index}")),
            },
            Expr::Operator(operator, operands) => self.operator(*operator, operands, false),
            Expr::Typed(operation, operands) => self.typed(*operation, operands),
            Expr::Function(function, arguments) => self.function(*function, arguments),
            Expr::Custom(name, arguments) => self.custom(name, arguments),
        }
    }

    fn truth(&mut self, expr: &'a Expr) -> Result<Option<bool>, String> {
        match &*self.value(expr)? {
            Value::Null => Ok(None),
            Value::Bool(flag) => Ok(Some(*flag)),
            other => Err(format!("a condition must be a boolean, but is {}", other.type_name())),
        }
    }

    fn typed(&mut self, operation: Operation, operands: &'a [Expr]) -> Outcome<'a> {
        let value = match (operation, operands) {
            (Operation::Operator(Operator::Arithmetic(operator)), [left, right]) => {
                let left = self.term(left)?;
                let right = self.term(right)?;
                self.charge(text_bytes(&left) + text_bytes(&right))?;
                typed::arithmetic(operator, &left, &right)
                    .map_err(|reason| format!("{}: {reason}", operator.symbol()))?
            }
            (Operation::Operator(operator), _) => return self.operator(operator, operands, true),
            (Operation::Function(Function::NullIf), [left, right]) => {
                let left = self.operand(left, Operator::Is, true)?;
                if self.order(&left, right)? != Some(Ordering::Equal) {
                    return Ok(left.value);
                }
                Value::Null
            }
            (Operation::Any(comparison) | Operation::All(comparison), [left, array]) => {
                let decisive = matches!(operation, Operation::Any(_));
                self.quantify(comparison, left, array, decisive)?
            }
            (Operation::ListElement { .. }, [condition, value, order @ ..]) => {
                if self.truth(condition)? == Some(true) {
                    let value = self.value(value)?;
                    list::element(&value, &self.arguments(order)?)?
                } else {
                    Value::Null
                }
            }
            (Operation::Cast(target) | Operation::TryCast(target), [operand]) => {
                let value = self.value(operand)?;
                self.charge(text_bytes(&value))?;
                match value.cast(target) {
                    Err(_) if operation == Operation::TryCast(target) => Value::Null,
                    converted => converted?,
                }
            }
            _ => {
                let arguments = self.arguments(operands)?;
                let regexes = &self.env.regexes;
                typed::call(operation, &arguments, regexes, &mut |work| self.charge(work))
                    .map_err(|reason| format!("{}: {reason}", operation.name()))?
            }
        };
        self.charge(text_bytes(&value))?;
        Ok(Cow::Owned(value))
    }

    /// Evaluates an operand of typed arithmetic.
    fn term(&mut self, expr: &'a Expr) -> Outcome<'a> {
        if let Expr::Literal(Value::Text(text)) = expr
            && let Some(value) = typed::literal_operand(text)
        {
            return Ok(Cow::Owned(value));
        }
        self.value(expr)
    }

    fn operand(
        &mut self,
        expr: &'a Expr,
        operator: Operator,
        is_typed: bool,
    ) -> Result<Operand<'a>, String> {
        let value = self.value(expr)?;
        let is_literal = matches!(expr, Expr::Literal(_));
        Ok(Operand { value, is_literal, is_typed, tests_equality: operator.tests_equality() })
    }

    fn operator(
        &mut self,
        operator: Operator,
        operands: &'a [Expr],
        is_typed: bool,
    ) -> Outcome<'a> {
        let truth = match (operator, operands) {
            (Operator::Not, [operand]) => self.truth(operand)?.map(|flag| !flag),
            (Operator::And, _) => self.connect(operands, false)?,
            (Operator::Or, _) => self.connect(operands, true)?,
            (Operator::Compare(comparison), [left, right]) => {
                let left = self.operand(left, operator, is_typed)?;
                self.order(&left, right)?.map(|order| holds(comparison, order))
            }
            (Operator::Is, [left, right]) => {
                let left = self.operand(left, operator, is_typed)?;
                let value = self.value(right)?;
                Some(self.compare(&left, right, &value)?.is_eq())
            }
            (Operator::In, [value, list @ ..]) => {
                let value = self.operand(value, operator, is_typed)?;
                self.is_in(&value, list)?
            }
            (Operator::Between, [value, low, high]) => {
                let value = self.operand(value, operator, is_typed)?;
                self.is_between(&value, low, high)?
            }
            (Operator::Arithmetic(arithmetic), [left, right]) => {
                let left = self.value(left)?;
                let right = self.value(right)?;
                return numbers::arithmetic(arithmetic, &left, &right).map(Cow::Owned);
            }
            (Operator::Case, [branches @ .., otherwise]) => {
                return self.case(None, branches, otherwise);
            }
            (Operator::CaseOf, [operand, branches @ .., otherwise]) => {
                let operand = self.operand(operand, operator, is_typed)?;
                return self.case(Some(&operand), branches, otherwise);
            }
            (Operator::Coalesce, _) => return self.coalesce(operands),
            (Operator::Cast(target) | Operator::TryCast(target), [operand]) => {
                let value = self.value(operand)?;
                self.charge(text_bytes(&value))?;
                return match cast::convert(&value, target) {
                    Err(_) if operator == Operator::TryCast(target) => Ok(Cow::Owned(Value::Null)),
                    converted => converted.map(Cow::Owned),
                };
            }
            _ => return Err(WRONG_OPERANDS.to_owned()),
        };
        Ok(Cow::Owned(truth.map_or(Value::Null, Value::Bool)))
    }

    /// Evaluates AND or OR, up to the first operand that equals `decisive`.
    fn connect(&mut self, operands: &'a [Expr], decisive: bool) -> Result<Option<bool>, String> {
        let mut result = Some(!decisive);
        for operand in operands {
            match self.truth(operand)? {
                Some(flag) if flag == decisive => return Ok(Some(decisive)),
                Some(_) => {}
                None => result = None,
            }
        }
        Ok(result)
    }

    /// Compares a value with an expression; `None` if either is NULL.
    fn order(&mut self, left: &Operand<'_>, right: &'a Expr) -> Result<Option<Ordering>, String> {
        let value = self.value(right)?;
        if matches!(*left.value, Value::Null) || matches!(*value, Value::Null) {
            return Ok(None);
        }
        self.compare(left, right, &value).map(Some)
    }

    /// Compares with the `value` of the expression `right`.
    fn compare(
        &mut self,
        left: &Operand<'_>,
        right: &Expr,
        value: &Value,
    ) -> Result<Ordering, String> {
        let first = &*left.value;
        let second = value;
        self.charge(1 + text_bytes(first).min(text_bytes(second)))?;
        if !left.is_typed {
            return Ok(first.total_cmp(second));
        }
        if matches!(first, Value::Json(_)) || matches!(second, Value::Json(_)) {
            self.charge(text_bytes(first) + text_bytes(second))?;
        }
        let convert =
            |is_literal: bool, own, other| is_literal.then(|| typed::literal_for(own, other))?;
        let new_first = convert(left.is_literal, first, second);
        let new_second = convert(matches!(right, Expr::Literal(_)), second, first);
        let first = new_first.as_ref().unwrap_or(first);
        let second = new_second.as_ref().unwrap_or(second);
        let order = typed::compare(first, second, left.tests_equality)?;
        if !left.is_literal && !matches!(right, Expr::Literal(_)) {
            typed::check_unambiguous(first, second, order, left.tests_equality)?;
        }
        Ok(order)
    }

    fn is_in(&mut self, value: &Operand<'_>, list: &'a [Expr]) -> Result<Option<bool>, String> {
        let mut result = Some(false);
        for item in list {
            match self.order(value, item)? {
                Some(Ordering::Equal) => return Ok(Some(true)),
                Some(_) => {}
                None => result = None,
            }
        }
        Ok(result)
    }

    /// Compares a value with the elements of an array, up to the first result that is `decisive`.
    fn quantify(
        &mut self,
        comparison: Comparison,
        left: &'a Expr,
        array: &'a Expr,
        decisive: bool,
    ) -> Result<Value, String> {
        let left = self.operand(left, Operator::Compare(comparison), true)?;
        let all = self.value(array)?;
        if *all == Value::Null {
            return Ok(Value::Null);
        }
        self.charge(text_bytes(&all))?;
        let mut result = Value::Bool(!decisive);
        for element in all.elements()? {
            if *left.value == Value::Null || element == Value::Null {
                result = Value::Null;
            } else if holds(comparison, self.compare(&left, array, &element)?) == decisive {
                return Ok(Value::Bool(decisive));
            }
        }
        Ok(result)
    }

    fn is_between(
        &mut self,
        value: &Operand<'_>,
        low: &'a Expr,
        high: &'a Expr,
    ) -> Result<Option<bool>, String> {
        let above = self.order(value, low)?.map(Ordering::is_ge);
        let below = self.order(value, high)?.map(Ordering::is_le);
        Ok(if above == Some(false) || below == Some(false) {
            Some(false)
        } else {
            above.and(below)
        })
    }

    fn case(
        &mut self,
        operand: Option<&Operand<'_>>,
        branches: &'a [Expr],
        otherwise: &'a Expr,
    ) -> Outcome<'a> {
        for [test, result] in branches.as_chunks().0 {
            let is_chosen = match operand {
                Some(operand) => self.order(operand, test)? == Some(Ordering::Equal),
                None => self.truth(test)? == Some(true),
            };
            if is_chosen {
                return self.value(result);
            }
        }
        self.value(otherwise)
    }

    fn coalesce(&mut self, operands: &'a [Expr]) -> Outcome<'a> {
        for operand in operands {
            let value = self.value(operand)?;
            if !matches!(*value, Value::Null) {
                return Ok(value);
            }
        }
        Ok(Cow::Owned(Value::Null))
    }

    fn arguments(&mut self, arguments: &'a [Expr]) -> Result<Vec<Cow<'a, Value>>, String> {
        let mut values = Vec::with_capacity(arguments.len());
        for argument in arguments {
            let value = self.value(argument)?;
            self.charge(1 + text_bytes(&value))?;
            values.push(value);
        }
        Ok(values)
    }

    fn function(&mut self, function: Function, arguments: &'a [Expr]) -> Outcome<'a> {
        let arguments = self.arguments(arguments)?;
        let value = functions::call(function, &arguments, &mut |work| self.charge(work))
            .map_err(|reason| format!("{}: {reason}", function.name()))?;
        self.charge(text_bytes(&value))?;
        Ok(Cow::Owned(value))
    }

    fn custom(&mut self, name: &str, arguments: &'a [Expr]) -> Outcome<'a> {
        let arguments: Vec<_> =
            self.arguments(arguments)?.into_iter().map(|one| one.into_owned().untyped()).collect();
        self.env.call(name, &arguments).map(Cow::Owned)
    }

    fn charge(&mut self, work: usize) -> Result<(), String> {
        self.env.spend(work as u64);
        self.work = self.work.saturating_add(work);
        if self.work > WORK_MAX {
            return Err(limit_error(format!(
                "the expression processes more than {} MiB",
                WORK_MAX >> 20
            )));
        }
        Ok(())
    }
}

fn holds(comparison: Comparison, order: Ordering) -> bool {
    match comparison {
        Comparison::Equal => order.is_eq(),
        Comparison::NotEqual => order.is_ne(),
        Comparison::Less => order.is_lt(),
        Comparison::LessOrEqual => order.is_le(),
        Comparison::Greater => order.is_gt(),
        Comparison::GreaterOrEqual => order.is_ge(),
    }
}

fn text_bytes(value: &Value) -> usize {
    value.bytes() - size_of::<Value>()
}
