//! The delivery settings of a subscription, as POST /subscribe and PATCH /subscriptions/{id} take
//! them.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde::Deserialize;
use sprawl_core::cluster::subscription::{
    BACKOFF_STEPS_MAX, Delivery, DeliveryAsked, EXPIRES_NEVER,
};
use utoipa::ToSchema;

use super::bounded_list::BoundedList;
use super::configuration::given;
use super::filter::Filter;
use super::{forms, whole};
use crate::duration::Span;
use crate::problem::{Kind, Problem};

/// How long a delivered message may stay unacknowledged.
const ACK_WAIT: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(24 * 3_600);
/// How often a message is delivered at most.
const MAX_DELIVER: RangeInclusive<u64> = 1..=10_000;
/// The longest pause before a repeat.
const BACKOFF: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_secs(24 * 3_600);
/// How long a subscription that nobody uses may live: longer than somebody may wait for a message.
const EXPIRES: RangeInclusive<Duration> =
    Duration::from_secs(60)..=Duration::from_secs(10 * 365 * 24 * 3_600);

/// The pauses before redeliveries.
pub(super) type Backoff = BoundedList<Span, BACKOFF_STEPS_MAX>;

/// Changes to a subscription. An omitted field stays as it is.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SubscriptionPatch {
    /// The time within which a delivered message must be acknowledged; `null` is the default, 30s.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<forms::Span>, inline)]
    pub(super) ack_wait: Option<Option<Span>>,
    /// The number of deliveries before a message becomes a dead letter; `null` is the default, 5.
    #[serde(default, deserialize_with = "whole::whole_or_null")]
    #[schema(value_type = Option<u64>, minimum = 1, maximum = 10_000)]
    pub(super) max_deliver: Option<Option<u64>>,
    /// The pauses before the second delivery, the third, and so on; `null` removes them.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<Vec<forms::Span>>, inline)]
    pub(super) backoff: Option<Option<Backoff>>,
    /// Replaces the whole filter; `null` removes it.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<Filter>)]
    pub(super) filter: Option<Option<Filter>>,
    /// The idle time after which the subscription is removed; `null` is never.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<forms::Span>, inline)]
    pub(super) expires: Option<Option<Span>>,
}

impl SubscriptionPatch {
    /// Checks every value against its range.
    ///
    /// # Errors
    ///
    /// 422, which names the field.
    pub(super) fn checked(self) -> Result<DeliveryAsked, Problem> {
        let default = Delivery::default();
        let ack_wait = |given| span("ack_wait", given, &ACK_WAIT);
        let filter = |given: Filter| given.checked().map_err(|why| impossible("filter", &why));
        let expires = |given| span("expires", given, &EXPIRES);
        Ok(DeliveryAsked {
            ack_wait: field(self.ack_wait, default.ack_wait, ack_wait)?,
            max_deliver: field(self.max_deliver, default.max_deliver, max_deliver)?,
            backoff: field(self.backoff, default.backoff, backoff)?,
            filter: field(self.filter, default.filter, filter)?,
            expires: field(self.expires, EXPIRES_NEVER, expires)?,
        })
    }
}

/// Converts a field that may be omitted, `null`, or a value to check.
fn field<T, U>(
    given: Option<Option<T>>,
    null: U,
    check: impl FnOnce(T) -> Result<U, Problem>,
) -> Result<Option<U>, Problem> {
    given.map(|value| value.map_or(Ok(null), check)).transpose()
}

pub(super) fn impossible(field: &str, why: &dyn std::fmt::Display) -> Problem {
    Problem::new(Kind::Impossible, format!("{field}: {why}"))
}

fn span(field: &str, given: Span, range: &RangeInclusive<Duration>) -> Result<Duration, Problem> {
    if range.contains(&given.0) {
        return Ok(given.0);
    }
    let (least, most) = (range.start().as_secs_f64(), range.end().as_secs_f64());
    Err(impossible(field, &format!("it is from {least} s to {most} s")))
}

fn max_deliver(number: u64) -> Result<u32, Problem> {
    let fits = u32::try_from(number).ok().filter(|_| MAX_DELIVER.contains(&number));
    let (least, most) = (MAX_DELIVER.start(), MAX_DELIVER.end());
    fits.ok_or_else(|| impossible("max_deliver", &format!("it is from {least} to {most}")))
}

fn backoff(BoundedList(pauses): Backoff) -> Result<Vec<Duration>, Problem> {
    if pauses.len() > BACKOFF_STEPS_MAX {
        return Err(impossible("backoff", &format!("more than {BACKOFF_STEPS_MAX} pauses")));
    }
    pauses.into_iter().map(|pause| span("backoff", pause, &BACKOFF)).collect()
}
