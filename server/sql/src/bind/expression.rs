//! Binds operators and the forms that have their own syntax.

use sprawl_core::streams::expression::{Arithmetic, CastTarget, Comparison, Function, Operator};
use sprawl_core::streams::{Expr, Value};
use sqlparser::ast::{
    self, BinaryOperator, CastKind, CeilFloorKind, DataType, DateTimeField, Expr as Ast, InTarget,
    TrimWhereField, UnaryOperator,
};
use sqlparser::tokenizer::Location;

use super::names::member;
use super::times::is_interval;
use super::{Binder, literal};
use crate::DEPTH_MAX;
use crate::error::{Result, quoted, refuse};
use crate::syntax::too_deep;

const REFERENCE_HINT: &str = "docs/reference/sql-functions.md lists the operators and functions";

impl Binder<'_> {
    pub(super) fn expression(&mut self, mut expr: &Ast) -> Result<Expr> {
        while let Ast::Nested(inner) = expr {
            expr = inner;
        }
        let outer = self.at;
        self.at = position(expr).unwrap_or(outer);
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(too_deep(self.at));
        }
        let typed = if self.is_typed { self.typed_form(expr)? } else { None };
        let bound = typed.map_or_else(|| self.operation(expr), Ok)?;
        let mut bound = self.typed(bound)?;
        match expr {
            Ast::BinaryOp { op: BinaryOperator::Arrow, .. } => self.record_member(&bound),
            Ast::Function(_) => bound = self.keep_json_nulls(bound),
            _ => {}
        }
        self.depth -= 1;
        self.at = outer;
        Ok(bound)
    }

    pub(super) fn all<'e>(&mut self, all: impl IntoIterator<Item = &'e Ast>) -> Result<Vec<Expr>> {
        all.into_iter().map(|expr| self.expression(expr)).collect()
    }

    fn operation(&mut self, expr: &Ast) -> Result<Expr> {
        match expr {
            Ast::Identifier(name) => self.path(&[name]),
            Ast::CompoundIdentifier(names) => self.path(&names.iter().collect::<Vec<_>>()),
            Ast::CompoundFieldAccess { root, access_chain } => self.access(root, access_chain),
            Ast::Value(value) => literal::value(&value.value, self.at).map(Expr::Literal),
            Ast::Interval(interval) => {
                Ok(Expr::Literal(Value::Int(literal::interval(interval, self.at)?)))
            }
            Ast::TypedString(typed) => {
                let value = Expr::Literal(literal::value(&typed.value.value, self.at)?);
                let is_date = typed.data_type == DataType::Date;
                if is_date { self.to_time(value) } else { self.cast(value, &typed.data_type) }
            }
            Ast::Cast { kind, expr, data_type, format: None } => {
                let value = self.expression(expr)?;
                if matches!(kind, CastKind::Cast | CastKind::DoubleColon) {
                    return self.cast(value, data_type);
                }
                let target = literal::cast_target(data_type, self.at)?;
                Ok(Expr::Operator(Operator::TryCast(target), vec![value]))
            }
            Ast::UnaryOp { op, expr } => self.unary(op, expr),
            Ast::BinaryOp { op: op @ (BinaryOperator::And | BinaryOperator::Or), .. } => {
                self.chain(op, expr)
            }
            Ast::BinaryOp { left, op, right } => self.binary(left, op, right),
            Ast::Case { operand, conditions, else_result, .. } => {
                let branches = conditions.iter().flat_map(|when| [&when.condition, &when.result]);
                let all = operand.as_deref().into_iter().chain(branches);
                let mut operands = self.all(all.chain(else_result.as_deref()))?;
                operands.extend(else_result.is_none().then_some(Expr::Literal(Value::Null)));
                let case = if operand.is_some() { Operator::CaseOf } else { Operator::Case };
                Ok(Expr::Operator(case, operands))
            }
            Ast::Function(call) => self.call(call),
            other => self.predicate(other),
        }
    }

    fn predicate(&mut self, expr: &Ast) -> Result<Expr> {
        let (test, is_negated) = match expr {
            Ast::IsNull(value) | Ast::IsUnknown(value) => (self.is(value, Value::Null)?, false),
            Ast::IsNotNull(value) | Ast::IsNotUnknown(value) => {
                (self.is(value, Value::Null)?, true)
            }
            Ast::IsTrue(value) => (self.is(value, Value::Bool(true))?, false),
            Ast::IsNotTrue(value) => (self.is(value, Value::Bool(true))?, true),
            Ast::IsFalse(value) => (self.is(value, Value::Bool(false))?, false),
            Ast::IsNotFalse(value) => (self.is(value, Value::Bool(false))?, true),
            Ast::IsDistinctFrom(a, b) => (self.compare(Operator::Is, [&**a, b])?, true),
            Ast::IsNotDistinctFrom(a, b) => (self.compare(Operator::Is, [&**a, b])?, false),
            Ast::In { expr, target: InTarget::List(list), negated, global: false } => {
                (self.compare(Operator::In, [&**expr].into_iter().chain(list))?, *negated)
            }
            Ast::Between { expr, negated, low, high } => {
                (self.compare(Operator::Between, [&**expr, low, high])?, *negated)
            }
            Ast::Like { negated, any: false, expr: text, pattern, escape_char }
            | Ast::ILike { negated, any: false, expr: text, pattern, escape_char } => {
                let arguments = [&**text, pattern].into_iter().chain(escape_char.as_deref());
                let is_exact = matches!(expr, Ast::Like { .. });
                let function = if is_exact { Function::Like } else { Function::ILike };
                (Expr::Function(function, self.all(arguments)?), *negated)
            }
            other => (self.special_function(other)?, false),
        };
        Ok(if is_negated { Expr::Operator(Operator::Not, vec![self.typed(test)?]) } else { test })
    }

    /// Binds the functions that have keywords among their arguments.
    fn special_function(&mut self, expr: &Ast) -> Result<Expr> {
        use CeilFloorKind::DateTimeField as To;
        let (function, arguments) = match expr {
            Ast::Extract { field, expr, .. } => {
                let field = self.time_field(&field.to_string(), false)?;
                (Function::Extract(field), self.all([&**expr])?)
            }
            Ast::Ceil { expr, field: To(DateTimeField::NoDateTime) } => {
                (Function::Ceil, self.all([&**expr])?)
            }
            Ast::Floor { expr, field: To(DateTimeField::NoDateTime) } => {
                (Function::Floor, self.all([&**expr])?)
            }
            Ast::Position { expr, r#in } => (Function::Position, self.all([&**r#in, expr])?),
            Ast::Substring { expr, substring_from, substring_for, .. } => {
                let start = match substring_from {
                    Some(start) => self.expression(start)?,
                    None => Expr::Literal(Value::Int(1)),
                };
                let mut arguments =
                    self.all([&**expr].into_iter().chain(substring_for.as_deref()))?;
                arguments.insert(1, start);
                (Function::Substring, arguments)
            }
            Ast::Trim { trim_where, trim_what, expr, trim_characters }
                if trim_characters.as_ref().is_none_or(|list| list.len() == 1) =>
            {
                let function = match trim_where {
                    None | Some(TrimWhereField::Both) => Function::Trim,
                    Some(TrimWhereField::Leading) => Function::TrimStart,
                    Some(TrimWhereField::Trailing) => Function::TrimEnd,
                };
                let characters = trim_characters.iter().flatten().chain(trim_what.as_deref());
                (function, self.all([&**expr].into_iter().chain(characters))?)
            }
            other => {
                let (form, hint) = unsupported(other);
                return refuse(self.at, format!("{form} is not supported"), hint);
            }
        };
        Ok(Expr::Function(function, arguments))
    }

    fn cast(&self, value: Expr, data_type: &DataType) -> Result<Expr> {
        match literal::cast_target(data_type, self.at)? {
            CastTarget::Timestamp => self.to_time(value),
            target => Ok(Expr::Operator(Operator::Cast(target), vec![value])),
        }
    }

    fn is(&mut self, expr: &Ast, value: Value) -> Result<Expr> {
        Ok(Expr::Operator(Operator::Is, vec![self.expression(expr)?, Expr::Literal(value)]))
    }

    fn compare<'e>(
        &mut self,
        operator: Operator,
        operands: impl IntoIterator<Item = &'e Ast>,
    ) -> Result<Expr> {
        let parsed: Vec<&Ast> = operands.into_iter().collect();
        let mut operands = self.all(parsed.iter().copied())?;
        if parsed.iter().copied().any(is_interval) {
            for (operand, written) in operands.iter_mut().zip(parsed) {
                if !is_interval(written) {
                    self.subtract_times(operand)?;
                }
            }
        }
        Ok(Expr::Operator(operator, self.align_times(operands)?))
    }

    fn unary(&mut self, operator: &UnaryOperator, operand: &Ast) -> Result<Expr> {
        let operand = self.expression(operand)?;
        let arithmetic = match operator {
            UnaryOperator::Not => return Ok(Expr::Operator(Operator::Not, vec![operand])),
            UnaryOperator::Plus => Arithmetic::Add,
            UnaryOperator::Minus => Arithmetic::Subtract,
            other => return self.unknown_operator(other),
        };
        let zero = Expr::Literal(Value::Int(0));
        Ok(Expr::Operator(Operator::Arithmetic(arithmetic), vec![zero, operand]))
    }

    /// Binds a run of AND or of OR as one operation, whatever its length.
    fn chain(&mut self, operator: &BinaryOperator, expr: &Ast) -> Result<Expr> {
        let mut pending = vec![expr];
        let mut operands = Vec::new();
        while let Some(expr) = pending.pop() {
            match expr {
                Ast::Nested(inner) => pending.push(inner),
                Ast::BinaryOp { left, op, right } if op == operator => {
                    pending.extend([&**right, left]);
                }
                operand => operands.push(self.expression(operand)?),
            }
        }
        let is_and = *operator == BinaryOperator::And;
        Ok(Expr::Operator(if is_and { Operator::And } else { Operator::Or }, operands))
    }

    fn binary(&mut self, left: &Ast, operator: &BinaryOperator, right: &Ast) -> Result<Expr> {
        let comparison = match operator {
            BinaryOperator::Eq => Comparison::Equal,
            BinaryOperator::NotEq => Comparison::NotEqual,
            BinaryOperator::Lt => Comparison::Less,
            BinaryOperator::LtEq => Comparison::LessOrEqual,
            BinaryOperator::Gt => Comparison::Greater,
            BinaryOperator::GtEq => Comparison::GreaterOrEqual,
            BinaryOperator::Plus => return self.arithmetic(left, Arithmetic::Add, right),
            BinaryOperator::Minus => return self.arithmetic(left, Arithmetic::Subtract, right),
            BinaryOperator::Multiply => return self.arithmetic(left, Arithmetic::Multiply, right),
            BinaryOperator::Divide => return self.arithmetic(left, Arithmetic::Divide, right),
            BinaryOperator::Modulo => return self.arithmetic(left, Arithmetic::Remainder, right),
            BinaryOperator::StringConcat => {
                return Ok(Expr::Function(Function::Append, self.all([left, right])?));
            }
            BinaryOperator::Arrow => return self.arrow(left, Function::Member, right),
            BinaryOperator::LongArrow => return self.arrow(left, Function::MemberText, right),
            other => return self.unknown_operator(other),
        };
        self.compare(Operator::Compare(comparison), [left, right])
    }

    fn arithmetic(&mut self, left: &Ast, arithmetic: Arithmetic, right: &Ast) -> Result<Expr> {
        let first = self.expression(left)?;
        let second = self.expression(right)?;
        let is_sum = !self.is_typed && matches!(arithmetic, Arithmetic::Add | Arithmetic::Subtract);
        let time = |expr| if self.is_time(&expr) { Ok(expr) } else { self.to_time(expr) };
        let operands = match (is_sum && is_interval(left), is_sum && is_interval(right)) {
            (false, true) => vec![time(first)?, second],
            (true, false) if arithmetic == Arithmetic::Add => vec![first, time(second)?],
            (false, false) if arithmetic == Arithmetic::Subtract => {
                self.align_times(vec![first, second])?
            }
            _ => vec![first, second],
        };
        Ok(Expr::Operator(Operator::Arithmetic(arithmetic), operands))
    }

    fn arrow(&mut self, value: &Ast, function: Function, key: &Ast) -> Result<Expr> {
        let value = self.expression(value)?;
        let key = self.expression(key)?;
        if let Expr::Literal(Value::Text(name)) = &key
            && (name.starts_with("$.") || name.starts_with("$["))
        {
            return refuse(
                self.at,
                "JSON paths are not supported",
                "write a.b[0] or a -> 'b' -> 0",
            );
        }
        Ok(if function == Function::Member {
            member(value, vec![key])
        } else {
            Expr::Function(function, vec![value, key])
        })
    }

    fn unknown_operator(&self, operator: &dyn std::fmt::Display) -> Result<Expr> {
        let message = format!("the operator {} is not supported", quoted(&operator.to_string()));
        refuse(self.at, message, REFERENCE_HINT)
    }
}

