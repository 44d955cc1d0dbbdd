//! Binds operators and the forms that have their own syntax.

use sprawl_core::streams::expression::{
    Arithmetic, Comparison, Function, Operation, Operator, RegexFunction,
};
use sprawl_core::streams::{Expr, Value};
use sqlparser::ast::{
    self, BinaryOperator, CastKind, CeilFloorKind, DateTimeField, Expr as Ast, InTarget,
    TrimWhereField, UnaryOperator,
};
use sqlparser::tokenizer::Location;

use super::coercion::{narrowed, scalar};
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
        let bound = self.operation(expr)?;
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
            Ast::Interval(interval) => literal::interval(interval, self.at).map(Expr::Literal),
            Ast::TypedString(typed) => {
                let value = Expr::Literal(literal::value(&typed.value.value, self.at)?);
                self.cast_to(value, &typed.data_type, &CastKind::Cast)
            }
            Ast::Cast { kind, expr, data_type, format: None } => {
                let value = self.expression(expr)?;
                self.cast_to(value, data_type, kind)
            }
            Ast::AtTimeZone { timestamp, time_zone } => {
                let all = self.all([&**timestamp, time_zone])?;
                self.checked(Operation::AtTimeZone, all)
            }
            Ast::Array(array) => self.array(&array.elem),
            Ast::AnyOp { left, compare_op, right, .. } => {
                self.quantified(Operation::Any, left, compare_op, right)
            }
            Ast::AllOp { left, compare_op, right } => {
                self.quantified(Operation::All, left, compare_op, right)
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
                let field = literal::time_field(&field.to_string(), false, self.at)?;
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
        Ok(Expr::Operator(operator, operands))
    }

    fn unary(&mut self, operator: &UnaryOperator, operand: &Ast) -> Result<Expr> {
        let operand = self.expression(operand)?;
        match operator {
            UnaryOperator::Not => Ok(Expr::Operator(Operator::Not, vec![operand])),
            UnaryOperator::Plus => {
                let zero = Expr::Literal(Value::Int(0));
                Ok(Expr::Operator(Operator::Arithmetic(Arithmetic::Add), vec![zero, operand]))
            }
            UnaryOperator::Minus => {
                let value = scalar(operand);
                let own = self.type_of(&value);
                Ok(narrowed(Expr::Typed(Operation::Negate, vec![value]), Some(own)))
            }
            other => self.unknown_operator(other),
        }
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
        use BinaryOperator as B;
        if let Some(comparison) = comparison(operator) {
            return self.compare(Operator::Compare(comparison), [left, right]);
        }
        match operator {
            B::Plus => self.arithmetic(left, Arithmetic::Add, right),
            B::Minus => self.arithmetic(left, Arithmetic::Subtract, right),
            B::Multiply => self.arithmetic(left, Arithmetic::Multiply, right),
            B::Divide => self.arithmetic(left, Arithmetic::Divide, right),
            B::Modulo => self.arithmetic(left, Arithmetic::Remainder, right),
            B::StringConcat => Ok(Expr::Function(Function::Append, self.all([left, right])?)),
            B::Arrow => self.arrow(left, Function::Member, right),
            B::LongArrow => self.arrow(left, Function::MemberText, right),
            B::AtArrow => self.containment(left, right),
            B::ArrowAt => self.containment(right, left),
            B::PGRegexMatch | B::PGRegexIMatch | B::PGRegexNotMatch | B::PGRegexNotIMatch => {
                let mut all = self.all([left, right])?;
                let ignores_case = matches!(operator, B::PGRegexIMatch | B::PGRegexNotIMatch);
                all.extend(ignores_case.then(|| Expr::Literal(Value::Text("i".to_owned()))));
                let test = self.checked(Operation::Regex(RegexFunction::Like), all)?;
                let is_negated = matches!(operator, B::PGRegexNotMatch | B::PGRegexNotIMatch);
                Ok(if is_negated { Expr::Operator(Operator::Not, vec![test]) } else { test })
            }
            other => self.unknown_operator(other),
        }
    }

    fn arithmetic(&mut self, left: &Ast, arithmetic: Arithmetic, right: &Ast) -> Result<Expr> {
        Ok(Expr::Operator(Operator::Arithmetic(arithmetic), self.all([left, right])?))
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

/// The comparison that an operator stands for.
pub(super) fn comparison(operator: &BinaryOperator) -> Option<Comparison> {
    Some(match operator {
        BinaryOperator::Eq => Comparison::Equal,
        BinaryOperator::NotEq => Comparison::NotEqual,
        BinaryOperator::Lt => Comparison::Less,
        BinaryOperator::LtEq => Comparison::LessOrEqual,
        BinaryOperator::Gt => Comparison::Greater,
        BinaryOperator::GtEq => Comparison::GreaterOrEqual,
        _ => return None,
    })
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
        Ast::Collate { .. } => ("COLLATE", "text compares by code point; use LOWER to ignore case"),
        Ast::Tuple(_) => ("a list in parentheses", "write its expressions one by one"),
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
