//! Validation of a subscription's delivery settings.

use std::ops::RangeInclusive;
use std::time::Duration;

use sprawl_core::cluster::subscription::{
    BACKOFF_STEPS_MAX, Condition, Delivery, DeliveryPatch, Expires, FILTER_BYTES_MAX,
    FILTER_TEXTS_MAX, Filter,
};

use crate::ServiceError;

/// The allowed range of `ack_wait`: the time for which a delivered message may stay unacknowledged.
const ACK_WAIT: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(24 * 3_600);
/// The allowed range of `max_deliver`: the number of deliveries of one message.
const MAX_DELIVER: RangeInclusive<u64> = 1..=10_000;
/// The allowed delays before a redelivery.
const BACKOFF: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_secs(24 * 3_600);
/// The allowed range of `expires`: the idle time before a subscription is deleted. The minimum
/// exceeds the longest wait of a pull.
pub(crate) const EXPIRES: RangeInclusive<Duration> =
    Duration::from_secs(60)..=Duration::from_secs(10 * 365 * 24 * 3_600);

/// Delivery settings before validation. `None` omits a setting, and `Some(None)` resets it to its
/// default or, for `expires`, to never.
pub struct DeliverySettings {
    /// How long a lease lasts.
    pub ack_wait: Option<Option<Duration>>,
    /// The maximum number of deliveries of a message.
    pub max_deliver: Option<Option<u64>>,
    /// The delays before redeliveries.
    pub backoff: Option<Option<Vec<Duration>>>,
    /// Selects the messages to deliver.
    pub filter: Option<Option<Filter>>,
    /// How long the subscription outlives its last use.
    pub expires: Option<Option<Duration>>,
}

impl DeliverySettings {
    /// Checks every value against its range.
    pub(crate) fn validate(self) -> Result<DeliveryPatch, ServiceError> {
        let default = Delivery::default();
        let ack_wait = |given| check_duration("ack_wait", given, &ACK_WAIT);
        let filter =
            |given| check_filter(given).map_err(|reason| ServiceError::invalid("filter", reason));
        let expires = |given| check_duration("expires", given, &EXPIRES).map(Expires::After);
        Ok(DeliveryPatch {
            ack_wait: resolve(self.ack_wait, default.ack_wait, ack_wait)?,
            max_deliver: resolve(self.max_deliver, default.max_deliver, check_max_deliver)?,
            backoff: resolve(self.backoff, default.backoff, check_backoff)?,
            filter: resolve(self.filter, default.filter, filter)?,
            expires: resolve(self.expires, Expires::Never, expires)?,
        })
    }
}

/// Checks the size of a filter, and that it can match a message. The error is the reason.
pub fn check_filter(filter: Filter) -> Result<Filter, String> {
    if filter.texts().count() > FILTER_TEXTS_MAX {
        return Err(format!(
            "must have at most {FILTER_TEXTS_MAX} header names and values in total"
        ));
    }
    if filter.texts().map(String::len).sum::<usize>() > FILTER_BYTES_MAX {
        return Err(format!("header names and values must total at most {FILTER_BYTES_MAX} bytes"));
    }
    let mut tests = filter.headers.iter().map(|(_, test)| test).chain(&filter.key);
    if tests.any(|test| *test == Condition::OneOf(Vec::new())) {
        return Err("an empty list matches no message, so all would be dropped".to_owned());
    }
    Ok(filter)
}

/// Returns the names of the settings that `patch` would change.
pub(crate) fn differing_settings(patch: &DeliveryPatch, current: &Delivery) -> Vec<&'static str> {
    let Delivery { ack_wait, max_deliver, backoff, filter, expires } = patch.over(current);
    let all = [
        ("ack_wait", ack_wait != current.ack_wait),
        ("max_deliver", max_deliver != current.max_deliver),
        ("backoff", backoff != current.backoff),
        ("filter", filter != current.filter),
        ("expires", expires != current.expires),
    ];
    all.into_iter().filter(|(_, differs)| *differs).map(|(name, _)| name).collect()
}

/// Validates an optional setting, which may be omitted, reset, or set to a value.
fn resolve<T, U>(
    given: Option<Option<T>>,
    reset: U,
    check: impl FnOnce(T) -> Result<U, ServiceError>,
) -> Result<Option<U>, ServiceError> {
    given.map(|value| value.map_or(Ok(reset), check)).transpose()
}

pub(crate) fn check_duration(
    field: &str,
    given: Duration,
    range: &RangeInclusive<Duration>,
) -> Result<Duration, ServiceError> {
    if range.contains(&given) {
        return Ok(given);
    }
    let min = range.start().as_secs_f64();
    let max = range.end().as_secs_f64();
    Err(ServiceError::invalid(field, format!("must be from {min} s to {max} s")))
}

fn check_max_deliver(number: u64) -> Result<u32, ServiceError> {
    if MAX_DELIVER.contains(&number)
        && let Ok(valid) = u32::try_from(number)
    {
        return Ok(valid);
    }
    let min = MAX_DELIVER.start();
    let max = MAX_DELIVER.end();
    Err(ServiceError::invalid("max_deliver", format!("must be from {min} to {max}")))
}

fn check_backoff(delays: Vec<Duration>) -> Result<Vec<Duration>, ServiceError> {
    if delays.len() > BACKOFF_STEPS_MAX {
        let reason = format!("more than {BACKOFF_STEPS_MAX} delays");
        return Err(ServiceError::invalid("backoff", reason));
    }
    delays.into_iter().map(|delay| check_duration("backoff", delay, &BACKOFF)).collect()
}
