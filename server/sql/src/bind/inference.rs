//! The type that an expression has for every row, or `Any` if the rows decide it.

use sprawl_core::streams::expression::{
    Arithmetic, Function, Operation, Operator, RegexFunction, TimeField,
};
use sprawl_core::streams::plan::{AggregateFunction, Column};
use sprawl_core::streams::{DataType as T, Expr, Value};

use super::aggregates::is_list;
use super::{Binder, Slot};

const DECIMAL: T = T::Decimal(None);
/// The precision of computed decimals: the most that many readers of Avro and Parquet take.
pub(super) const WIDE_DIGITS: u16 = 38;

impl Binder<'_> {
    /// The type of an expression.
    pub(crate) fn type_of(&self, expr: &Expr) -> T {
        match expr {
            Expr::Literal(value) => of_value(value),
            Expr::Column(index) => self.of_slot(&self.slots[*index as usize]),
            Expr::Custom(..) => T::Any,
            Expr::Operator(operator, all) | Expr::Typed(Operation::Operator(operator), all) => {
                self.of_operator(*operator, all)
            }
            Expr::Function(function, all) | Expr::Typed(Operation::Function(function), all) => {
                self.of_function(*function, all)
            }
            Expr::Typed(
                Operation::Cast(to) | Operation::TryCast(to) | Operation::ToArray(to),
                _,
            ) => *to,
            Expr::Typed(Operation::Merge, _) => T::Json,
            Expr::Typed(Operation::Contains | Operation::Any(_) | Operation::All(_), _) => T::Bool,
            Expr::Typed(Operation::Md5 | Operation::ArrayToString | Operation::JsonText, _) => {
                T::Text
            }
            Expr::Typed(Operation::EnumRank, _) => T::Int,
            Expr::Typed(Operation::EnumLabel, _) => T::Other,
            Expr::Typed(Operation::Variance, _) => DECIMAL,
            Expr::Typed(Operation::DateBin, all) if self.type_of(&all[1]) == T::Timestamp => {
                T::Timestamp
            }
            Expr::Typed(Operation::DateBin, _) => T::TimestampTz,
            Expr::Typed(operation, all) => match (operation, self.type_of(&all[0])) {
                (Operation::Negate | Operation::Shortest, own) if !own.is_time() => own,
                (Operation::AtTimeZone, T::Timestamp) => T::TimestampTz,
                (Operation::AtTimeZone, T::TimestampTz | T::Date) => T::Timestamp,
                (Operation::Regex(RegexFunction::Like), _) => T::Bool,
                (Operation::Regex(RegexFunction::Match | RegexFunction::Split), _) => T::TextArray,
                (Operation::Regex(_), _) | (Operation::Element, T::TextArray) => T::Text,
                _ => T::Any,
            },
        }
    }

    /// The common type of the expressions that are not the constant NULL.
    pub(super) fn common_type<'e>(&self, all: impl IntoIterator<Item = &'e Expr>) -> Option<T> {
        let present = all.into_iter().filter(|one| **one != Expr::Literal(Value::Null));
        present.map(|one| self.type_of(one)).reduce(T::common)
    }

    fn of_slot(&self, slot: &Slot) -> T {
        use AggregateFunction::{Count, CountDistinct, Max, Min, Sum};
        match slot {
            Slot::Input(_, column) if column.message_part().is_some() => T::Any,
            Slot::Aggregate(call) if is_list(call) => T::Json,
            Slot::Input(_, Column::Typed(field)) => field.data_type,
            Slot::Input(_, Column::DecodedKey) => T::Text,
            Slot::Input(_, Column::Partition | Column::Offset | Column::Ordinal) => T::BigInt,
            Slot::Input(_, Column::Timestamp) | Slot::WindowStart | Slot::WindowEnd => {
                T::TimestampTz
            }
            Slot::Input(..) => T::Any,
            Slot::Aggregate(call) => match (call.function, self.type_of(&call.argument)) {
                (Count | CountDistinct, _) => T::BigInt,
                (Min | Max, own) | (_, own @ T::Interval) => own,
                (_, T::Real | T::Double) => T::Double,
                (Sum, own) if own.is_integer() => T::BigInt,
                (Sum, own @ T::Decimal(_)) => of_decimals(own, Arithmetic::Add, own),
                (_, own) if own.is_number() => DECIMAL,
                _ => T::Any,
            },
        }
    }

    fn of_operator(&self, operator: Operator, all: &[Expr]) -> T {
        match operator {
            Operator::Arithmetic(arithmetic) => {
                match (self.type_of(&all[0]), self.type_of(&all[1])) {
                    // A difference of untyped values may be an interval, and not a time.
                    (T::Any, _) if all[0].operator().is_some() => T::Any,
                    (_, T::Any) if all[1].operator().is_some() => T::Any,
                    (left, right) => of_arithmetic(left, arithmetic, right),
                }
            }
            Operator::Case | Operator::CaseOf | Operator::Coalesce => {
                let results = (0..all.len()).filter(|index| is_result(operator, *index, all.len()));
                self.common_type(results.map(|index| &all[index])).unwrap_or(T::Any)
            }
            _ => T::Bool,
        }
    }

    fn of_function(&self, function: Function, all: &[Expr]) -> T {
        use Function as F;
        match function {
            F::NullIf | F::Abs => self.type_of(&all[0]),
            F::Greatest | F::Least | F::Mod => self.common_type(all).unwrap_or(T::Any),
            F::Like | F::ILike | F::StartsWith | F::EndsWith => T::Bool,
            F::Length | F::OctetLength | F::Position | F::JsonArrayLength => T::Int,
            F::Extract(TimeField::Second | TimeField::Epoch)
                if self.type_of(&all[0]) != T::Date =>
            {
                T::Decimal(Some((WIDE_DIGITS, 6)))
            }
            F::Extract(TimeField::Millisecond) => T::Decimal(Some((WIDE_DIGITS, 3))),
            F::Extract(_) | F::Sign => T::Decimal(Some((WIDE_DIGITS, 0))),
            F::Round | F::Ceil | F::Floor | F::Trunc => match self.type_of(&all[0]) {
                T::Real | T::Double => T::Double,
                T::Any | T::Json => T::Any,
                T::Decimal(Some((digits, _))) if digits > WIDE_DIGITS => DECIMAL,
                _ => of_rounded(all.get(1)),
            },
            F::Power | F::Sqrt | F::Exp | F::Ln | F::Log10 | F::Log2 => match self.common_type(all)
            {
                Some(T::Decimal(_)) => DECIMAL,
                Some(own) if own.is_number() => T::Double,
                _ => T::Any,
            },
            F::DateTrunc(_) if all.len() == 1 && self.type_of(&all[0]) == T::Timestamp => {
                T::Timestamp
            }
            F::DateTrunc(_) => T::TimestampTz,
            F::Member => T::Any,
            F::JsonArray | F::JsonObject => T::Json,
            _ => T::Text,
        }
    }
}

