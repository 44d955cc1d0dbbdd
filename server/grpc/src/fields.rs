//! Conversion of the field types that several services share.

use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use prost_types::{Duration as ProtoDuration, Timestamp};
use sprawl_core::ids::{Offset, SubscriptionId, TopicName};
use sprawl_core::time::WallTime;
use sprawl_server_formats::duration::SPAN_MAX;

use crate::call::Call;
use crate::error::{CallError, CallResult};

/// The last second of the year 9999, the end of the range of a `Timestamp`.
const TIMESTAMP_SECONDS_MAX: u64 = 253_402_300_799;

/// Parses the name of a topic, subscription or group.
pub(crate) fn name<T: FromStr<Err: Display>>(field: &str, text: &str) -> CallResult<T> {
    text.parse().map_err(|error| CallError::invalid(field, error))
}

/// Parses the field `topic` of a call that reads or manages the topic.
pub(crate) fn topic(call: &Call, text: &str) -> CallResult<TopicName> {
    call.service
        .topics()
        .topic_name(&call.caller, text)
        .map_err(|error| CallError::invalid("topic", error))
}

/// Parses the id of a subscription or of a group's member.
pub(crate) fn consumer(field: &str, text: &str) -> CallResult<SubscriptionId> {
    SubscriptionId::parse_consumer(text).map_err(|error| CallError::invalid(field, error))
}

pub(crate) fn offset(field: &str, number: u64) -> CallResult<Offset> {
    Offset::try_from(number).map_err(|error| CallError::invalid(field, error))
}

/// Validates a duration, and rounds it down to milliseconds, as the broker stores it.
pub(crate) fn duration(field: &str, given: ProtoDuration) -> CallResult<Duration> {
    let span = milliseconds(given.seconds, given.nanos).map(Duration::from_millis);
    let span = span.filter(|span| *span <= SPAN_MAX);
    span.ok_or_else(|| CallError::invalid(field, "must be a duration from 0 to 100 years"))
}

pub(crate) fn optional_duration(
    field: &str,
    given: Option<ProtoDuration>,
) -> CallResult<Option<Duration>> {
    given.map(|given| duration(field, given)).transpose()
}

pub(crate) fn time(field: &str, given: Timestamp) -> CallResult<WallTime> {
    let millis = milliseconds(given.seconds, given.nanos);
    let time = millis.filter(|millis| millis / 1_000 <= TIMESTAMP_SECONDS_MAX).map(WallTime);
    time.ok_or_else(|| CallError::invalid(field, "must be a time from 1970 to 9999"))
}

pub(crate) fn proto_duration(span: Duration) -> ProtoDuration {
    let seconds = i64::try_from(span.as_secs()).unwrap_or(i64::MAX);
    ProtoDuration { seconds, nanos: span.subsec_nanos().cast_signed() }
}

/// Converts a time. One beyond the range of a `Timestamp` becomes its end.
pub(crate) fn timestamp(time: WallTime) -> Timestamp {
    let seconds = (time.0 / 1_000).min(TIMESTAMP_SECONDS_MAX).cast_signed();
    Timestamp { seconds, nanos: (time.0 % 1_000) as i32 * 1_000_000 }
}

pub(crate) fn texts(items: impl IntoIterator<Item: ToString>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}

/// The `clear` field of an update: the names of the settings to remove.
pub(crate) struct Cleared<'a>(&'a [String]);

impl<'a> Cleared<'a> {
    /// Clears nothing.
    pub(crate) const NONE: Self = Self(&[]);

    /// Checks that each name is one of `known`.
    pub(crate) fn new(names: &'a [String], known: &[&str]) -> CallResult<Self> {
        match names.iter().find(|name| !known.contains(&name.as_str())) {
            None => Ok(Self(names)),
            Some(name) => {
                let reason = format!("expected one of {}, got '{name}'", known.join(", "));
                Err(CallError::invalid("clear", reason))
            }
        }
    }

    /// Returns `None` for a setting that is omitted, and `Some(None)` for one that is cleared.
    pub(crate) fn patch<T>(&self, field: &str, value: Option<T>) -> CallResult<Option<Option<T>>> {
        match (self.0.iter().any(|name| name == field), value) {
            (true, Some(_)) => Err(CallError::invalid(field, "cannot be both set and cleared")),
            (true, None) => Ok(Some(None)),
            (false, value) => Ok(value.map(Some)),
        }
    }
}

fn milliseconds(seconds: i64, nanos: i32) -> Option<u64> {
    let fraction = u64::try_from(nanos).ok().filter(|nanos| *nanos < 1_000_000_000)? / 1_000_000;
    u64::try_from(seconds).ok()?.checked_mul(1_000)?.checked_add(fraction)
}
