//! Converts values that meet a time or an interval, so that RFC 3339 text works wherever epoch
//! milliseconds do.

use sprawl_core::streams::expression::{Arithmetic, Function, Operation, Operator, TimeField};
use sprawl_core::streams::plan::Column;
use sprawl_core::streams::{DataType, Expr, Value};
use sqlparser::ast::{self, BinaryOperator};

use super::{Binder, Slot, literal};
use crate::error::{Result, quoted, refuse};

/// The parts of a pattern of `TO_CHAR`, with their notation in `FORMAT_TIMESTAMP`.
const PATTERNS: [(&str, &str); 15] = [
    ("YYYY", "%Y"),
    ("MM", "%m"),
    ("DDD", "%j"),
    ("DD", "%d"),
    ("HH24", "%H"),
    ("MI", "%M"),
    ("SS", "%S"),
    ("MS", "%L"),
    ("IW", "%V"),
    ("ID", "%u"),
    (" ", " "),
    ("-", "-"),
    (":", ":"),
    ("/", "/"),
    (".", "."),
];

impl Binder<'_> {
    /// Whether an expression is known to be a time.
    pub(crate) fn is_time(&self, expr: &Expr) -> bool {
        self.type_of(expr).is_time()
    }

    /// Binds `TO_CHAR(time, 'pattern')` as `FORMAT_TIMESTAMP`.
    pub(super) fn formatted_time(&self, mut arguments: Vec<Expr>) -> Result<Expr> {
        const HINT: &str = "write a time, and a constant with YYYY MM DDD DD HH24 MI SS MS IW ID";
        arguments[0] = self.count_as_time(arguments[0].clone());
        let own = self.type_of(&arguments[0]);
        let pattern = if own.is_time() || own == DataType::Any { arguments.pop() } else { None };
        let Some(Expr::Literal(Value::Text(pattern))) = pattern else {
            return refuse(self.at, "this form of TO_CHAR is not supported", HINT);
        };
        let mut rest = pattern.as_str();
        let mut format = String::new();
        while !rest.is_empty() {
            // SSSS is the seconds since midnight.
            let known = PATTERNS
                .iter()
                .find(|(word, _)| rest.starts_with(word) && !rest.starts_with("SSSS"));
            let Some((word, translation)) = known else {
                return refuse(self.at, format!("TO_CHAR does not support {}", quoted(rest)), HINT);
            };
            format.push_str(translation);
            rest = &rest[word.len()..];
        }
        arguments.push(Expr::Literal(Value::Text(format)));
        Ok(Expr::Function(Function::FormatTimestamp, arguments))
    }

    /// Converts an expression to a time. A `_timestamp` stays a bare column.
    pub(crate) fn to_time(&self, expr: Expr) -> Result<Expr> {
        if self.is_time(&expr) { Ok(expr) } else { self.typed_cast(expr, DataType::TimestampTz) }
    }

    /// Converts the operands of a difference that is compared with an interval.
    pub(super) fn subtract_times(&self, expr: &mut Expr) -> Result<()> {
        if let Some((Operator::Arithmetic(Arithmetic::Subtract), _)) = expr.operator() {
            for operand in expr.operands_mut() {
                *operand = match self.type_of(operand) {
                    DataType::Interval => continue,
                    DataType::Date => self.typed_cast(operand.clone(), DataType::Timestamp)?,
                    _ => self.to_time(self.count_as_time(operand.clone()))?,
                };
            }
        }
        Ok(())
    }

    /// Decides whether the offsets of `TIMESTAMP` constants count. They do beside a value that
    /// PostgreSQL would not have as a time. All others are dropped, at the latest when the whole
    /// expression is bound.
    pub(super) fn align_offsets(&self, mut operands: Vec<Expr>) -> Vec<Expr> {
        let lacks_zone =
            |one: &Expr| matches!(self.type_of(one), DataType::Date | DataType::Timestamp);
        let is_local = |node: &Expr| match node {
            Expr::Column(_)
            | Expr::Typed(Operation::AtTimeZone | Operation::Cast(DataType::Date), _) => {
                lacks_zone(node)
            }
            _ => false,
        };
        if !operands.iter().any(|one| one.nodes().any(|node| local_reading(node).is_some())) {
            return operands;
        }
        let mut others: Vec<&Expr> = operands.iter().collect();
        others.retain(|one| self.slots_in(one).next().is_some());
        others.retain(|one| self.type_of(one) != DataType::Bool);
        if others.is_empty() {
            return operands;
        }
        let is_untyped = |one: &&Expr| {
            let own = self.type_of(one);
            !own.is_time() && own != DataType::Interval || self.reads_untyped_time(one)
        };
        let counts = others.iter().any(is_untyped)
            && !others.iter().any(|one| one.nodes().any(is_local) && lacks_zone(one));
        for one in operands.iter_mut().filter(|one| self.is_time(one)) {
            if counts { apply_offsets(one) } else { drop_offsets(one) }
        }
        operands
    }

    /// Whether a time comes from an untyped field, from text, or from a message or a window.
    fn reads_untyped_time(&self, expr: &Expr) -> bool {
        expr.nodes().any(|node| match (node, self.slot(node)) {
            (_, Some(Slot::Aggregate(call))) => self.reads_untyped_time(&call.argument),
            (_, Some(Slot::Input(_, Column::Typed(field)))) => field.data_type == DataType::Any,
            (Expr::Typed(Operation::Cast(DataType::Timestamp), all), _) => {
                !self.is_time(&all[0]) && self.slots_in(node).next().is_some()
            }
            (_, slot) => slot.is_some(),
        })
    }
}

