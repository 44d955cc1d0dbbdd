//! Conversion of the start positions, delivery settings and filters of subscriptions and groups.

use std::time::Duration;

use sprawl_core::cluster::subscription::{Condition, Delivery, Filter, StartFrom};
use sprawl_proto::v1 as pb;
use sprawl_proto::v1::{condition, position};
use sprawl_server_service::messages::delivery_settings::DeliverySettings;

use crate::error::{CallError, CallResult};
use crate::fields::{self, Cleared, optional_duration, proto_duration};

/// The settings that an update can reset to their defaults.
pub(crate) const CLEARABLE: [&str; 4] = ["ack_wait", "max_deliver", "backoff", "filter"];

/// Parses a position; `None` if none is given.
pub(crate) fn parse_position(
    field: &str,
    given: Option<pb::Position>,
) -> CallResult<Option<StartFrom>> {
    let Some(kind) = given.and_then(|position| position.kind) else { return Ok(None) };
    Ok(Some(match kind {
        position::Kind::Earliest(true) => StartFrom::Earliest,
        position::Kind::Latest(true) => StartFrom::Latest,
        position::Kind::Earliest(false) | position::Kind::Latest(false) => {
            return Err(CallError::invalid(field, "earliest or latest must be true if it is set"));
        }
        position::Kind::Offset(offset) => StartFrom::Offset(fields::offset(field, offset)?),
        position::Kind::Time(time) => StartFrom::Time(fields::time(field, time)?),
    }))
}

pub(crate) fn describe_position(from: StartFrom) -> pb::Position {
    let kind = match from {
        StartFrom::Earliest => position::Kind::Earliest(true),
        StartFrom::Latest => position::Kind::Latest(true),
        StartFrom::Offset(offset) => position::Kind::Offset(offset.0),
        StartFrom::Time(time) => position::Kind::Time(fields::timestamp(time)),
    };
    pb::Position { kind: Some(kind) }
}

pub(crate) fn parse(
    given: Option<pb::DeliverySettings>,
    cleared: &Cleared<'_>,
) -> CallResult<DeliverySettings> {
    let given = given.unwrap_or_default();
    let backoff = given.backoff.into_iter().map(|delay| fields::duration("backoff", delay));
    let backoff: Vec<_> = backoff.collect::<CallResult<_>>()?;
    let expires = optional_duration("expires", given.expires)?;
    Ok(DeliverySettings {
        ack_wait: cleared.patch("ack_wait", optional_duration("ack_wait", given.ack_wait)?)?,
        max_deliver: cleared.patch("max_deliver", given.max_deliver.map(u64::from))?,
        backoff: cleared.patch("backoff", Some(backoff).filter(|all| !all.is_empty()))?,
        filter: cleared.patch("filter", given.filter.map(parse_filter).transpose()?)?,
        // On the wire, a duration of zero means that the subscription never expires.
        expires: expires.map(|idle| Some(idle).filter(|idle| !idle.is_zero())),
    })
}

pub(crate) fn describe(delivery: &Delivery) -> pb::DeliverySettings {
    let Delivery { ack_wait, max_deliver, backoff, filter, expires: _ } = delivery;
    let headers = filter.headers.iter().map(|(name, one)| (name.clone(), describe_condition(one)));
    let key = filter.key.as_ref().map(describe_condition);
    let expires = delivery.lifetime().unwrap_or(Duration::ZERO);
    pb::DeliverySettings {
        ack_wait: Some(proto_duration(*ack_wait)),
        max_deliver: Some(*max_deliver),
        backoff: backoff.iter().copied().map(proto_duration).collect(),
        filter: (!filter.is_open()).then(|| pb::Filter { key, headers: headers.collect() }),
        expires: Some(proto_duration(expires)),
    }
}

fn parse_filter(given: pb::Filter) -> CallResult<Filter> {
    let headers = given.headers.into_iter().map(|(name, one)| Ok((name, parse_condition(one)?)));
    let key = given.key.map(parse_condition).transpose()?;
    Ok(Filter { key, headers: headers.collect::<CallResult<_>>()? })
}

fn parse_condition(given: pb::Condition) -> CallResult<Condition> {
    match given.kind {
        Some(condition::Kind::OneOf(list)) => Ok(Condition::OneOf(list.values)),
        Some(condition::Kind::Prefix(prefix)) => Ok(Condition::Prefix(prefix)),
        Some(condition::Kind::Exists(exists)) => Ok(Condition::Exists(exists)),
        Some(condition::Kind::Mqtt(text)) => fields::name("filter", &text).map(Condition::Mqtt),
        None => Err(CallError::invalid("filter", "a condition needs a kind")),
    }
}

fn describe_condition(one: &Condition) -> pb::Condition {
    let kind = match one.clone() {
        Condition::OneOf(values) => condition::Kind::OneOf(condition::Values { values }),
        Condition::Prefix(prefix) => condition::Kind::Prefix(prefix),
        Condition::Exists(exists) => condition::Kind::Exists(exists),
        Condition::Mqtt(filter) => condition::Kind::Mqtt(filter.as_str().to_owned()),
    };
    pb::Condition { kind: Some(kind) }
}
