//! The steps that every request passes through, before and after authentication.
//!
//! From the outside in, they are: tracing, metrics and CORS; authentication; the route's
//! permission; compression, the audit log and connection quotas; and the handler.
//!
//! Each axum layer costs several allocations per request, so the steps share two layers, or one if
//! no access check lies between them. [`super::short_path`] runs the same steps without a router.

use std::sync::Arc;

use axum::extract::{MatchedPath, Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use sprawl_server_service::origins::AllowedOrigins;
use tokio::time::Instant;

use super::{ApiState, audit, cors, quotas, registry, routes};
use crate::problem::Problem;

/// The state of the outer layer.
pub(super) struct Outer {
    pub(super) state: ApiState,
    pub(super) origins: AllowedOrigins,
    /// Whether it also runs the steps of the inner layer.
    pub(super) includes_inner: bool,
}

/// The outer layer of the router.
pub(super) async fn outer(
    State(outer): State<Arc<Outer>>,
    request: Request,
    next: Next,
) -> Response {
    let route = request.extensions().get::<MatchedPath>().cloned();
    let route = route.as_ref().map(MatchedPath::as_str);
    let next = |request| async {
        match outer.includes_inner {
            true => inner_steps(&outer.state, route, request, |request| next.run(request)).await,
            false => next.run(request).await,
        }
    };
    outer_steps(&outer.state, &outer.origins, route, request, next).await
}

/// The inner layer of the router.
pub(super) async fn inner(State(state): State<ApiState>, request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>().cloned();
    let route = route.as_ref().map(MatchedPath::as_str);
    inner_steps(&state, route, request, |request| next.run(request)).await
}

/// Applies CORS, and counts, times and logs each response. Never logs a body.
pub(super) async fn outer_steps<F: Future<Output = Response>>(
    state: &ApiState,
    origins: &AllowedOrigins,
    route: Option<&str>,
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let began = Instant::now();
    let method = request.method().clone();
    let is_registry = request.uri().path().starts_with(registry::PREFIX);
    let mut response = cors::apply(origins, request, next).await;
    if is_registry {
        response = Box::pin(registry::add_error_fields(response)).await;
    }
    let route = route.unwrap_or("none");
    let status = response.status().as_u16();
    let latency = began.elapsed();
    state.http_metrics.record(route, status, latency);
    tracing::debug!(
        %method, route, status, micros = latency.as_micros() as u64,
        "request completed"
    );
    response
}

/// Applies compression, the audit log and connection quotas, from the outside in.
pub(super) async fn inner_steps<F: Future<Output = Response>>(
    state: &ApiState,
    route: Option<&str>,
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let service = &state.service;
    #[cfg(not(madsim))]
    let coding = super::compress::accepted_coding(request.headers());
    let pending = if service.audit().is_enabled()
        && let Some(route) = route
        && let Some(action) = routes::audit_action(request.method(), route)
    {
        audit::record::begin(service, &request, action)
    } else {
        None
    };
    let joining = service.probes().check_joined().err().filter(|_| route.is_some());

    let mut response = match quotas::limit_connections(service, route, &request) {
        Some(rejection) => rejection,
        None => next(request).await,
    };

    // A joining node may not know yet what exists, so the client must retry and not trust a 404.
    if let Some(error) = joining
        && response.status() == StatusCode::NOT_FOUND
    {
        response = Problem::from(error).into_response();
    }
    if let Some(pending) = pending {
        response = Box::pin(pending.finish(response)).await;
    }
    // Simulated clients never request compression.
    #[cfg(not(madsim))]
    let response = super::compress::compress(response, coding).await;
    response
}
