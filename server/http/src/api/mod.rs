//! The HTTP API: the router, and the state that handlers share. Endpoints live in submodules.
//!
//! `routes/table.rs` lists every route with its handler.

use std::convert::Infallible;
use std::ops::Deref;
use std::sync::Arc;

use axum::extract::{FromRef, FromRequestParts, Request as HttpRequest};
use axum::http::header::{ALLOW, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::{Router, middleware};
use serde::Serialize;
use sprawl_server_backups::Backups;
use sprawl_server_jobs::{Connectors, Jobs};
use sprawl_server_mirrors::Mirrors;
use sprawl_server_service::access::quota::ConnectionPermit;
use sprawl_server_service::origins::AllowedOrigins;
use sprawl_server_service::{Caller, Protocol, Service};
use sprawl_server_warnings::Warnings;

use crate::problem::{Kind, Problem};
pub use cluster::config::StartOption;
pub use cluster::status::{ClientListener, ListenerProtocol};
use monitoring::http_metrics::HttpMetrics;
#[cfg(not(madsim))]
pub use monitoring::otlp::start_metric_export;
pub use short_path::ShortPath;

mod audit;
mod auth;
mod backups;
mod clients;
mod cluster;
pub mod codec;
#[cfg(not(madsim))]
mod compress;
mod connectors;
mod consequences;
mod console;
mod cors;
mod groups;
mod insight;
mod messages;
mod mirrors;
mod monitoring;
mod mqtt;
mod owners;
mod pipeline;
mod quotas;
mod registry;
#[cfg(not(madsim))]
mod request_spans;
mod routes;
mod same_origin;
mod short_path;
mod sse;
mod store;
mod streams;
mod subscriptions;
mod topics;
mod ws;

/// The state of the HTTP front end, which clones share. Most handlers extract only one part, such
/// as the [`Service`].
#[derive(Clone, Debug)]
pub struct ApiState(Arc<ApiParts>);

/// The parts of an [`ApiState`].
#[derive(Debug)]
pub struct ApiParts {
    service: Service,
    jobs: Jobs,
    connectors: Connectors,
    mirrors: Mirrors,
    backups: Backups,
    warnings: Warnings,
    listeners: Vec<ClientListener>,
    options: Vec<StartOption>,
    commit: &'static str,
    sessions: sse::session::Sessions,
    http_metrics: HttpMetrics,
}

impl ApiState {
    /// Creates the state of a node that was built from `commit` and serves clients on `listeners`.
    pub fn new(
        service: Service,
        (jobs, connectors, mirrors, backups): (Jobs, Connectors, Mirrors, Backups),
        warnings: Warnings,
        listeners: Vec<ClientListener>,
        options: Vec<StartOption>,
        commit: &'static str,
    ) -> Self {
        Self(Arc::new(ApiParts {
            service,
            jobs,
            connectors,
            mirrors,
            backups,
            warnings,
            listeners,
            options,
            commit,
            sessions: sse::session::Sessions::default(),
            http_metrics: HttpMetrics::default(),
        }))
    }

    /// Returns the port on which this node serves `protocol`, if it does.
    fn port(&self, protocol: ListenerProtocol) -> Option<u16> {
        let listener = self.listeners.iter().find(|listener| listener.protocol == protocol);
        listener.map(|listener| listener.address.port())
    }
}

impl Deref for ApiState {
    type Target = ApiParts;

    fn deref(&self) -> &ApiParts {
        &self.0
    }
}

impl FromRef<ApiState> for Service {
    fn from_ref(state: &ApiState) -> Self {
        state.service.clone()
    }
}

impl FromRef<ApiState> for Jobs {
    fn from_ref(state: &ApiState) -> Self {
        state.jobs.clone()
    }
}

impl FromRef<ApiState> for Connectors {
    fn from_ref(state: &ApiState) -> Self {
        state.connectors.clone()
    }
}

impl FromRef<ApiState> for Backups {
    fn from_ref(state: &ApiState) -> Self {
        state.backups.clone()
    }
}

impl FromRef<ApiState> for Mirrors {
    fn from_ref(state: &ApiState) -> Self {
        state.mirrors.clone()
    }
}

impl FromRequestParts<ApiState> for Caller {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &ApiState) -> Result<Self, Infallible> {
        Ok(caller(&parts.extensions))
    }
}

