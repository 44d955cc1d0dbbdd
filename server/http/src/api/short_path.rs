//! Serves publishes without the router, whose layers box a service and a future for each step.
//!
//! A request passes the same steps as in the router ([`super::pipeline`]), and reaches the same
//! handler. Only the audit log's step is missing, which records no publishes. Requests with a
//! query, and all requests of a node that traces, take the router.
//!
//! The steps follow each other in one future, because a nested one is copied at each level.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::Method;
use axum::response::{IntoResponse as _, Response};
use sprawl_server_service::Service;
use sprawl_server_service::origins::AllowedOrigins;

use super::auth::middleware::attach_caller;
use super::codec::body;
use super::codec::format::ResponseFormat;
use super::codec::query::Query;
use super::messages::batch::publish_batch;
use super::messages::publish::publish_body;
use super::pipeline::{InnerSteps, OuterSteps};
use super::routes::permissions::check_permission;
use super::{ApiState, caller, cors, quotas};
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
    pub(crate) fn serve(
        self,
        route: &'static str,
        mut request: Request,
    ) -> impl Future<Output = Response> {
        let outer = OuterSteps::begin(&self.0.1, &request);
        async move {
            let (state, origins) = &*self.0;
            let service = &state.service;
            let mut response = if let Some(response) = cors::intercept(origins, &request) {
                response
            } else if let Err(problem) = check_access(service, route, &mut request).await {
                problem.into_response()
            } else {
                let inner = InnerSteps::begin(service, Some(route), &request);
                let caller = caller(request.extensions());
                let result = match quotas::limit_connections(service, Some(route), &request) {
                    Some(rejection) => Ok(rejection),
                    None if route == PUBLISH => {
                        let buffered = body::read(service, request).await;
                        publish_body(service, &caller, buffered).await
                    }
                    None => {
                        let format = ResponseFormat::negotiate(request.headers());
                        let service = State(service.clone());
                        let query = Ok(Query::default());
                        Box::pin(publish_batch(service, caller, query, format, request)).await
                    }
                };
                let mut response = result.unwrap_or_else(Problem::into_response);
                inner.distrust_absence(&mut response);
                inner.compress(response).await
            };
            outer.finish(state, origins, Some(route), &mut response);
            response
        }
    }
}

async fn check_access(
    service: &Service,
    route: &'static str,
    request: &mut Request,
) -> Result<(), Problem> {
    if service.authentication().requires_authentication() {
        attach_caller(service, route, request).await?;
    }
    if service.access().checks_permissions() {
        check_permission(service, route, request, None)?;
    }
    Ok(())
}
