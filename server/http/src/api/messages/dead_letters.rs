//! POST /topics/{topic}/redrive: republishes dead letters to their original topics.

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::ids::{Offset, TopicName};
use sprawl_server_service::messages::redrive::{REDRIVE_MAX, Recipients};
use sprawl_server_service::{Caller, Service, ServiceError};
use utoipa::ToSchema;

use crate::api::codec::bounded_list::BoundedList;
use crate::api::codec::query::PathParam;
use crate::api::codec::{body, decode, integer, schema};
use crate::api::json;
use crate::problem::Problem;

/// A request to redrive dead letters.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Redrive {
    /// Maximum number of messages to redrive, oldest first, from 1 to 1000. Defaults to 100.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(minimum = 1, maximum = 1000)]
    max: Option<usize>,
    /// Redrive only the messages at these offsets, instead of `max`.
    #[schema(value_type = Option<Vec<u64>>, min_items = 1, max_items = 1000)]
    offsets: Option<BoundedList<integer::JsonInteger, REDRIVE_MAX>>,
    /// The partition of `offsets`. Defaults to 0.
    #[serde(default, deserialize_with = "integer::optional")]
    partition: Option<u32>,
    /// The consumers that receive each message: only the subscription or connector in which it
    /// `failed` (the default), or `all`.
    #[schema(pattern = "^(all|failed)$")]
    to: Option<String>,
}

/// The result of a redrive.
#[derive(Serialize, ToSchema)]
pub(crate) struct Redriven {
    /// Number of messages that were republished and removed from the dead-letter topic.
    redriven: usize,
    /// Number of those that were only removed: dead letters whose keys have newer
    /// messages in a compacted topic. Omitted if none.
    #[serde(skip_serializing_if = "Option::is_none")]
    outdated: Option<usize>,
    /// Number of messages left in the dead-letter topic.
    left: u64,
    /// Number of those that were passed over: unverified, or without a topic. Omitted if none.
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped: Option<usize>,
    /// Number of skipped messages that a compacted topic cannot show to be the newest of their
    /// keys. Publish them again if they still apply, or purge them. Omitted if none.
    #[serde(skip_serializing_if = "Option::is_none")]
    unverified: Option<usize>,
    /// The topics to create before the skipped messages can be redriven.
    #[serde(skip_serializing_if = "Option::is_none")]
    missing_topics: Option<Vec<String>>,
    /// Those of `offsets` that hold no message, as after an earlier redrive. Omitted if none.
    #[serde(skip_serializing_if = "Option::is_none")]
    not_found: Option<Vec<u64>>,
}

/// Republishes the oldest or the chosen dead letters to their original topics.
///
/// Only the consumer that failed receives a message again, unless `to` is `all`.
#[utoipa::path(
    post, path = "/topics/{topic}/redrive", tag = "topics",
    params(("topic" = inline(schema::Name), Path, description = "Name of the dead-letter topic")),
    request_body = Redrive,
    responses(
        (status = 200, description = "The messages were redriven", body = Redriven),
        (status = 422, description = "The oldest or a chosen message is not a dead letter"),
        (status = "4XX", description = "Nothing was redriven"),
        (status = 503, description = "The redrive is incomplete; retry"),
    )
)]
pub(crate) async fn redrive(
    State(service): State<Service>,
    caller: Caller,
    topic: PathParam,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let topic: TopicName = topic.topic(&service, &caller)?;
    let buffered = body::read(&service, request).await?;
    let params: Redrive = decode::parse_or_default(&buffered.bytes)?;
    let to = match params.to.as_deref() {
        Some("all") => Recipients::All,
        None | Some("failed") => Recipients::Failed,
        Some(_) => return Err(ServiceError::invalid("to", "must be all or failed").into()),
    };
    let outcome = match (params.max, params.offsets, params.partition) {
        (max, None, None) => {
            service.redrives().redrive(&caller, &topic, max.unwrap_or(100), to).await
        }
        (None, Some(offsets), partition) => {
            let offsets = offsets.0.into_iter().map(|offset| Offset(offset.0)).collect();
            service
                .redrives()
                .redrive_chosen(&caller, &topic, partition.unwrap_or(0), offsets, to)
                .await
        }
        (Some(_), Some(_), _) => Err(ServiceError::invalid("max", "cannot be used with offsets")),
        (_, None, Some(_)) => Err(ServiceError::invalid("partition", "needs offsets")),
    }?;
    let not_found = (!outcome.not_found.is_empty())
        .then(|| outcome.not_found.iter().map(|offset| offset.0).collect());
    let skipped = Some(outcome.skipped).filter(|count| *count > 0);
    let unverified = Some(outcome.unverified).filter(|count| *count > 0);
    let missing_topics = (!outcome.missing_topics.is_empty())
        .then(|| outcome.missing_topics.iter().map(ToString::to_string).collect());
    let outdated = Some(outcome.outdated).filter(|count| *count > 0);
    let result = Redriven {
        redriven: outcome.redriven,
        outdated,
        left: outcome.remaining,
        skipped,
        unverified,
        missing_topics,
        not_found,
    };
    Ok(json(StatusCode::OK, &result))
}
