//! The steps that every request passes through, before and after authentication.
//!
//! From the outside in, they are: tracing, metrics and CORS; authentication; the route's
//! permission; compression, the audit log and connection quotas; and the handler.
//!
//! Each axum layer costs several allocations per request, so the steps share two layers, or one if
//! no access check lies between them. [`super::short_path`] runs the same steps without a router.

use std::sync::Arc;

use axum::extract::{MatchedPath, Request, State};
use axum::http::{HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use sprawl_server_service::origins::AllowedOrigins;
use sprawl_server_service::{Service, ServiceError};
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
    let is_registry = request.uri().path().starts_with(registry::PREFIX);
    let steps = OuterSteps::begin(&outer.origins, &request);
    let mut response = match cors::intercept(&outer.origins, &request) {
        Some(response) => response,
        None if outer.includes_inner => inner_steps(&outer.state, route, request, next).await,
        None => next.run(request).await,
    };
    if is_registry {
        response = Box::pin(registry::add_error_fields(response)).await;
    }
    steps.finish(&outer.state, &outer.origins, route, &mut response);
    response
}

/// The inner layer of the router.
pub(super) async fn inner(State(state): State<ApiState>, request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>().cloned();
    inner_steps(&state, route.as_ref().map(MatchedPath::as_str), request, next).await
}

async fn inner_steps(
    state: &ApiState,
    route: Option<&str>,
    request: Request,
    next: Next,
) -> Response {
    let service = &state.service;
    let audited = if service.audit().is_enabled()
        && let Some(route) = route
        && let Some(action) = routes::audit_action(request.method(), route)
    {
        audit::record::begin(service, &request, action)
    } else {
        None
    };
    let steps = InnerSteps::begin(service, route, &request);
    let mut response = match quotas::limit_connections(service, route, &request) {
        Some(rejection) => rejection,
        None => next.run(request).await,
    };
    steps.distrust_absence(&mut response);
    if let Some(pending) = audited {
        response = Box::pin(pending.finish(response)).await;
    }
    steps.compress(response).await
}

/// The steps outside authentication: CORS headers, and the metrics and log line of a response.
pub(super) struct OuterSteps {
    began: Instant,
    method: Method,
    allowed_origin: Option<HeaderValue>,
}

impl OuterSteps {
    pub(super) fn begin(origins: &AllowedOrigins, request: &Request) -> Self {
        let allowed_origin = cors::allowed_origin(origins, request);
        Self { began: Instant::now(), method: request.method().clone(), allowed_origin }
    }

    /// Adds the CORS headers, and counts, times and logs the response. Never logs a body.
    pub(super) fn finish(
        self,
        state: &ApiState,
        origins: &AllowedOrigins,
        route: Option<&str>,
        response: &mut Response,
    ) {
        cors::add_headers(origins, self.allowed_origin, response.headers_mut());
        let route = route.unwrap_or("none");
        let status = response.status().as_u16();
        let latency = self.began.elapsed();
        state.http_metrics.record(route, status, latency);
        tracing::debug!(
            method = %self.method, route, status, micros = latency.as_micros() as u64,
            "request completed"
        );
    }
}

/// The steps that change the response of a handler.
pub(super) struct InnerSteps {
    #[cfg(not(madsim))]
    coding: Option<super::compress::Coding>,
    /// Set if the node had not joined its cluster when the request arrived.
    joining: Option<ServiceError>,
}

impl InnerSteps {
    pub(super) fn begin(service: &Service, route: Option<&str>, request: &Request) -> Self {
        #[cfg(madsim)]
        let _ = request;
        Self {
            #[cfg(not(madsim))]
            coding: super::compress::accepted_coding(request.headers()),
            joining: service.probes().check_joined().err().filter(|_| route.is_some()),
        }
    }

    /// A joining node may not know yet what exists, so the client must retry and not trust a 404.
    pub(super) fn distrust_absence(&self, response: &mut Response) {
        if let Some(error) = &self.joining
            && response.status() == StatusCode::NOT_FOUND
        {
            *response = Problem::from(error.clone()).into_response();
        }
    }

    #[cfg(not(madsim))]
    pub(super) fn compress(self, response: Response) -> impl Future<Output = Response> {
        super::compress::compress(response, self.coding)
    }

    /// Simulated clients never request compression.
    #[cfg(madsim)]
    pub(super) fn compress(self, response: Response) -> impl Future<Output = Response> {
        std::future::ready(response)
    }
}
