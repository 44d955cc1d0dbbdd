//! Chooses between JSON, NDJSON and binary batches, by `Content-Type` and `Accept`.

use std::convert::Infallible;

use axum::extract::FromRequestParts;
use axum::http::header::{ACCEPT, CONTENT_TYPE, VARY};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use sprawl_server_formats::binary_batch::MEDIA_TYPE;

/// The media type of one JSON value per line.
pub(crate) const NDJSON: &str = "application/x-ndjson";

/// The format in which the client wants the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponseFormat {
    Json,
    Binary,
}

impl ResponseFormat {
    /// Chooses binary only if `Accept` names it, and does not prefer JSON.
    pub(crate) fn negotiate(headers: &HeaderMap) -> Self {
        let binary = weight(headers, MEDIA_TYPE);
        if binary > 0.0 && binary >= weight(headers, "application/json") {
            Self::Binary
        } else {
            Self::Json
        }
    }
}

impl<S: Send + Sync> FromRequestParts<S> for ResponseFormat {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(Self::negotiate(&parts.headers))
    }
}

/// Returns whether a request declares its body as a binary batch.
pub(crate) fn has_binary_body(headers: &HeaderMap) -> bool {
    let declared = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    declared.is_some_and(|declared| is_media_type(declared, MEDIA_TYPE))
}

/// Returns whether `Accept` prefers NDJSON to JSON. A client that takes both gets JSON.
pub(crate) fn prefers_lines(headers: &HeaderMap) -> bool {
    weight(headers, NDJSON) > weight(headers, "application/json")
}

/// Builds a response whose body is a binary batch.
pub(crate) fn binary_response(status: StatusCode, body: Vec<u8>) -> Response {
    let mut response = (status, body).into_response();
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    // A cache must not serve this body to a client that expects JSON.
    headers.append(VARY, HeaderValue::from_static("accept"));
    response
}

/// Returns the weight that `Accept` gives to a media type by name, or 0. Wildcards do not count.
fn weight(headers: &HeaderMap, media_type: &str) -> f32 {
    let values = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let mut entries = values.flat_map(|value| value.split(','));
    let Some(entry) = entries.find(|entry| is_media_type(entry, media_type)) else { return 0.0 };
    let mut parameters = entry.split(';').filter_map(|part| part.trim().split_once('='));
    let given = parameters.find(|(name, _)| name.eq_ignore_ascii_case("q"));
    given.and_then(|(_, number)| number.parse().ok()).unwrap_or(1.0)
}

/// Compares a media type without its parameters.
fn is_media_type(text: &str, media_type: &str) -> bool {
    text.split(';').next().is_some_and(|name| name.trim().eq_ignore_ascii_case(media_type))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_is_chosen_only_by_name() {
        for (accept, expected) in [
            ("", ResponseFormat::Json),
            ("*/*", ResponseFormat::Json),
            ("application/*", ResponseFormat::Json),
            ("application/vnd.sprawl.batch2", ResponseFormat::Json),
            ("application/vnd.sprawl.batch; q=0", ResponseFormat::Json),
            ("application/vnd.sprawl.batch;q=0.5, application/json", ResponseFormat::Json),
            ("application/vnd.sprawl.batch", ResponseFormat::Binary),
            ("application/json, Application/Vnd.Sprawl.Batch", ResponseFormat::Binary),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(ACCEPT, HeaderValue::from_static(accept));
            assert_eq!(ResponseFormat::negotiate(&headers), expected, "{accept}");
        }
    }
}