/// Returns the caller of a request: the authenticated one, or else that of its connection.
fn caller(extensions: &Extensions) -> Caller {
    let authenticated = extensions.get::<Caller>().cloned();
    authenticated.unwrap_or_else(|| connection(extensions).caller(Protocol::Http))
}

/// Returns the connection on which a request arrived.
fn connection(extensions: &Extensions) -> &ConnectionPermit {
    extensions.get().expect("every request carries the permit of its connection")
}

/// Builds the router for the full API.
pub fn router(state: ApiState, origins: AllowedOrigins) -> Router {
    let router = routes::api_routes().fallback(no_endpoint);
    let is_open = !state.service.authentication().requires_authentication()
        && !state.service.access().checks_permissions();
    let inner = middleware::from_fn_with_state(state.clone(), pipeline::inner);
    let router = if is_open { router } else { router.layer(inner) };
    let outer = pipeline::Outer { state, origins, includes_inner: is_open };
    registry::accept_trailing_slash(with_middleware(router, outer))
}

/// Builds the router for the separate health port.
pub fn health_router(state: ApiState, origins: AllowedOrigins) -> Router {
    let outer = pipeline::Outer { state, origins, includes_inner: false };
    with_middleware(routes::health_routes().fallback(no_health_endpoint), outer)
}

fn with_middleware(router: Router<ApiState>, outer: pipeline::Outer) -> Router {
    let state = outer.state.clone();
    let router = routes::permissions::enforce(router, &state);
    let router = router.method_not_allowed_fallback(no_method);
    // Inside CORS, so that preflights need no credentials and a page can read a 401.
    let authenticate =
        middleware::from_fn_with_state(state.clone(), auth::middleware::authenticate);
    let router = if state.service.authentication().requires_authentication() {
        router.layer(authenticate)
    } else {
        router
    };
    let router = router.layer(middleware::from_fn_with_state(Arc::new(outer), pipeline::outer));
    #[cfg(not(madsim))]
    let router = request_spans::apply(router);
    router.with_state(state)
}

async fn no_endpoint(request: HttpRequest) -> Problem {
    let path = request.uri().path();
    Problem::new(
        Kind::NoEndpoint,
        format!("there is no endpoint '{path}'; GET / lists all endpoints"),
    )
}

async fn no_health_endpoint(request: HttpRequest) -> Problem {
    let path = request.uri().path();
    let detail = format!(
        "'{path}' is not served on the health port, which has only /health and the probes below it"
    );
    Problem::new(Kind::NoEndpoint, detail)
}

async fn no_method(request: HttpRequest) -> Problem {
    let method = request.method();
    let path = request.uri().path();
    let detail =
        format!("'{path}' does not support {method}; the Allow header lists the supported methods");
    Problem::new(Kind::Method, detail)
}

/// Rejects HEAD on a pull, which would lease messages without delivering them.
async fn reject_head(request: HttpRequest) -> Response {
    let mut response = no_method(request).await.into_response();
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
    response
}

/// The initial size of a JSON response, which fits the result of a publish.
const JSON_CAPACITY: usize = 256;

/// Builds a JSON response.
fn json<T: Serialize>(status: StatusCode, value: &T) -> Response {
    let mut body = Vec::with_capacity(JSON_CAPACITY);
    match serde_json::to_writer(&mut body, value) {
        Ok(()) => {
            let mut response = (status, axum::body::Body::from(body)).into_response();
            let json = HeaderValue::from_static("application/json");
            response.headers_mut().insert(CONTENT_TYPE, json);
            response
        }
        Err(error) => Problem::new(Kind::Damaged, error.to_string()).into_response(),
    }
}
