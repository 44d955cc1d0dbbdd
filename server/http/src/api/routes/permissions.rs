//! The permission that each route declares, and the middleware that enforces it.
//!
//! The middleware knows only the path, so it rejects what it can before the body is read. The
//! service layer makes the full check.

use axum::Router;
use axum::extract::{FromRequestParts as _, MatchedPath, RawPathParams, Request, State};
use axum::middleware::{self, Next};
use axum::response::Response;
use sprawl_core::cluster::access::{Action, ClusterAccess, PrincipalKind};
use sprawl_core::ids::SubscriptionId;
use sprawl_server_service::audit::AUDIT_TOPIC;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::{Caller, Service};
use utoipa::Modify;
use utoipa::openapi::OpenApi;

use super::permission_of;
use crate::api::{ApiState, caller};
use crate::console;
use crate::problem::{Kind, Problem, Stored};

/// The permission that a route needs. It applies to the topic or group in the route's path or, if
/// the path has none, to those in the body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Permission {
    /// No credential.
    Public,
    /// No credential for the console's page, and otherwise any valid one.
    Index,
    /// Any valid credential. A listing shows only what the caller may see.
    Authenticated,
    Monitor,
    Admin,
    /// Cluster admin, or being the user in the path.
    AdminOrOwnUser,
    /// Consume on the audit log's topic.
    AuditLog,
    Topic(Action),
    /// Publish or manage on a topic that only the service can determine.
    PublishOrManage,
    /// Manage on the output of a job, or being its owner.
    ManageOrOwn,
    DescribeTopic,
    Group(Action),
    DescribeGroup,
    /// Manage on a subscription, or consume on a member's group.
    Unsubscribe,
}

/// Adds each operation's permission to the OpenAPI document, as `x-permission`.
pub(super) struct DeclaredPermissions;

impl Modify for DeclaredPermissions {
    fn modify(&self, document: &mut OpenApi) {
        for (path, item) in &mut document.paths.paths {
            let operations = [
                ("GET", &mut item.get),
                ("PUT", &mut item.put),
                ("POST", &mut item.post),
                ("PATCH", &mut item.patch),
                ("DELETE", &mut item.delete),
            ];
            for (method, operation) in operations {
                if let Some(operation) = operation
                    && let Some(declared) = permission_of(method, path)
                {
                    let extensions = operation.extensions.get_or_insert_default();
                    extensions.insert("x-permission".to_owned(), declared.name().into());
                }
            }
        }
    }
}

/// Enforces the declared permissions on all routes of `router`, if authentication is on.
pub(in crate::api) fn enforce(router: Router<ApiState>, state: &ApiState) -> Router<ApiState> {
    if !state.service.access().checks_permissions() {
        return router;
    }
    router.route_layer(middleware::from_fn_with_state(state.clone(), check_route))
}

async fn check_route(
    State(service): State<Service>,
    route: MatchedPath,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let request = permitted(&service, route.as_str(), request).await?;
    Ok(next.run(request).await)
}

/// Returns the request if its caller has the permission that `route` declares.
async fn permitted(service: &Service, route: &str, request: Request) -> Result<Request, Problem> {
    let (mut parts, body) = request.into_parts();
    let params = RawPathParams::from_request_parts(&mut parts, &()).await.ok();
    let request = Request::from_parts(parts, body);
    check_permission(service, route, &request, params.as_ref())?;
    Ok(request)
}

/// Checks that the caller has the permission that `route` declares.
pub(in crate::api) fn check_permission(
    service: &Service,
    route: &str,
    request: &Request,
    params: Option<&RawPathParams>,
) -> Result<(), Problem> {
    let Some(permission) = permission_of(request.method().as_str(), route) else {
        let detail = format!("{} {route} declares no permission", request.method());
        return Err(Problem::new(Kind::PermissionDenied, detail));
    };
    let checked = permission.check(service, &caller(request.extensions()), request, params);
    checked.map_err(|problem| match permission {
        Permission::Topic(Action::Publish) => problem.of_publish(None, Stored::No),
        _ => problem,
    })
}

impl Permission {
    fn name(self) -> String {
        match self {
            Self::Public => "public".to_owned(),
            Self::Index | Self::Authenticated => "authenticated".to_owned(),
            Self::Monitor => "cluster:monitor".to_owned(),
            Self::Admin | Self::AdminOrOwnUser => "cluster:admin".to_owned(),
            Self::AuditLog => "audit:consume".to_owned(),
            Self::Topic(action) => format!("topic:{}", action.name()),
            Self::PublishOrManage => "topic:publish|manage".to_owned(),
            Self::ManageOrOwn => "topic:manage".to_owned(),
            Self::DescribeTopic => "topic:describe".to_owned(),
            Self::Group(action) => format!("group:{}", action.name()),
            Self::DescribeGroup => "group:describe".to_owned(),
            Self::Unsubscribe => "group:manage".to_owned(),
        }
    }

    fn check(
        self,
        service: &Service,
        caller: &Caller,
        request: &Request,
        params: Option<&RawPathParams>,
    ) -> Result<(), Problem> {
        const CREDENTIAL: Need<'static> = Need::Cluster(ClusterAccess::None);
        let param = |names: &[&str]| {
            params?.iter().find(|(name, _)| names.contains(name)).map(|(_, value)| value)
        };
        // An invalid name counts as absent. The handler rejects it.
        let topic =
            param(&["topic"]).filter(|name| service.topics().topic_name(caller, name).is_ok());
        let group = param(&["id", "group"]).and_then(|id| SubscriptionId::parse_consumer(id).ok());
        let id = group.as_ref().map(SubscriptionId::as_str);
        let need = match self {
            Self::Public => return Ok(()),
            Self::Index if console::prefers_html(request.headers()) => return Ok(()),
            Self::AdminOrOwnUser if param(&["name"]).is_some_and(|name| is_user(caller, name)) => {
                CREDENTIAL
            }
            Self::Index | Self::Authenticated | Self::PublishOrManage | Self::ManageOrOwn => {
                CREDENTIAL
            }
            Self::Monitor => Need::MONITOR,
            Self::Admin | Self::AdminOrOwnUser => Need::ADMIN,
            Self::AuditLog => Need::Topics(Action::Consume, AUDIT_TOPIC),
            Self::Topic(action) => {
                topic.map_or(Need::AnyGrant(action), |topic| Need::Topics(action, topic))
            }
            Self::DescribeTopic => topic.map_or(CREDENTIAL, Need::DescribeTopic),
            Self::Group(action) => id.map_or(Need::AnyGrant(action), |id| Need::Group(action, id)),
            Self::DescribeGroup => id.map_or(CREDENTIAL, Need::DescribeGroup),
            Self::Unsubscribe => group.as_ref().map_or(CREDENTIAL, Need::Unsubscribe),
        };
        Ok(service.access().authorize(caller, need)?)
    }
}

fn is_user(caller: &Caller, name: &str) -> bool {
    let principal = caller.identity.as_ref().map(|identity| &identity.principal);
    principal.is_some_and(|one| one.kind() == PrincipalKind::User && one.name() == name)
}
