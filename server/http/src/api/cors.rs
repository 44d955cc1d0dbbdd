//! Cross-origin resource sharing for the origins in `--cors-origins`: preflight and response
//! headers.

use axum::extract::Request;
use axum::http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use sprawl_server_service::origins::AllowedOrigins;

use super::same_origin;

const METHODS: &str = "GET, HEAD, POST, PUT, PATCH, DELETE";
/// The response headers that cross-origin pages may read. They are listed by name because browsers
/// ignore `*` on requests with credentials.
const EXPOSED_HEADERS: &str = "retry-after, allow, accept-encoding, *";
/// Seconds for which a browser may reuse a preflight response.
const PREFLIGHT_MAX_AGE: &str = "600";

/// Returns the origin of a request, if it is an allowed one.
pub(super) fn allowed_origin(origins: &AllowedOrigins, request: &Request) -> Option<HeaderValue> {
    let is_allowed = |origin: &&HeaderValue| origin.to_str().is_ok_and(|one| origins.allows(one));
    request.headers().get(ORIGIN).filter(is_allowed).cloned()
}

/// Rejects a cross-origin request unless its origin is allowed, and answers a preflight.
pub(super) fn intercept(origins: &AllowedOrigins, request: &Request) -> Option<Response> {
    if let Err(problem) = same_origin::check(request, origins) {
        return Some(problem.into_response());
    }
    let is_preflight = request.method() == Method::OPTIONS
        && request.headers().contains_key(ACCESS_CONTROL_REQUEST_METHOD)
        && allowed_origin(origins, request).is_some();
    is_preflight.then(|| preflight(request.headers()))
}

/// Adds the CORS headers to a response. `allowed` is the result of [`allowed_origin`].
pub(super) fn add_headers(
    origins: &AllowedOrigins,
    allowed: Option<HeaderValue>,
    headers: &mut HeaderMap,
) {
    if !origins.is_empty() {
        headers.append(VARY, HeaderValue::from_static("origin"));
    }
    if let Some(origin) = allowed {
        // Allow cookies, for an authenticating proxy in front of the node, but never for `*`.
        if origin.to_str().is_ok_and(|origin| origins.lists(origin)) {
            headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        }
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(EXPOSED_HEADERS));
    }
}

fn preflight(request: &HeaderMap) -> Response {
    let mut response = StatusCode::NO_CONTENT.into_response();
    let headers = response.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static(METHODS));
    headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static(PREFLIGHT_MAX_AGE));
    // `Sprawl-Header-*` is an open set, so every requested header is allowed.
    for names in request.get_all(ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.append(ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
    }
    if request.contains_key("access-control-request-private-network") {
        headers.insert("access-control-allow-private-network", HeaderValue::from_static("true"));
    }
    response
}