/// Writes a whole part of a time without a fraction, because consumers read it into an integer.
pub(super) fn for_output(expr: Expr) -> Expr {
    use TimeField::{Epoch, Millisecond, Second};
    let has_fraction = match &expr {
        Expr::Typed(Operation::Function(Function::Extract(Second | Millisecond | Epoch)), _) => {
            true
        }
        Expr::Typed(Operation::Cast(DataType::Double), part) => {
            matches!(part[0], Expr::Typed(Operation::Function(Function::Extract(_)), _))
        }
        _ => false,
    };
    if has_fraction { Expr::Typed(Operation::Shortest, vec![expr]) } else { expr }
}

/// Drops the offset from a constant that is read as a timestamp without a zone, as PostgreSQL does.
pub(super) fn without_offset(expr: Expr, target: DataType) -> Expr {
    if let (Expr::Literal(Value::Text(text)), DataType::Timestamp) = (&expr, target)
        && let Some((start, clock)) = text.split_once(':')
        && let Some((clock, _)) = clock.split_once(['+', '-', ' '])
        && literal::evaluate(&Expr::Typed(Operation::Cast(target), vec![expr.clone()])).is_ok()
    {
        return Expr::Literal(Value::Text(format!("{start}:{clock}")));
    }
    expr
}

/// The value that a quoted constant with a cast to `TIMESTAMP` has without its offset.
pub(super) fn local_reading(expr: &Expr) -> Option<Value> {
    let Expr::Typed(
        cast @ (Operation::Cast(DataType::Timestamp) | Operation::TryCast(DataType::Timestamp)),
        operands,
    ) = expr
    else {
        return None;
    };
    let [text @ Expr::Literal(Value::Text(_))] = &operands[..] else { return None };
    let local = without_offset(text.clone(), DataType::Timestamp);
    literal::evaluate(&Expr::Typed(*cast, vec![local])).ok().filter(|time| *time != Value::Null)
}

fn apply_offsets(expr: &mut Expr) {
    match local_reading(expr).and_then(|_| literal::evaluate(expr).ok()) {
        Some(instant) => *expr = Expr::Literal(instant),
        None => expr.operands_mut().iter_mut().for_each(apply_offsets),
    }
}

/// Reads the `TIMESTAMP` constants that still have an offset as PostgreSQL does.
pub(super) fn drop_offsets(expr: &mut Expr) {
    match local_reading(expr) {
        Some(local) => *expr = Expr::Literal(local),
        None => expr.operands_mut().iter_mut().for_each(drop_offsets),
    }
}

/// Removes the conversion to a time around an expression.
pub(crate) fn without_time_cast(expr: &Expr) -> &Expr {
    match expr {
        Expr::Typed(Operation::Cast(DataType::Timestamp | DataType::TimestampTz), operands) => {
            without_time_cast(&operands[0])
        }
        other => other,
    }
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
