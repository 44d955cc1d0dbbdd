//! Evaluates an expression. Columns and constants are borrowed, so a comparison copies no text.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::form::{Comparison, Expr, Function, Operator};
use super::operation::Operation;
use super::{cast, functions, numbers, typed};
use crate::streams::extensions::Environment;
use crate::streams::limit_error::LimitError;
use crate::streams::list;
use crate::streams::row_error::RowError;
use crate::streams::value::Value;

/// The maximum number of bytes that one evaluation of one expression scans and produces. It bounds
/// both the time and the memory of an evaluation.
pub(crate) const WORK_MAX: usize = 64 << 20;

impl Expr {
    /// Computes the expression's value for a row.
    ///
    /// # Errors
    ///
    /// An operand has the wrong type, a limit is exceeded, or a custom function failed.
    pub fn evaluate(&self, row: &[Value], env: &Environment<'_>) -> Result<Value, String> {
        self.value_for(row, env).map_err(|error| error.to_string())
    }

    /// Like [`Self::evaluate`], with a typed error.
    pub(crate) fn value_for(
        &self,
        row: &[Value],
        env: &Environment<'_>,
    ) -> Result<Value, RowError> {
        Evaluation { row, env, work: 0 }.value(self).map(Cow::into_owned)
    }

    /// Computes a column of a result. A value that is only passed on keeps its tags.
    pub(crate) fn result_for<'a>(
        &'a self,
        row: &'a [Value],
        env: &'a Environment<'_>,
    ) -> Outcome<'a> {
        let mut evaluation = Evaluation { row, env, work: 0 };
        if matches!(self, Self::Column(_)) || evaluation.has_tags() {
            evaluation.passed_on(self)
        } else {
            evaluation.value(self)
        }
    }

    /// Computes the value by which a row is told from others. Tags count if `has_typed_keys`.
    pub(crate) fn identity_for(
        &self,
        row: &[Value],
        has_typed_keys: bool,
        env: &Environment<'_>,
    ) -> Result<Value, RowError> {
        if has_typed_keys {
            return Ok(self.result_for(row, env)?.into_owned().identity()?);
        }
        Ok(self.value_for(row, env)?.canonical()?)
    }

    /// Tests a condition on a row. NULL counts as false.
    pub(crate) fn holds_for(&self, row: &[Value], env: &Environment<'_>) -> Result<bool, RowError> {
        Ok(Evaluation { row, env, work: 0 }.truth(self)? == Some(true))
    }
}

pub(super) struct Evaluation<'a, 'e> {
    row: &'a [Value],
    env: &'a Environment<'e>,
    work: usize,
}

/// The left side of comparisons.
pub(super) struct Operand<'a> {
    value: Cow<'a, Value>,
    /// Quoted constants take the type of the other side.
    is_literal: bool,
    is_typed: bool,
    tests_equality: bool,
}

pub(super) type Outcome<'a> = Result<Cow<'a, Value>, RowError>;