/// Names an unsupported form, and gives a hint.
fn unsupported(expr: &Ast) -> (&'static str, &'static str) {
    match expr {
        Ast::Subquery(_) | Ast::Exists { .. } | Ast::In { .. } => {
            ("a subquery", "make it a job of its own and join with its table, or use Flink")
        }
        Ast::SimilarTo { .. } | Ast::RLike { .. } => {
            ("this form of a regular expression", "use ~, LIKE or ILIKE")
        }
        Ast::AtTimeZone { .. } => {
            ("AT TIME ZONE", "below feature level 9, times are in UTC; add an INTERVAL")
        }
        Ast::Collate { .. } => ("COLLATE", "text compares by code point; use LOWER to ignore case"),
        Ast::Tuple(_) => ("a list in parentheses", "write its expressions one by one"),
        Ast::Array(_) => ("an array literal", "write JSON_ARRAY(…)"),
        Ast::Ceil { .. } | Ast::Floor { .. } => {
            ("CEIL or FLOOR with a unit", "use ROUND(x, digits) or DATE_TRUNC('unit', time)")
        }
        _ => ("this form of expression", REFERENCE_HINT),
    }
}

/// The position of an expression's first name or literal. Unlike `Spanned`, this does not recurse.
fn position(mut expr: &Ast) -> Option<Location> {
    loop {
        expr = match expr {
            Ast::Identifier(name) => return Some(name.span.start),
            Ast::CompoundIdentifier(names) => return Some(names.first()?.span.start),
            Ast::Value(value) | Ast::TypedString(ast::TypedString { value, .. }) => {
                return Some(value.span.start);
            }
            Ast::Function(call) => return Some(call.name.0.first()?.as_ident()?.span.start),
            Ast::Case { case_token, .. } => return Some(case_token.0.span.start),
            Ast::Tuple(items) => items.first()?,
            Ast::BinaryOp { left: first, .. }
            | Ast::CompoundFieldAccess { root: first, .. }
            | Ast::Interval(ast::Interval { value: first, .. })
            | Ast::AtTimeZone { timestamp: first, .. }
            | Ast::Nested(first) => first,
            Ast::UnaryOp { expr, .. }
            | Ast::Cast { expr, .. }
            | Ast::Extract { expr, .. }
            | Ast::In { expr, .. }
            | Ast::Between { expr, .. }
            | Ast::Like { expr, .. }
            | Ast::SimilarTo { expr, .. }
            | Ast::RLike { expr, .. }
            | Ast::Collate { expr, .. } => expr,
            _ => return None,
        };
    }
}
