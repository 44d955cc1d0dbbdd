//! The routes of the API, and everything that follows from their declarations.
//!
//! A row of [`table`] gives a route its handler, its permission and its audit action. The router,
//! the permission check, the audit log and the OpenAPI document all read that row, so no route can
//! be served without a permission or be missing from the document.
//!
//! To add a route, describe its handler with `#[utoipa::path]` and add a row. The annotation has to
//! repeat the method and the path, and a test checks that they agree.

mod openapi;
pub(super) mod permissions;
mod table;

use axum::Router;
use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::http::Method;
use axum::routing::{MethodFilter, MethodRouter};

use super::codec::query::NoQuery;
use super::{ApiState, reject_head};
use permissions::Permission;
use table::RESOURCES;

/// The paths that the separate health port serves too.
const HEALTH_PORT_PATHS: [&str; 6] =
    ["/health", "/healthz", "/health/check", "/health/live", "/health/ready", "/health/membership"];

/// The path of a pull. Its GET leases messages, so it must not serve HEAD as other GETs do.
const PULL_PATH: &str = "/subscriptions/{id}/messages";

/// A path template, with a route for each method that it supports.
struct Resource {
    path: &'static str,
    routes: &'static [Route],
    handlers: fn() -> MethodRouter<ApiState>,
}

/// One method of a [`Resource`].
struct Route {
    method: &'static str,
    permission: Permission,
    audit_action: Option<&'static str>,
}

/// Returns all routes, without middleware.
pub(super) fn api_routes() -> Router<ApiState> {
    RESOURCES.iter().fold(Router::new(), add_resource)
}

/// Returns the routes of the health port, without middleware.
pub(super) fn health_routes() -> Router<ApiState> {
    let served = RESOURCES.iter().filter(|resource| HEALTH_PORT_PATHS.contains(&resource.path));
    served.fold(Router::new(), add_resource)
}

fn add_resource(router: Router<ApiState>, resource: &Resource) -> Router<ApiState> {
    let mut handlers = (resource.handlers)();
    if resource.path == PULL_PATH {
        handlers = handlers.head(reject_head);
    }
    router.route(resource.path, handlers)
}

/// Adds a handler that runs only for requests without query parameters.
fn on_without_query<T: 'static>(
    router: MethodRouter<ApiState>,
    method: MethodFilter,
    handler: impl Handler<T, ApiState>,
) -> MethodRouter<ApiState> {
    router.on(method, move |State(state): State<ApiState>, _: NoQuery, request: Request| {
        Handler::call(handler, request, state)
    })
}

/// Returns the action as which the audit log records a request, such as `topic.delete`.
pub(super) fn audit_action(method: &Method, path: &str) -> Option<&'static str> {
    if method.is_safe() {
        return None;
    }
    Resource::find(path)?.route(method.as_str())?.audit_action
}

/// Returns the permission of a route. HEAD needs that of GET.
fn permission_of(method: &str, path: &str) -> Option<Permission> {
    let method = if method == "HEAD" { "GET" } else { method };
    let route = Resource::find(path)?.route(method)?;
    Some(route.permission)
}

impl Resource {
    fn find(path: &str) -> Option<&'static Self> {
        RESOURCES.iter().find(|resource| resource.path == path)
    }

    fn route(&self, method: &str) -> Option<&'static Route> {
        self.routes.iter().find(|route| route.method == method)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn openapi_document_matches_the_router() {
        let mut described = BTreeSet::new();
        for (path, item) in &openapi::document().paths.paths {
            for (method, _) in openapi::index::operations(item) {
                described.insert((method, path.as_str()));
            }
        }
        let mut routed = BTreeSet::new();
        for resource in RESOURCES {
            routed.extend(resource.routes.iter().map(|route| (route.method, resource.path)));
        }
        assert_eq!(described, routed);
    }

    #[test]
    fn each_path_is_declared_once() {
        let paths: BTreeSet<&str> = RESOURCES.iter().map(|resource| resource.path).collect();
        assert_eq!(paths.len(), RESOURCES.len());
        assert!(paths.contains(PULL_PATH));
        assert!(HEALTH_PORT_PATHS.iter().all(|path| paths.contains(path)));
    }

    #[test]
    fn only_administrative_changes_have_audit_actions() {
        for (method, path, expected) in [
            (Method::GET, "/topics/{topic}", None),
            (Method::POST, "/topics/{topic}/messages", None),
            (Method::PUT, "/topics/{topic}/messages", None),
            (Method::DELETE, "/topics/{topic}/messages", Some("topic.purge")),
            (Method::PATCH, "/auth/users/{name}", Some("user.update")),
            (Method::POST, "/topics/{topic}/redrive", Some("topic.redrive")),
            (Method::POST, "/cluster/nodes/{id}/decommission", Some("cluster.nodes.decommission")),
        ] {
            assert_eq!(audit_action(&method, path), expected, "{method} {path}");
        }
    }
}
