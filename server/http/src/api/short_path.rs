//! Serves publishes without the router, whose layers box a service and a future for each step.
//!
//! A request passes the same steps as in the router ([`super::pipeline`]), and reaches the same
//! handler. Requests with a query, and all requests of a node that traces, take the router.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::Method;
use axum::response::{IntoResponse as _, Response};
use sprawl_server_service::origins::AllowedOrigins;

use super::auth::middleware::attach_caller;
use super::codec::format::ResponseFormat;
use super::codec::query::Query;
use super::messages::batch::publish_batch;
use super::messages::publish::publish;
use super::routes::permissions::permitted;
use super::{ApiState, caller, pipeline};
use crate::problem::Problem;

const PUBLISH: &str = "/publish";
const PUBLISH_BATCH: &str = "/publish/batch";

/// The handler of the publish routes.
#[derive(Clone, Debug)]
pub struct ShortPath(Arc<(ApiState, AllowedOrigins)>);

impl ShortPath {
    /// Creates the short path beside the [`router`](super::router) with the same arguments, unless
    /// the node traces requests.
    #[must_use]
    pub fn new(state: ApiState, origins: AllowedOrigins) -> Option<Self> {
        #[cfg(not(madsim))]
        if sprawl_server_service::telemetry::tracer().is_some() {
            return None;
        }
        Some(Self(Arc::new((state, origins))))
    }

    /// Returns the route of a request that may take the short path.
    pub(crate) fn route_of(request: &Request) -> Option<&'static str> {
        if request.method() != Method::POST || request.uri().query().is_some() {
            return None;
        }
        [PUBLISH, PUBLISH_BATCH].into_iter().find(|route| *route == request.uri().path())
    }

    /// Answers a request for which [`Self::route_of`] returned `route`.
    pub(crate) async fn serve(self, route: &'static str, request: Request) -> Response {
        let (state, origins) = &*self.0;
        let next = |request| async {
            check_and_handle(state, route, request).await.unwrap_or_else(Problem::into_response)
        };
        pipeline::outer_steps(state, origins, Some(route), request, next).await
    }
}

async fn check_and_handle(
    state: &ApiState,
    route: &'static str,
    mut request: Request,
) -> Result<Response, Problem> {
    let service = &state.service;
    // The futures are boxed to keep them out of this one, which is copied for each request.
    if service.authentication().requires_authentication() {
        Box::pin(attach_caller(service, route, &mut request)).await?;
    }
    if service.access().checks_permissions() {
        request = Box::pin(permitted(service, route, request)).await?;
    }
    let handle = |request: Request| async move {
        let service = State(service.clone());
        let caller = caller(request.extensions());
        let query = Ok(Query::default());
        let result = if route == PUBLISH {
            publish(service, caller, query, request).await
        } else {
            let format = ResponseFormat::negotiate(request.headers());
            Box::pin(publish_batch(service, caller, query, format, request)).await
        };
        result.unwrap_or_else(Problem::into_response)
    };
    Ok(pipeline::inner_steps(state, Some(route), request, handle).await)
}