impl<'a> Evaluation<'a, '_> {
    /// Computes a value without tags.
    #[inline]
    pub(super) fn value(&mut self, expr: &'a Expr) -> Outcome<'a> {
        match expr {
            Expr::Literal(value) => Ok(Cow::Borrowed(value)),
            Expr::Column(index) => Ok(Cow::Borrowed(self.column(*index)?.plain())),
            Expr::Operator(operator, operands) => self.operator(*operator, operands, false),
            Expr::Typed(operation, operands) => self.typed(*operation, operands),
            Expr::Function(function, arguments) => {
                let arguments = self.arguments(arguments)?;
                self.call_function(*function, &arguments)
            }
            Expr::Custom(name, arguments) => self.custom(name, arguments),
        }
    }

    #[inline]
    pub(super) fn column(&self, index: u32) -> Result<&'a Value, RowError> {
        match self.row.get(index as usize) {
            Some(value) => Ok(value),
            None => Err(RowError::NoColumn(index)),
        }
    }

    fn has_tags(&self) -> bool {
        self.row.iter().any(|value| matches!(value, Value::Tagged(_)))
    }

    fn truth(&mut self, expr: &'a Expr) -> Result<Option<bool>, RowError> {
        match &*self.value(expr)? {
            Value::Null => Ok(None),
            Value::Bool(flag) => Ok(Some(*flag)),
            other => Err(RowError::ConditionType(other.type_name())),
        }
    }

    fn typed(&mut self, operation: Operation, operands: &'a [Expr]) -> Outcome<'a> {
        let value = match (operation, operands) {
            (Operation::Operator(Operator::Arithmetic(operator)), [left, right]) => {
                let left = self.term(left)?;
                let right = self.term(right)?;
                self.charge(text_bytes(&left) + text_bytes(&right))?;
                typed::arithmetic(operator, &left, &right)
                    .map_err(|reason| RowError::from(reason).in_operation(operator.symbol()))?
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
                    let value = self.passed_on(value)?;
                    list::element(&value, &self.arguments(order)?)?
                } else {
                    Value::Null
                }
            }
            (Operation::JsonText, [Expr::Column(index)]) if self.column(*index)?.is_json_null() => {
                Value::Text("null".to_owned())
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
                self.call_typed(operation, &arguments)?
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

    pub(super) fn operand(
        &mut self,
        expr: &'a Expr,
        operator: Operator,
        is_typed: bool,
    ) -> Result<Operand<'a>, RowError> {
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
            _ => return Err(RowError::OperandCount),
        };
        Ok(Cow::Owned(truth.map_or(Value::Null, Value::Bool)))
    }

    /// Evaluates AND or OR, up to the first operand that equals `decisive`.
    fn connect(&mut self, operands: &'a [Expr], decisive: bool) -> Result<Option<bool>, RowError> {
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
    fn order(&mut self, left: &Operand<'_>, right: &'a Expr) -> Result<Option<Ordering>, RowError> {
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
    ) -> Result<Ordering, RowError> {
        let first = &*left.value;
        let second = value;
        self.charge(1 + text_bytes(first).min(text_bytes(second)))?;
        if !left.is_typed {
            return Ok(first.total_cmp(second));
        }
        if matches!(first, Value::Json(_)) || matches!(second, Value::Json(_)) {
            self.charge(text_bytes(first) + text_bytes(second))?;
        }
        let convert = |is_literal: bool, own, other| {
            if is_literal { typed::literal_for(own, other) } else { None }
        };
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

    fn is_in(&mut self, value: &Operand<'_>, list: &'a [Expr]) -> Result<Option<bool>, RowError> {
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
    ) -> Result<Value, RowError> {
        let left = self.operand(left, Operator::Compare(comparison), true)?;
        let all = self.value(array)?;
        if *all == Value::Null {
            return Ok(Value::Null);
        }
        self.charge(text_bytes(&all))?;
        let mut result = Value::Bool(!decisive);
        for element in all.array_elements()? {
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
    ) -> Result<Option<bool>, RowError> {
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
        let chosen = self.choose(operand, branches, otherwise)?;
        self.value(chosen)
    }

    /// Returns the result of the first branch of `CASE` whose test holds.
    pub(super) fn choose(
        &mut self,
        operand: Option<&Operand<'_>>,
        branches: &'a [Expr],
        otherwise: &'a Expr,
    ) -> Result<&'a Expr, RowError> {
        for [test, result] in branches.as_chunks().0 {
            let is_chosen = match operand {
                Some(operand) => self.order(operand, test)? == Some(Ordering::Equal),
                None => self.truth(test)? == Some(true),
            };
            if is_chosen {
                return Ok(result);
            }
        }
        Ok(otherwise)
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

    pub(super) fn arguments(
        &mut self,
        arguments: &'a [Expr],
    ) -> Result<Vec<Cow<'a, Value>>, RowError> {
        let mut values = Vec::with_capacity(arguments.len());
        for argument in arguments {
            let value = self.value(argument)?;
            self.charge(1 + text_bytes(&value))?;
            values.push(value);
        }
        Ok(values)
    }

    pub(super) fn call_typed(
        &mut self,
        operation: Operation,
        arguments: &[Cow<'_, Value>],
    ) -> Result<Value, RowError> {
        let regexes = &self.env.regexes;
        typed::call(operation, arguments, regexes, &mut |work| self.charge(work))
            .map_err(|reason| reason.in_operation(operation.name()))
    }

    pub(super) fn call_function(
        &mut self,
        function: Function,
        arguments: &[Cow<'_, Value>],
    ) -> Outcome<'a> {
        let value = functions::call(function, arguments, &mut |work| self.charge(work))
            .map_err(|reason| reason.in_operation(function.name()))?;
        self.charge(text_bytes(&value))?;
        Ok(Cow::Owned(value))
    }

    fn custom(&mut self, name: &str, arguments: &'a [Expr]) -> Outcome<'a> {
        let arguments: Vec<_> =
            self.arguments(arguments)?.into_iter().map(|one| one.into_owned().untyped()).collect();
        self.env.call(name, &arguments).map(Cow::Owned).map_err(RowError::CustomFunction)
    }

    pub(super) fn charge(&mut self, work: usize) -> Result<(), RowError> {
        self.env.spend(work as u64);
        self.work = self.work.saturating_add(work);
        if self.work > WORK_MAX {
            return Err(LimitError::ExpressionWork { mib_max: WORK_MAX >> 20 }.into());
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

#[cfg(test)]
mod tests {
    use super::super::form::{Arithmetic, CastTarget, TimeField};
    use super::*;
    use crate::cluster::metadata::View;
    use crate::streams::extensions::NoExtensions;

    /// Checks the JSON or the error of an operation, whose operands are the elements of an array.
    fn check(operation: impl Fn(Vec<Expr>) -> Expr, operands: &str, expected: &str) {
        let operands: Vec<serde_json::Value> = serde_json::from_str(operands).expect("an array");
        let values = operands.iter().map(|one| Value::from_json(&one.to_string()).expect("JSON"));
        let expr = operation(values.map(Expr::Literal).collect());
        let result = expr.evaluate(&[], &Environment::new(&View::default(), &NoExtensions));
        assert_eq!(result.map_or_else(|error| error, |one| one.to_json()), expected, "{expr:?}");
    }

    #[test]
    fn operators_of_stored_untyped_plans_keep_their_results() {
        use Arithmetic::{Add, Divide, Multiply, Remainder};
        use Operator::{Cast, TryCast};
        for (operator, operands, expected) in [
            (Operator::Compare(Comparison::Greater), r#"["a", 5]"#, "true"),
            (Operator::Arithmetic(Divide), "[-7, 2]", "-3"),
            (Operator::Arithmetic(Divide), "[7, 2.0]", "3.5"),
            (Operator::Arithmetic(Divide), "[7, 0]", "null"),
            (Operator::Arithmetic(Remainder), "[5.5, 2]", "1.0"),
            (Operator::Arithmetic(Remainder), "[7, 0]", "null"),
            (Operator::Arithmetic(Add), "[9223372036854775807, 1]", "9.223372036854776e+18"),
            (Operator::Arithmetic(Multiply), "[1e308, 10]", "null"),
            (Operator::Arithmetic(Multiply), r#"["a", 2]"#, "*: expected a number, found text"),
            (Cast(CastTarget::Int), "[-2.5]", "-2"),
            (Cast(CastTarget::Int), r#"[" 9007199254740993 "]"#, "9007199254740993"),
            (Cast(CastTarget::Int), "[1e19]", "cannot convert the number 1e19 to BIGINT"),
            (Cast(CastTarget::Float), r#"["1.5"]"#, "1.5"),
            (Cast(CastTarget::Bool), r#"["TRUE"]"#, "true"),
            (Cast(CastTarget::Text), "[7]", r#""7""#),
            (Cast(CastTarget::Json), r#"[" [1]"]"#, "[1]"),
            (Cast(CastTarget::Timestamp), r#"["1970-01-01T05:30+0530"]"#, "0"),
            (Cast(CastTarget::Timestamp), r#"["1970-01-01 00:00:01.0019-00"]"#, "1001"),
            (TryCast(CastTarget::Float), r#"["inf"]"#, "null"),
            (TryCast(CastTarget::Timestamp), r#"["2023-02-29"]"#, "null"),
        ] {
            check(|all| Expr::Operator(operator, all), operands, expected);
        }
    }

    #[test]
    fn functions_of_stored_untyped_plans_keep_their_results() {
        for (function, operands, expected) in [
            (Function::Abs, "[-9223372036854775808]", "9.223372036854776e+18"),
            (Function::Round, "[-2.5]", "-3.0"),
            (Function::Round, "[-1250, -2]", "-1300"),
            (Function::Round, "[1.5, 400]", "1.5"),
            (Function::Ceil, "[-2.5]", "-2.0"),
            (Function::Mod, "[7, 0]", "null"),
            (Function::Sqrt, "[-1]", "null"),
            (Function::Upper, r#"["Grüße"]"#, r#""GRÜSSE""#),
            (Function::Substring, r#"["Grüße", -2]"#, r#""ße""#),
            (Function::Substring, r#"["Grüße", 3, -5]"#, r#""Gr""#),
            (Function::DateTrunc(TimeField::Hour), "[-1]", "-3600000"),
            (Function::Extract(TimeField::Week), r#"["2021-01-03"]"#, "53"),
            (Function::FormatTimestamp, r#"[9223372036854775807, "%Y"]"#, r#""292278994""#),
        ] {
            check(|all| Expr::Function(function, all), operands, expected);
        }
    }
}
