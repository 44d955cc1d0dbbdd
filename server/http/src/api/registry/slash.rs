//! Serves the registry's routes with and without a final slash, as Confluent's registry does.

use axum::Router;
use axum::extract::Request;
use axum::http::Uri;
use tower::ServiceExt as _;

use super::PREFIX;

/// Routes an unmatched request a second time, so it passes the same checks as any other.
pub(in crate::api) fn accept_trailing_slash(router: Router) -> Router {
    router.clone().fallback(move |mut request: Request| {
        if let Some(uri) = routed_form(request.uri()) {
            *request.uri_mut() = uri;
        }
        router.clone().oneshot(request)
    })
}

fn routed_form(uri: &Uri) -> Option<Uri> {
    let is_root = uri.path() == PREFIX.trim_end_matches('/');
    let rest = if is_root { "" } else { uri.path().strip_prefix(PREFIX)?.strip_suffix('/')? };
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(format!("{PREFIX}{rest}{query}").parse().ok()?);
    Uri::from_parts(parts).ok()
}
