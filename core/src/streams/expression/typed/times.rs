//! Functions on dates, timestamps and intervals.

use jiff::tz::{Offset, TimeZone};

use crate::streams::expression::{TimeField, calendar};
use crate::streams::row_type::DataType;
use crate::streams::value::{
    DAY, Decimal, HOUR, Interval, MINUTE, SECOND, Timestamp, Value, ValueError, time_zone,
};

type Outcome = Result<Value, ValueError>;

const NO_SUCH_FIELD: ValueError = ValueError::Undefined("the value has no such part");

/// Returns a field as a decimal. Seconds have a fraction, and the smaller fields include them.
pub(super) fn extract(value: &Value, field: TimeField) -> Outcome {
    let micros = match value {
        Value::Interval(interval) => interval.micros,
        Value::Date(_) if is_clock_field(field) => return Err(NO_SUCH_FIELD),
        other => other.to_timestamp()?.finite()?,
    };
    let is_interval = matches!(value, Value::Interval(_));
    let in_minute = if is_interval { micros % MINUTE } else { micros.rem_euclid(MINUTE) };
    let number = match (field, value) {
        (TimeField::Second, _) => Decimal::new(in_minute, 6),
        (TimeField::Millisecond, _) => Decimal::new(in_minute, 3),
        (TimeField::Microsecond, _) => Decimal::new(in_minute, 0),
        (_, Value::Interval(interval)) => interval_field(*interval, field)?,
        (TimeField::Epoch, Value::Date(_)) => Decimal::new(micros / SECOND, 0),
        (TimeField::Epoch, _) => Decimal::new(micros, 6),
        _ => Decimal::new(calendar::extract(micros.div_euclid(1000), field), 0),
    };
    Ok(Value::Decimal(number))
}

/// Returns the start of the unit that holds a time, in a zone or else in UTC.
pub(super) fn truncate(value: &Value, unit: TimeField, zone: Option<&Value>) -> Outcome {
    let start = |time: Timestamp| match (unit, time.finite()) {
        (TimeField::Microsecond, _) | (_, Err(_)) => Ok(time.micros),
        (_, Ok(micros)) => (calendar::truncate(micros.div_euclid(1000), unit).ok())
            .and_then(|millis| millis.checked_mul(1000))
            .ok_or(ValueError::OutOfRange(DataType::Timestamp)),
    };
    let time = timestamp(value)?;
    let Some(zone) = zone.map(find_zone).transpose()? else {
        return Ok(Value::Timestamp(Timestamp::new(start(time)?, time.has_zone)));
    };
    let local = Timestamp::new(time.micros, true).at_zone(&zone)?;
    // An hour that the clocks repeat keeps its own offset.
    Ok(Value::Timestamp(match is_clock_field(unit) {
        true => Timestamp::new(time.micros - (local.micros - start(local)?), true),
        false => Timestamp::new(start(local)?, false).at_zone(&zone)?,
    }))
}

/// Returns the start of the period that holds a time. One of the periods starts at `origin`.
pub(super) fn bin(stride: &Value, time: &Value, origin: &Value) -> Outcome {
    let stride = match stride.cast(DataType::Interval)? {
        Value::Interval(stride) if stride.months == 0 && stride.length() > 0 => stride.length(),
        _ => return Err(ValueError::Undefined("the stride must be positive, and have no months")),
    };
    let time = timestamp(time)?;
    let Ok(micros) = time.finite().map(i128::from) else { return Ok(Value::Timestamp(time)) };
    let origin = i128::from(origin.to_timestamp()?.finite()?);
    let start = i64::try_from(micros - (micros - origin).rem_euclid(stride));
    let start = start.map_err(|_| ValueError::OutOfRange(DataType::Timestamp))?;
    Ok(Value::Timestamp(Timestamp::new(start, time.has_zone)))
}

pub(super) fn at_zone(value: &Value, zone: &Value) -> Outcome {
    timestamp(value)?.at_zone(&find_zone(zone)?).map(Value::Timestamp)
}

/// PostgreSQL's functions take a date as an instant.
fn timestamp(value: &Value) -> Result<Timestamp, ValueError> {
    let time = value.to_timestamp()?;
    Ok(Timestamp::new(time.micros, time.has_zone || matches!(value, Value::Date(_))))
}

fn find_zone(zone: &Value) -> Result<TimeZone, ValueError> {
    let found = match zone {
        Value::Text(name) => time_zone(name),
        Value::Interval(Interval { months: 0, days: 0, micros, .. }) => {
            let seconds = i32::try_from(micros / SECOND).ok();
            seconds.and_then(|seconds| Offset::from_seconds(seconds).ok()).map(TimeZone::fixed)
        }
        _ => None,
    };
    found.ok_or_else(|| ValueError::UnknownZone(zone.describe()))
}

fn is_clock_field(field: TimeField) -> bool {
    use TimeField::{Hour, Microsecond, Millisecond, Minute, Second};
    matches!(field, Hour | Minute | Second | Millisecond | Microsecond)
}

fn interval_field(interval: Interval, field: TimeField) -> Result<Decimal, ValueError> {
    let Interval { months, days, micros, .. } = interval;
    Ok(match field {
        TimeField::Year => Decimal::new(months / 12, 0),
        TimeField::Month => Decimal::new(months % 12, 0),
        TimeField::Day => Decimal::new(days, 0),
        TimeField::Hour => Decimal::new(micros / HOUR, 0),
        TimeField::Minute => Decimal::new(micros % HOUR / MINUTE, 0),
        TimeField::Epoch => {
            // A year has 365.25 days here, which is 5.25 more than twelve months have.
            let surplus = i128::from(months / 12) * i128::from(DAY * 21 / 4);
            Decimal::new(interval.length() + surplus, 6)
        }
        _ => return Err(NO_SUCH_FIELD),
    })
}
