//! The response of a live query: one JSON object per line.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use sprawl_server_jobs::streams::{LiveEvent, LiveQuery};
use tokio::time::timeout;

use crate::problem::Problem;

/// The time without output after which an empty line is sent.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
const STARTED: &[u8] = b"{\"kind\":\"started\"}\n";

#[derive(Serialize)]
struct SkippedLine {
    skipped: u64,
    skipped_reason: Option<String>,
}

#[derive(Serialize)]
struct StaleLine {
    stale: Option<String>,
}

#[derive(Serialize)]
struct ErrorLine<'a> {
    error: &'a str,
    status: u16,
}

pub(super) fn live_response(query: LiveQuery) -> Response {
    let lines = stream::iter([Bytes::from_static(STARTED)]);
    let lines = lines.chain(stream::unfold(Some(query), next_lines));
    let headers = [(CONTENT_TYPE, "application/x-ndjson"), (CACHE_CONTROL, "no-store")];
    // A buffering proxy would delay the rows.
    let unbuffered = [("x-accel-buffering", "no")];
    (headers, unbuffered, Body::from_stream(lines.map(Ok::<_, Infallible>))).into_response()
}

/// Returns the next lines, and the query unless they are its last.
async fn next_lines(query: Option<LiveQuery>) -> Option<(Bytes, Option<LiveQuery>)> {
    let mut query = query?;
    let lines = match timeout(KEEP_ALIVE_INTERVAL, query.next()).await {
        Err(_) => Bytes::from_static(b"\n"),
        Ok(Some(LiveEvent::Rows(rows))) => {
            let parts = rows.iter().flat_map(|row| [&b"{\"row\":"[..], row, b"}\n"]);
            parts.collect::<Vec<_>>().concat().into()
        }
        Ok(Some(LiveEvent::Skipped { count, reason })) => {
            line(&SkippedLine { skipped: count, skipped_reason: reason })
        }
        Ok(Some(LiveEvent::Stale(stale))) => line(&StaleLine { stale }),
        Ok(None) => {
            let problem = Problem::from(query.end().await.err()?);
            let status = problem.document().status;
            return Some((line(&ErrorLine { error: problem.detail(), status }), None));
        }
    };
    Some((lines, Some(query)))
}

fn line(value: &impl Serialize) -> Bytes {
    let mut line = serde_json::to_vec(value).expect("a line serializes to JSON");
    line.push(b'\n');
    line.into()
}
