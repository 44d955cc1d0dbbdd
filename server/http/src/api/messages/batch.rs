//! POST /publish/batch: publishes many messages, with a result for each.

use axum::extract::{Request as HttpRequest, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use sprawl_core::broker::routing::BATCH_ITEMS_MAX;
use sprawl_server_service::access::quota::Reservation;
use sprawl_server_service::messages::lanes::ClientLane;
use sprawl_server_service::{Caller, Service};

use super::prepared_batch::{Outcome, PreparedBatch};
use super::publish::{Published, RESULT_BYTES, header_value, not_stored};
use super::submission::Publish;
use super::{binary_publish, submission};
use crate::api::codec::body::BufferedBody;
use crate::api::codec::format::{NDJSON, ResponseFormat, has_binary_body, prefers_lines};
use crate::api::codec::query::Query;
use crate::api::codec::{body, decode};
use crate::problem::Problem;

/// Publishes a batch of messages.
///
/// Each message succeeds or fails independently, as if it had been published alone. With
/// `Accept: application/x-ndjson`, the response has one result per line instead of an array.
#[utoipa::path(
    post, path = "/publish/batch", tag = "messages",
    params(
        ("Sprawl-Writer" = Option<String>, Header,
            description = "`NAME/LANE/NUMBER`, as the SDKs send it. A lane is a series of numbered \
                 batches, of which the writer has one in flight. A partition remembers the ids of \
                 the form `NAME-SUFFIX` until the lane sends it a higher number, for up to two \
                 minutes, however busy it is. Repeat the header in every retry. Such an id \
                 gets 409 if its partition has seen a higher number"),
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
    query.and_then(|query| query.finish("")).map_err(not_stored)?;
    let lane = header_value(request.headers(), "sprawl-writer").map_err(not_stored)?;
    let lane = lane.map(|text| ClientLane::parse(&text, &caller)).transpose();
    let lane = lane.map_err(Problem::from).map_err(not_stored)?;
    let prepare_all =
        if has_binary_body(request.headers()) { binary_publish::prepare_all } else { prepare_all };
    let wants_lines = prefers_lines(request.headers());
    let mut buffered = body::read(&service, request).await.map_err(not_stored)?;
    let batch = prepare_all(&service, &caller, lane, &mut buffered).map_err(not_stored)?;
    let outcomes = batch.publish(&service, &caller).await.map_err(not_stored)?;
    Ok(match format {
        ResponseFormat::Json if wants_lines => lines_response(&outcomes),
        ResponseFormat::Json => batch_response(&outcomes),
        ResponseFormat::Binary => binary_publish::response(&outcomes),
    })
}

/// The JSON text of a message, and the result of decoding it.
type Decoded<'a> = (&'a [u8], Result<Publish<'a>, Problem>);

/// Decodes the messages of a batch. One valid object per line, the usual layout, takes one pass.
fn decode_all<'a>(
    body: &'a [u8],
    reservation: &mut Reservation,
) -> Result<Vec<Decoded<'a>>, Problem> {
    if let Some(lines) = decode::object_lines(body, BATCH_ITEMS_MAX) {
        reservation.cover_messages(lines.len())?;
        let decode_line = |&line| Some((line, Ok(submission::decode_message(line).ok()?)));
        let mut all = Vec::with_capacity(lines.len());
        all.extend(lines.iter().map_while(decode_line));
        if all.len() == lines.len() {
            return Ok(all);
        }
    }
    let parts = decode::split_batch(body, BATCH_ITEMS_MAX)?;
    reservation.cover_messages(parts.len())?;
    Ok(parts.into_iter().map(|json| (json, submission::decode_message(json))).collect())
}

/// Validates the messages of a JSON batch. One that fails to parse is rejected alone.
fn prepare_all(
    service: &Service,
    caller: &Caller,
    lane: Option<ClientLane>,
    BufferedBody { bytes: body, reservation }: &mut BufferedBody,
) -> Result<PreparedBatch, Problem> {
    let parts = decode_all(body, reservation)?;
    let mut preparer = service.messages().preparer(caller);
    let mut batch = PreparedBatch::with_capacity(parts.len(), lane);
    for (json, decoded) in parts {
        let message =
            decoded.and_then(|one| submission::prepare(service, &mut preparer, body, one));
        batch.push(message, || submission::rejected_id(json, service));
    }
    Ok(batch)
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
