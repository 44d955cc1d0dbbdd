//! POST /topics/{topic}/redrive: dead letters go back to where they came from.

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::ids::TopicName;
use utoipa::ToSchema;

use crate::api::codec::query::{Named, NoQuery};
use crate::api::codec::{body, integer, schema};
use crate::api::json;
use crate::problem::{Problem, ProblemDocument};
use crate::service::{Caller, Service};

/// What to send back.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Redrive {
    /// How many of the oldest, 1 to 1000; 100 without it.
    #[serde(default, deserialize_with = "integer::whole")]
    #[schema(minimum = 1, maximum = 1000)]
    max: Option<usize>,
}

/// What was sent back.
#[derive(Serialize, ToSchema)]
pub(crate) struct Redriven {
    /// How many messages stand in their topics again, and here no more.
    redriven: usize,
    /// How many are left here.
    left: u64,
}

/// Sends the oldest dead letters of a topic back to the topics that they came from. Every
/// subscription there receives them anew.
#[utoipa::path(
    post, path = "/topics/{topic}/redrive", tag = "topics",
    params(("topic" = inline(schema::Name), Path, description = "A topic of dead letters")),
    request_body = Redrive,
    responses(
        (status = 200, description = "They are back", body = Redriven),
        (status = 422, description = "The oldest message is no dead letter",
            body = ProblemDocument),
        (status = "4XX", description = "Nothing was sent back", body = ProblemDocument),
        (status = 503, description = "Not all were sent back; try again", body = ProblemDocument),
        (status = 504, description = "Not known; ask again", body = ProblemDocument),
    )
)]
pub(crate) async fn redrive(
    State(service): State<Service>,
    caller: Caller,
    topic: Named,
    _: NoQuery,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let topic: TopicName = topic.parse()?;
    let held = body::read(&service, request).await?;
    let asked = match held.bytes.iter().all(u8::is_ascii_whitespace) {
        true => Redrive { max: None },
        false => crate::api::codec::decode::parse(&held.bytes)?,
    };
    let outcome = service.redrive(&caller, &topic, asked.max.unwrap_or(100)).await?;
    Ok(json(StatusCode::OK, &Redriven { redriven: outcome.redriven, left: outcome.remaining }))
}
