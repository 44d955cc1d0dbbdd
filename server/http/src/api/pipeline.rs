//! The steps that every request passes through, before and after authentication.
//!
//! From the outside in, they are: tracing, metrics and CORS; authentication; the route's
//! permission; compression, the audit log and connection quotas; and the handler.
//!
//! Each axum layer costs several allocations per request, so the steps share two layers, or one if
//! no access check lies between them.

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

/// The outer layer: applies CORS, and counts, times and logs each response. Never logs a body.
pub(super) async fn outer(
    State(state): State<Arc<Outer>>,
    request: Request,
    next: Next,
) -> Response {
    let began = Instant::now();
    let Outer { state, origins, includes_inner } = &*state;
    let method = request.method().clone();
    let route = request.extensions().get::<MatchedPath>().cloned();
    let is_registry = request.uri().path().starts_with(registry::PREFIX);
    let next = |request| async {
        match includes_inner {
            true => inner(State(state.clone()), request, next).await,
            false => next.run(request).await,
        }
    };
    let mut response = cors::apply(origins, request, next).await;
    if is_registry {
        response = Box::pin(registry::add_error_fields(response)).await;
    }
    let route = route.as_ref().map_or("none", MatchedPath::as_str);
    let status = response.status().as_u16();
    let latency = began.elapsed();
    state.http_metrics.record(route, status, latency);
    tracing::debug!(
        %method, route, status, micros = latency.as_micros() as u64,
        "request completed"
    );
    response
}

/// The inner layer: compression, the audit log and connection quotas, from the outside in.
pub(super) async fn inner(State(state): State<ApiState>, request: Request, next: Next) -> Response {
    let service = &state.service;
    #[cfg(not(madsim))]
    let coding = super::compress::accepted_coding(request.headers());
    let pending = if service.is_auditing()
        && let Some(route) = request.extensions().get::<MatchedPath>()
        && let Some(action) = routes::audit_action(request.method(), route.as_str())
    {
        audit::record::begin(service, &request, action)
    } else {
        None
    };
    let joining = match service.check_joined() {
        Err(error) if request.extensions().get::<MatchedPath>().is_some() => Some(error),
        Ok(()) | Err(_) => None,
    };

    let mut response = match quotas::limit_connections(service, &request) {
        Some(rejection) => rejection,
        None => next.run(request).await,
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
