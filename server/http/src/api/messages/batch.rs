//! POST /publish/batch: publishes many messages, with a result for each.

use axum::extract::{Request as HttpRequest, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use sprawl_core::broker::routing::BATCH_ITEMS_MAX;
use sprawl_server_service::messages::admission::Permit;
use sprawl_server_service::messages::lanes::ClientLane;
use sprawl_server_service::{Caller, Service};

use super::publish::{Published, header_value, outcome};
use super::submission::Publish;
use super::{binary_publish, submission};
use crate::api::codec::body::BufferedBody;
use crate::api::codec::format::{NDJSON, ResponseFormat, has_binary_body, prefers_lines};
use crate::api::codec::query::Query;
use crate::api::codec::{body, decode};
use crate::problem::{Kind, Problem, Stored};

/// Approximate size of one result, for preallocating the response.
const RESULT_BYTES: usize = 192;

/// The result of publishing one message.
type Outcome = Result<Published, Problem>;

/// Publishes a batch of messages.
///
/// Each message succeeds or fails independently, as if it had been published alone. With
/// `Accept: application/x-ndjson`, the response has one result per line instead of an array.
#[utoipa::path(
    post, path = "/publish/batch", tag = "messages",
    params(
        ("Sprawl-Writer" = Option<String>, Header,
            description = "`NAME/LANE/NUMBER`, as the SDKs send it. Ids of the form `NAME-SUFFIX` \
                 are then remembered until the lane sends a higher number, for up to two minutes, \
                 however busy the partition is. Repeat the header in every retry; a lower number \
                 gets 409"),
    ),
    request_body(content = Vec<Publish>, description =
        "Up to 10,000 messages, as a JSON array or as consecutive JSON objects (NDJSON or \
         indented)"),
    responses(
        (status = 200, description = "All messages were stored. One result per message, in \
             request order",
            body = Vec<Published>),
        (status = 207, description = "Some messages failed. One result or problem document per \
             message, in request order",
            body = Vec<serde_json::Value>),
        (status = "4XX", description = "Nothing was stored"),
        (status = 503, description = "Nothing was stored; retry"),
    )
)]
pub(crate) async fn publish_batch(
    State(service): State<Service>,
    caller: Caller,
    query: Result<Query, Problem>,
    format: ResponseFormat,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let reject_batch = |problem: Problem| problem.of_publish(None, Stored::No);
    query.and_then(|query| query.finish("")).map_err(reject_batch)?;
    let lane = header_value(request.headers(), "sprawl-writer").map_err(reject_batch)?;
    let lane = lane.map(|text| ClientLane::parse(&text, &caller)).transpose();
    let lane = lane.map_err(Problem::from).map_err(reject_batch)?;
    let is_binary = has_binary_body(request.headers());
    let wants_lines = prefers_lines(request.headers());
    let buffered = body::read(&service, request).await.map_err(reject_batch)?;
    let permit = service.messages().admit(&caller, buffered.bytes.len()).await;
    let permit = permit.map_err(Problem::from).map_err(reject_batch)?;
    let outcomes = if is_binary {
        binary_publish::publish_all(&service, &caller, &permit, lane.as_ref(), &buffered.bytes)
            .await
    } else {
        let parts = decode_all(&buffered.bytes).map_err(reject_batch)?;
        publish_all(&service, &caller, &permit, lane.as_ref(), &buffered, parts).await
    };
    let outcomes = outcomes.map_err(reject_batch)?;
    Ok(match format {
        ResponseFormat::Json if wants_lines => lines_response(&outcomes),
        ResponseFormat::Json => batch_response(&outcomes),
        ResponseFormat::Binary => binary_publish::response(&outcomes),
    })
}

/// The JSON text of a message, and the result of decoding it.
type Decoded<'a> = (&'a [u8], Result<Publish<'a>, Problem>);

/// Decodes the messages of a batch. One valid object per line, the usual layout, takes one pass.
fn decode_all(body: &[u8]) -> Result<Vec<Decoded<'_>>, Problem> {
    let decode_line = |line| Some((line, Ok(submission::decode_message(line).ok()?)));
    let lines = decode::object_lines(body, BATCH_ITEMS_MAX);
    if let Some(all) = lines.and_then(|lines| lines.into_iter().map(decode_line).collect()) {
        return Ok(all);
    }
    let parts = decode::split_batch(body, BATCH_ITEMS_MAX)?.into_iter();
    Ok(parts.map(|json| (json, submission::decode_message(json))).collect())
}

/// Publishes the valid messages of a batch. A message that fails to parse gets the parse error as
/// its outcome.
async fn publish_all(
    service: &Service,
    caller: &Caller,
    permit: &Permit,
    lane: Option<&ClientLane>,
    buffered: &BufferedBody,
    parts: Vec<Decoded<'_>>,
) -> Result<Vec<Outcome>, Problem> {
    let mut outcomes: Vec<Option<Outcome>> = Vec::with_capacity(parts.len());
    let mut submitted: Vec<usize> = Vec::with_capacity(parts.len());
    let mut items = Vec::with_capacity(parts.len());
    for (at, (json, decoded)) in parts.into_iter().enumerate() {
        match decoded.and_then(|one| submission::prepare(service, caller, &buffered.bytes, one)) {
            Ok(item) => {
                submitted.push(at);
                items.push(item.in_lane(lane));
                outcomes.push(None);
            }
            Err(problem) => {
                let id = submission::rejected_id(json, service);
                let problem = match problem.kind() {
                    Kind::Malformed => problem.about(&format!("message {}", at + 1)),
                    _ => problem,
                };
                outcomes.push(Some(Err(problem.of_publish(id, Stored::No))));
            }
        }
    }
    let responses = service.messages().publish_batch(caller, permit, items).await?;
    for (at, response) in submitted.into_iter().zip(responses) {
        outcomes[at] = Some(outcome(response));
    }
    Ok(outcomes.into_iter().map(|one| one.expect("every message has an outcome")).collect())
}

/// Serializes all outcomes into one JSON array, without building an intermediate value.
fn batch_response(outcomes: &[Outcome]) -> Response {
    let mut written = Vec::with_capacity(outcomes.len() * RESULT_BYTES);
    written.push(b'[');
    for (at, one) in outcomes.iter().enumerate() {
        if at > 0 {
            written.push(b',');
        }
        write_outcome(one, &mut written);
    }
    written.push(b']');
    respond(outcomes, written, "application/json")
}

/// Serializes each outcome on a line of its own.
fn lines_response(outcomes: &[Outcome]) -> Response {
    let mut written = Vec::with_capacity(outcomes.len() * RESULT_BYTES);
    for one in outcomes {
        write_outcome(one, &mut written);
        written.push(b'\n');
    }
    respond(outcomes, written, NDJSON)
}

fn write_outcome(one: &Outcome, written: &mut Vec<u8>) {
    let result = match one {
        Ok(published) => published.write_json(written),
        Err(problem) => serde_json::to_writer(written, &problem.document()),
    };
    result.expect("an outcome serializes to JSON");
}

fn respond(outcomes: &[Outcome], written: Vec<u8>, media_type: &'static str) -> Response {
    let all_stored = outcomes.iter().all(Result::is_ok);
    let status = if all_stored { StatusCode::OK } else { StatusCode::MULTI_STATUS };
    let mut response = (status, written).into_response();
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}