/// Whether the operand at an index can be the result of a CASE or a COALESCE.
pub(super) fn is_result(operator: Operator, index: usize, count: usize) -> bool {
    match operator {
        Operator::Case => index % 2 == 1 || index == count - 1,
        Operator::CaseOf => index > 0 && index.is_multiple_of(2) || index == count - 1,
        other => other == Operator::Coalesce,
    }
}

fn of_value(value: &Value) -> T {
    match value {
        Value::Null => T::Any,
        Value::Bool(_) => T::Bool,
        Value::Int(number) if i32::try_from(*number).is_ok() => T::Int,
        Value::Int(_) => T::BigInt,
        Value::Float(_) => T::Double,
        Value::Real(_) => T::Real,
        Value::Decimal(_) => DECIMAL,
        Value::Text(_) => T::Text,
        Value::Json(_) | Value::Tagged(_) => T::Json,
        Value::Date(_) => T::Date,
        Value::Timestamp(time) if time.has_zone => T::TimestampTz,
        Value::Timestamp(_) => T::Timestamp,
        Value::Interval(_) => T::Interval,
    }
}

/// A rounded decimal has a fixed scale if its number of places is a constant.
fn of_rounded(places: Option<&Expr>) -> T {
    let scale = match places {
        None => Some(0),
        Some(Expr::Literal(Value::Int(places))) => u16::try_from(*places).ok(),
        Some(_) => None,
    };
    T::Decimal(scale.filter(|scale| *scale <= WIDE_DIGITS / 2).map(|scale| (WIDE_DIGITS, scale)))
}

/// The scale of a result is fixed if those of the operands are, except for a quotient.
fn of_decimals(left: T, operator: Arithmetic, right: T) -> T {
    let size = |own| if let T::Decimal(size) = own { size } else { Some((0, 0)) };
    T::Decimal(size(left).zip(size(right)).and_then(|(left, right)| {
        let scale = match operator {
            Arithmetic::Divide => return None,
            Arithmetic::Multiply => left.1.saturating_add(right.1),
            _ => left.1.max(right.1),
        };
        let fits = left.0.max(right.0) <= WIDE_DIGITS && scale <= WIDE_DIGITS / 2;
        fits.then_some((WIDE_DIGITS, scale))
    }))
}

/// Integers are computed in 64 bits. A cast around the operation gives it a narrower type.
fn of_arithmetic(left: T, operator: Arithmetic, right: T) -> T {
    use Arithmetic::{Add, Divide, Multiply, Subtract};
    match (left, operator, right) {
        _ if left.is_integer() && right.is_integer() => T::BigInt,
        _ if left.is_number() && right.is_number() => match left.common(right) {
            T::Real if left != right => T::Double,
            T::Decimal(_) => of_decimals(left, operator, right),
            common => common,
        },
        (T::Date, Subtract, T::Date) => T::Int,
        (T::Any | T::Text | T::Json, Subtract, T::Date) => T::Any,
        (_, Subtract, _) if right.is_time() => T::Interval,
        (T::Interval, Add | Subtract, T::Interval) => T::Interval,
        (time, Add | Subtract, T::Interval) | (T::Interval, Add, time) => match time {
            T::Date | T::Timestamp => T::Timestamp,
            _ => T::TimestampTz,
        },
        (time, Add | Subtract, count) | (count, Add, time)
            if time.is_time() && count.is_number() =>
        {
            time
        }
        (T::Interval, Multiply, _) | (_, Multiply, T::Interval) => T::Interval,
        (T::Interval, Divide, _) if right.is_number() => T::Interval,
        _ => T::Any,
    }
}
