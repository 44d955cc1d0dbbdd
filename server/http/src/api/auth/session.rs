//! /auth/whoami, /auth/login and /auth/logout.

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::access::{ClusterAccess, Permissions};
use sprawl_server_formats::duration::rfc3339;
use sprawl_server_service::authentication::tokens::IssuedToken;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::fields::{PasswordField, secret_json};
use super::roles::RoleGrant;
use crate::api::codec::{content_encoding, decode, texts};
use crate::api::json;
use crate::problem::{Kind, Problem};

/// The maximum size of a login's body. Anyone can send one, so it is not taken from the request
/// buffer that authenticated clients share.
const LOGIN_BYTES_MAX: usize = 8 << 10;

/// The identity and permissions of the caller.
#[derive(Serialize, ToSchema)]
struct CallerIdentity {
    /// Whether the node requires authentication. If not, everything is allowed.
    authentication: bool,
    /// The caller as `KIND:NAME`, or `anonymous` without authentication.
    principal: String,
    /// `admin`, `token`, `user`, `cert`, `oidc`, `ldap` or `anonymous`.
    kind: &'static str,
    /// The caller's roles.
    roles: Vec<String>,
    /// The caller's external groups.
    groups: Vec<String>,
    /// Access to the cluster as a whole: `none`, `monitor` or `admin`.
    cluster: &'static str,
    /// The grants of all roles.
    grants: Vec<RoleGrant>,
    /// Time at which the credential expires. `null` means never.
    #[schema(required = true)]
    expires_at: Option<String>,
}

impl CallerIdentity {
    fn anonymous() -> Self {
        Self {
            authentication: false,
            principal: "anonymous".to_owned(),
            kind: "anonymous",
            roles: Vec::new(),
            groups: Vec::new(),
            cluster: ClusterAccess::Admin.name(),
            grants: Vec::new(),
            expires_at: None,
        }
    }

    fn of(caller: &Caller, permissions: &Permissions) -> Self {
        Self {
            authentication: true,
            principal: permissions.principal().to_string(),
            kind: permissions.principal().kind().name(),
            roles: texts(permissions.roles().iter().map(|role| &role.name)),
            groups: texts(caller.identity.iter().flat_map(|identity| &identity.groups)),
            cluster: permissions.cluster().name(),
            grants: permissions.grants().map(RoleGrant::of).collect(),
            expires_at: permissions.expires().map(rfc3339),
        }
    }
}

/// Returns the identity and permissions of the caller.
#[utoipa::path(
    get, path = "/auth/whoami", tag = "auth",
    responses((status = 200, description = "The caller", body = CallerIdentity))
)]
pub(in crate::api) async fn whoami(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    let identity = match service.access().permissions(&caller)? {
        Some(permissions) => CallerIdentity::of(&caller, &permissions),
        None => CallerIdentity::anonymous(),
    };
    Ok(json(StatusCode::OK, &identity))
}

/// The credentials of a login.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct LoginRequest {
    /// Name of a local user or, if there is none, of an LDAP user.
    username: String,
    /// The user's password.
    #[schema(value_type = String, format = Password)]
    password: PasswordField,
}

/// A new session.
#[derive(Serialize, ToSchema)]
pub(super) struct LoginSession {
    /// The session token, to send as `Authorization: Bearer`.
    token: String,
    /// The user as `KIND:NAME`.
    principal: String,
    /// Time at which the session expires.
    #[schema(required = true)]
    expires_at: Option<String>,
}

/// Exchanges a password for a session token.
#[utoipa::path(
    post, path = "/auth/login", tag = "auth",
    security(()),
    request_body = LoginRequest,
    responses(
        (status = 200, description = "The session", body = LoginSession),
        (status = 401, description = "The name or the password is wrong"),
        (status = 429, description = "Too many attempts"),
    )
)]
pub(in crate::api) async fn login(
    State(service): State<Service>,
    caller: Caller,
    request: Request,
) -> Result<Response, Problem> {
    let body = read_login(&service, request).await?;
    let LoginRequest { username, password } = decode::parse(&body)?;
    Ok(session_response(service.authentication().login(&caller, &username, &password.0).await?))
}

/// Reads the body of a request that has no credential yet.
pub(super) async fn read_login(service: &Service, request: Request) -> Result<Bytes, Problem> {
    let compression = content_encoding::of(request.headers());
    let body = axum::body::to_bytes(request.into_body(), LOGIN_BYTES_MAX);
    let body = tokio::time::timeout(service.limits().body_wait_max, body).await;
    let body = body.map_err(|_| Problem::new(Kind::TooSlow, "the body did not arrive in time"))?;
    let too_large = || {
        let detail = format!("the body of a login must be complete within {LOGIN_BYTES_MAX} bytes");
        Problem::new(Kind::TooLarge, detail)
    };
    let body = body.map_err(|_| too_large())?;
    content_encoding::decode(compression?, body, LOGIN_BYTES_MAX)?.ok_or_else(too_large)
}

pub(super) fn session_response(IssuedToken { token, text }: IssuedToken) -> Response {
    let principal = token.principal.to_string();
    let expires_at = token.expires.map(rfc3339);
    secret_json(StatusCode::OK, &LoginSession { token: text, principal, expires_at })
}

/// Revokes the session token of the request.
#[utoipa::path(
    post, path = "/auth/logout", tag = "auth",
    responses(
        (status = 204, description = "The session has ended"),
        (status = 409, description = "The credential is not a session"),
    )
)]
pub(in crate::api) async fn logout(
    State(service): State<Service>,
    caller: Caller,
) -> Result<StatusCode, Problem> {
    service.authentication().logout(&caller).await?;
    Ok(StatusCode::NO_CONTENT)
}
