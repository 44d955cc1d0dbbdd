//! Converts values that meet a time or an interval, so that RFC 3339 text works wherever epoch
//! milliseconds do.

use sprawl_core::streams::expression::{Arithmetic, CastTarget, Function, Operator, parse_time};
use sprawl_core::streams::plan::Column;
use sprawl_core::streams::{Expr, Value};
use sqlparser::ast::{self, BinaryOperator};

use super::{Binder, Slot};
use crate::error::{Result, quoted, refuse};

const TO_TIME: Operator = Operator::Cast(CastTarget::Timestamp);

impl Binder<'_> {
    /// Whether an expression is known to be a time.
    pub(crate) fn is_time(&self, expr: &Expr) -> bool {
        match expr {
            Expr::Operator(TO_TIME | Operator::TryCast(CastTarget::Timestamp), _)
            | Expr::Function(Function::DateTrunc(_), _) => true,
            Expr::Operator(Operator::Arithmetic(Arithmetic::Add), operands) => {
                operands.iter().any(|operand| self.is_time(operand))
            }
            Expr::Operator(Operator::Arithmetic(Arithmetic::Subtract), operands) => {
                self.is_time(&operands[0]) && !self.is_time(&operands[1])
            }
            _ => matches!(
                self.slot(expr),
                Some(Slot::Input(_, Column::Timestamp) | Slot::WindowStart | Slot::WindowEnd)
            ),
        }
    }

    /// Converts an expression to a time. A `_timestamp` stays a bare column.
    pub(crate) fn to_time(&self, expr: Expr) -> Result<Expr> {
        let operand = match expr {
            Expr::Literal(Value::Text(text)) => match parse_time(&text) {
                Some(time) => Expr::Literal(Value::Int(time)),
                None => {
                    let hint = "write a time as '2025-01-31T12:00:00Z' or '2025-01-31'";
                    return refuse(self.at, format!("{} is not a valid time", quoted(&text)), hint);
                }
            },
            Expr::Operator(TO_TIME, _) => return Ok(expr),
            Expr::Column(_) if self.is_time(&expr) => return Ok(expr),
            other => other,
        };
        Ok(Expr::Operator(TO_TIME, vec![operand]))
    }

    /// Converts the operands of a difference that is compared with an interval.
    pub(super) fn subtract_times(&self, expr: &mut Expr) -> Result<()> {
        if let Expr::Operator(Operator::Arithmetic(Arithmetic::Subtract), operands) = expr {
            for operand in operands.iter_mut() {
                *operand = self.to_time(operand.clone())?;
            }
        }
        Ok(())
    }

    /// Converts the operands of a comparison or a subtraction to times if one of them is a time.
    pub(super) fn align_times(&self, operands: Vec<Expr>) -> Result<Vec<Expr>> {
        if !operands.iter().any(|operand| self.is_time(operand)) {
            return Ok(operands);
        }
        let align = |operand| match operand {
            Expr::Literal(Value::Int(_) | Value::Float(_)) => Ok(operand),
            operand if self.is_time(&operand) => Ok(operand),
            operand => self.to_time(operand),
        };
        operands.into_iter().map(align).collect()
    }
}

/// Removes the conversion to a time around an expression.
pub(crate) fn without_time_cast(expr: &Expr) -> &Expr {
    if let Expr::Operator(TO_TIME, operands) = expr { &operands[0] } else { expr }
}

/// Whether an expression is an INTERVAL, or arithmetic that yields one.
pub(super) fn is_interval(expr: &ast::Expr) -> bool {
    match expr {
        ast::Expr::Interval(_) => true,
        ast::Expr::Nested(expr) | ast::Expr::UnaryOp { expr, .. } => is_interval(expr),
        ast::Expr::BinaryOp { left, op, right } => match op {
            BinaryOperator::Plus | BinaryOperator::Minus => is_interval(left) && is_interval(right),
            BinaryOperator::Multiply => is_interval(left) || is_interval(right),
            BinaryOperator::Divide => is_interval(left) && !is_interval(right),
            _ => false,
        },
        _ => false,
    }
}
