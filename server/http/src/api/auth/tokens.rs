//! /auth/tokens: creates, lists, changes and revokes tokens.

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::access::{AccessName, Token, TokenKind};
use sprawl_core::time::WallTime;
use sprawl_server_formats::duration::{Span, parse_time, rfc3339};
use sprawl_server_service::authentication::tokens::{Expiry, IssuedToken, TokenDefinition};
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::fields::{invalid, parse, parse_all, secret_json, texts};
use crate::api::codec::query::{NoQuery, PathParam};
use crate::api::codec::schema::Deleted;
use crate::api::codec::{body, decode, schema};
use crate::api::json;
use crate::problem::{Problem, ProblemDocument};

/// An API token or a session.
#[derive(Serialize, ToSchema)]
struct TokenInfo {
    /// Token id, which is also the middle part of the token.
    id: String,
    /// Name of the API token, or of the session's user.
    name: String,
    /// The principal that the token acts as.
    principal: String,
    /// `api` or `session`.
    kind: &'static str,
    /// The roles that the token lists. A session has the roles of its user instead.
    roles: Vec<String>,
    /// Free text for operators.
    description: String,
    /// Time of creation.
    created_at: String,
    /// Time at which the token expires. `null` means never.
    #[schema(required = true)]
    expires_at: Option<String>,
    /// Whether that time has passed.
    expired: bool,
    /// The token itself. Only in the response that creates it.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
}

impl TokenInfo {
    fn of(token: &Token, now: WallTime) -> Self {
        Self {
            id: token.id.to_string(),
            name: token.principal.name().to_owned(),
            principal: token.principal.to_string(),
            kind: match token.kind {
                TokenKind::Api => "api",
                TokenKind::Session => "session",
            },
            roles: texts(&token.roles),
            description: token.description.clone(),
            created_at: rfc3339(token.created),
            expires_at: token.expires.map(rfc3339),
            expired: token.is_expired(now),
            token: None,
        }
    }
}

/// A list of tokens.
#[derive(Serialize, ToSchema)]
struct TokenList {
    /// Number of tokens.
    count: usize,
    /// The API tokens and sessions, sorted by principal.
    tokens: Vec<TokenInfo>,
}

/// The definition of a new API token.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewToken {
    /// Unique name. The token acts as `token:NAME`.
    name: String,
    /// Names of existing roles.
    #[serde(default)]
    roles: Vec<String>,
    /// Lifetime of the token. By default, it never expires.
    #[schema(value_type = Option<schema::Span>, inline)]
    expires_in: Option<Span>,
    /// Time at which the token expires, in RFC 3339.
    expires_at: Option<String>,
    /// Free text for operators.
    description: Option<String>,
}

/// The changes to an API token. Omitted fields stay as they are.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct TokenPatch {
    /// Replaces the roles.
    roles: Option<Vec<String>>,
    /// Remaining lifetime. 0 expires the token at once, and `null` means never.
    #[serde(default, deserialize_with = "schema::given")]
    #[schema(value_type = Option<schema::Span>, inline)]
    expires_in: Option<Option<Span>>,
    /// Time at which the token expires, in RFC 3339. `null` means never.
    #[serde(default, deserialize_with = "schema::given")]
    #[schema(value_type = Option<String>)]
    expires_at: Option<Option<String>>,
}

fn expiry(lifetime: Option<Span>, time: Option<String>) -> Result<Expiry, Problem> {
    match (lifetime, time) {
        (Some(_), Some(_)) => Err(invalid("expires_at", "cannot be used together with expires_in")),
        (Some(Span(lifetime)), None) => Ok(Expiry::In(lifetime)),
        (None, Some(time)) => {
            parse_time(&time).map(Expiry::At).map_err(|error| invalid("expires_at", error))
        }
        (None, None) => Ok(Expiry::Never),
    }
}

/// Lists the API tokens and sessions, without their secrets.
#[utoipa::path(
    get, path = "/auth/tokens", tag = "auth",
    responses(
        (status = 200, description = "The tokens", body = TokenList),
    )
)]
pub(in crate::api) async fn list_tokens(
    State(service): State<Service>,
    caller: Caller,
    _: NoQuery,
) -> Result<Response, Problem> {
    let (all, now) = (service.list_tokens(&caller).await?, service.now());
    let tokens = all.iter().map(|token| TokenInfo::of(token, now)).collect();
    Ok(json(StatusCode::OK, &TokenList { count: all.len(), tokens }))
}

