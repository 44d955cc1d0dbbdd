//! A sum from which terms can be taken again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Value;
use super::decimal::Decimal;
use super::error::ValueError;
use super::interval::Interval;

/// The state of SUM and AVG. It is exact, also for floating-point terms, so the result depends only
/// on the terms that remain, and not on their order or on those that were subtracted.
///
/// This is a stored form: add no fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sum {
    count: i64,
    integers: i128,
    /// Absent while all terms are integers, which keeps the usual group small.
    others: Option<Box<NonIntegerTerms>>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct NonIntegerTerms {
    /// The number of terms of each kind. The last kind is that of the result.
    counts: BTreeMap<Kind, i64>,
    /// The numbers, and the milliseconds of the intervals.
    total: Decimal,
    interval: [i128; 3],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Kind {
    Interval,
    Decimal { scale: i64 },
    Float,
}

impl Sum {
    /// Checks that a value can be a term.
    pub(crate) fn check(value: &Value) -> Result<(), ValueError> {
        match value.to_number() {
            Ok(number) if !number.is_finite() => Err(ValueError::NotFinite),
            Err(_) if *value != Value::Null => Err(ValueError::NotSummable(value.type_name())),
            _ => Ok(()),
        }
    }

    pub(crate) fn add(&mut self, value: &Value) {
        self.apply(value, 1);
    }

    pub(crate) fn subtract(&mut self, value: &Value) {
        self.apply(value, -1);
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.count += other.count;
        self.integers += other.integers;
        if let Some(more) = &other.others {
            let own = self.others.get_or_insert_default();
            more.counts.iter().for_each(|(kind, count)| own.count(*kind, *count));
            own.add(&more.total, more.interval);
        }
    }

    /// The sum; NULL without terms.
    pub(crate) fn total(&self) -> Value {
        if self.count == 0 {
            return Value::Null;
        }
        let integers = || Decimal::new(self.integers, 0);
        let others = self.others.as_deref();
        let Some((others, (kind, count))) =
            others.zip(others.and_then(|o| o.counts.last_key_value()))
        else {
            return self
                .integers
                .try_into()
                .map_or_else(|_| Value::Decimal(integers()), Value::Int);
        };
        let total = others.total.plus(&integers());
        match (*kind, Interval::of_parts(others.interval)) {
            (Kind::Interval, Ok(interval)) if *count == self.count => Value::Interval(interval),
            (Kind::Interval, _) => Value::Decimal(total.trimmed()),
            (Kind::Decimal { scale }, _) if scale == total.scale() => Value::Decimal(total),
            (Kind::Decimal { scale }, _) => Value::Decimal(total.round(scale)),
            (Kind::Float, _) => Value::Float(total.to_float()),
        }
    }

    /// The mean; NULL without terms.
    pub(crate) fn average(&self) -> Value {
        let count = self.count as f64;
        let mean = match self.total() {
            Value::Float(total) => Ok(Value::Float(total / count)),
            Value::Interval(total) => total.scaled(|part| part / count).map(Value::Interval),
            total => (total.to_decimal())
                .and_then(|total| total.divided(&Decimal::new(self.count, 0)).map(Value::Decimal)),
        };
        mean.unwrap_or_default()
    }

    fn apply(&mut self, value: &Value, sign: i64) {
        let (kind, term) = match value {
            Value::Int(term) => {
                self.count += sign;
                self.integers += i128::from(*term) * i128::from(sign);
                return;
            }
            Value::Decimal(term) => (Kind::Decimal { scale: term.scale() }, Some(term.clone())),
            Value::Float(term) => (Kind::Float, Decimal::of_float(*term)),
            Value::Real(term) => (Kind::Float, Decimal::of_float((*term).into())),
            Value::Interval(term) => (Kind::Interval, Some(Decimal::new(term.length(), 3))),
            other => return other.to_number().iter().for_each(|term| self.apply(term, sign)),
        };
        let Some(term) = term else { return };
        let parts = if let Value::Interval(interval) = value { interval.parts() } else { [0; 3] };
        let others = self.others.get_or_insert_default();
        let term = if sign < 0 { term.negated() } else { term };
        others.add(&term, parts.map(|part| part * i128::from(sign)));
        others.count(kind, sign);
        self.count += sign;
    }
}

impl NonIntegerTerms {
    fn add(&mut self, term: &Decimal, parts: [i128; 3]) {
        self.total = self.total.plus(term);
        self.interval = std::array::from_fn(|part| self.interval[part] + parts[part]);
    }

    fn count(&mut self, kind: Kind, change: i64) {
        let count = self.counts.entry(kind).or_default();
        *count += change;
        if *count == 0 {
            self.counts.remove(&kind);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subtracted_term_leaves_no_trace() {
        let exact = |text| Value::parse_number(text).expect("a number");
        let mut sum = Sum::default();
        [exact("1.50"), exact("2"), Value::Null].iter().for_each(|term| sum.add(term));
        for passing in [exact("0.00001"), Value::Float(1e300), Value::Int(i64::MAX)] {
            sum.add(&passing);
            sum = crate::wire::decode(&crate::wire::encode(&sum)).expect("a stored sum");
            sum.subtract(&passing);
            assert_eq!(sum.total().to_text(), "3.50");
            assert_eq!(sum.average().to_text(), "1.7500000000000000");
        }
    }
}
