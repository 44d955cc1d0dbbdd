//! Decodes the delivery settings of a subscription, for POST /subscribe and PATCH
//! /subscriptions/{id}.

use serde::Deserialize;
use sprawl_core::cluster::subscription::BACKOFF_STEPS_MAX;
use sprawl_server_formats::duration::Span;
use sprawl_server_service::messages::delivery_settings::DeliverySettings;
use utoipa::ToSchema;

use super::filter::Filter;
use crate::api::codec::bounded_list::BoundedList;
use crate::api::codec::schema::{given, nullable_duration};
use crate::api::codec::{integer, schema};
use crate::problem::Problem;

/// The delays before redeliveries.
pub(crate) type Backoff = BoundedList<Span, BACKOFF_STEPS_MAX>;

/// Changes to the delivery settings of a subscription. An omitted field keeps its value.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SubscriptionPatch {
    /// Time within which a delivered message must be acknowledged. `null` restores the default,
    /// 30s.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<schema::Span>, inline)]
    pub(crate) ack_wait: Option<Option<Span>>,
    /// Maximum number of deliveries before a message is dead-lettered. `null` restores the default,
    /// 5.
    #[serde(default, deserialize_with = "integer::nullable")]
    #[schema(value_type = Option<u64>, minimum = 1, maximum = 10_000)]
    pub(crate) max_deliver: Option<Option<u64>>,
    /// Delays before the second delivery, the third, and so on. `null` removes them.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<Vec<schema::Span>>, inline)]
    pub(crate) backoff: Option<Option<Backoff>>,
    /// Replaces the whole filter. `null` removes it.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<Filter>)]
    pub(crate) filter: Option<Option<Filter>>,
    /// Idle time after which the subscription is deleted. `null` means never.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<schema::Span>, inline)]
    pub(crate) expires: Option<Option<Span>>,
}

impl TryFrom<SubscriptionPatch> for DeliverySettings {
    type Error = Problem;

    fn try_from(patch: SubscriptionPatch) -> Result<Self, Problem> {
        let filter = patch.filter.map(|filter| filter.map(TryInto::try_into).transpose());
        let invalid = |error| Problem::invalid("filter", error);
        let delays = |BoundedList(spans): Backoff| spans.into_iter().map(|span| span.0).collect();
        Ok(Self {
            ack_wait: nullable_duration(patch.ack_wait),
            max_deliver: patch.max_deliver,
            backoff: patch.backoff.map(|backoff| backoff.map(delays)),
            filter: filter.transpose().map_err(invalid)?,
            expires: nullable_duration(patch.expires),
        })
    }
}