/// Creates an API token.
///
/// Only this response holds the token; the cluster stores its hash.
#[utoipa::path(
    post, path = "/auth/tokens", tag = "auth",
    request_body = NewToken,
    responses(
        (status = 201, description = "The new token", body = TokenInfo),
        (status = 409, description = "The name is taken", body = ProblemDocument),
        (status = "5XX", description = "Temporarily unavailable; retry", body = ProblemDocument),
    )
)]
pub(in crate::api) async fn create_token(
    State(service): State<Service>,
    caller: Caller,
    _: NoQuery,
    request: Request,
) -> Result<Response, Problem> {
    let new: NewToken = decode::parse(&body::read(&service, request).await?.bytes)?;
    let definition = TokenDefinition {
        name: parse("name", &new.name)?,
        roles: parse_all::<AccessName, _>("roles", &new.roles)?,
        description: new.description.unwrap_or_default(),
        expiry: expiry(new.expires_in, new.expires_at)?,
    };
    let IssuedToken { token, text } = service.create_token(&caller, definition).await?;
    let info = TokenInfo { token: Some(text), ..TokenInfo::of(&token, service.now()) };
    Ok(secret_json(StatusCode::CREATED, &info))
}

/// Returns a token, without its secret.
#[utoipa::path(
    get, path = "/auth/tokens/{id}", tag = "auth",
    params(("id" = String, Path, description = "Token id, or the name of an API token")),
    responses(
        (status = 200, description = "The token", body = TokenInfo),
        (status = 404, description = "The token does not exist", body = ProblemDocument),
    )
)]
pub(in crate::api) async fn get_token(
    State(service): State<Service>,
    caller: Caller,
    id: PathParam,
    _: NoQuery,
) -> Result<Response, Problem> {
    let token = service.describe_token(&caller, &id.parse()?).await?;
    Ok(json(StatusCode::OK, &TokenInfo::of(&token, service.now())))
}

/// Changes the roles or the expiry of an API token.
#[utoipa::path(
    patch, path = "/auth/tokens/{id}", tag = "auth",
    params(("id" = String, Path, description = "Token id, or the name of an API token")),
    request_body = TokenPatch,
    responses(
        (status = 200, description = "The updated token", body = TokenInfo),
        (status = 404, description = "The token does not exist", body = ProblemDocument),
        (status = 409, description = "The token is a session", body = ProblemDocument),
        (status = "5XX", description = "Temporarily unavailable; retry", body = ProblemDocument),
    )
)]
pub(in crate::api) async fn update_token(
    State(service): State<Service>,
    caller: Caller,
    id: PathParam,
    _: NoQuery,
    request: Request,
) -> Result<Response, Problem> {
    let id = id.parse()?;
    let patch: TokenPatch = decode::parse(&body::read(&service, request).await?.bytes)?;
    let roles = patch.roles.map(|roles| parse_all::<AccessName, _>("roles", &roles)).transpose()?;
    let expiry = match (patch.expires_in, patch.expires_at) {
        (None, None) => None,
        (lifetime, time) => Some(expiry(lifetime.flatten(), time.flatten())?),
    };
    let token = service.update_token(&caller, &id, roles, expiry).await?;
    Ok(json(StatusCode::OK, &TokenInfo::of(&token, service.now())))
}

/// Revokes an API token or a session.
#[utoipa::path(
    delete, path = "/auth/tokens/{id}", tag = "auth",
    params(("id" = String, Path, description = "Token id, or the name of an API token")),
    responses(
        (status = 200, description = "The token was revoked", body = Deleted),
        (status = 404, description = "The token does not exist", body = ProblemDocument),
        (status = "5XX", description = "Temporarily unavailable; retry", body = ProblemDocument),
    )
)]
pub(in crate::api) async fn revoke_token(
    State(service): State<Service>,
    caller: Caller,
    id: PathParam,
    _: NoQuery,
) -> Result<Response, Problem> {
    let id = service.revoke_token(&caller, &id.parse()?).await?;
    Ok(json(StatusCode::OK, &Deleted::named(id)))
}
