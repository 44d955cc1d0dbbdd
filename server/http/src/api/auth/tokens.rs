//! /auth/tokens: creates, lists, changes, rotates and revokes tokens.

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::access::{AccessName, Rotations, Token, TokenKind};
use sprawl_core::time::WallTime;
use sprawl_server_formats::duration::{Span, parse_time, rfc3339};
use sprawl_server_service::authentication::rotation::RotationOptions;
use sprawl_server_service::authentication::tokens::{Expiry, IssuedToken, TokenDefinition};
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::fields::{parse, parse_all, secret_json};
use crate::api::audit::record;
use crate::api::codec::query::PathParam;
use crate::api::codec::schema::Deleted;
use crate::api::codec::{body, decode, integer, schema, texts};
use crate::api::json;
use crate::problem::Problem;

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
    /// Number of times that the token was rotated.
    rotations: u64,
    /// Time of the latest rotation.
    #[schema(required = true)]
    rotated_at: Option<String>,
    /// The replaced secrets that are still valid, oldest first.
    previous_secrets: Vec<PreviousSecret>,
    /// Changes with the roles and the expiry. An edit that sends it back cannot undo another edit.
    version: String,
    /// The token itself. Only in the response that creates or rotates it.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
}

/// A secret that a rotation has replaced.
#[derive(Serialize, ToSchema)]
struct PreviousSecret {
    /// Time at which its overlap ends.
    expires_at: String,
}

impl TokenInfo {
    fn of(token: &Token, service: &Service) -> Self {
        Self::new(token, service.view().settings.access().rotations(token.id), service.now())
    }

    fn new(token: &Token, rotations: Option<&Rotations>, now: WallTime) -> Self {
        let ends = rotations.into_iter().flat_map(|all| all.overlaps(token, now));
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
            rotations: rotations.map_or(0, |all| all.count),
            rotated_at: rotations.map(|all| rfc3339(all.latest)),
            previous_secrets: ends.map(|end| PreviousSecret { expires_at: rfc3339(end) }).collect(),
            version: token.version(),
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
    /// The `version` that the client has read. The edit fails if the token has changed since.
    version: Option<String>,
}

/// The options of a rotation.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct TokenRotation {
    /// Time for which the replaced secret stays valid; 24 hours by default. 0 revokes it, and all
    /// earlier secrets, at once.
    #[schema(value_type = Option<schema::Span>, inline)]
    overlap: Option<Span>,
    /// New lifetime of the token. `null` means never. By default, the expiry stays.
    #[serde(default, deserialize_with = "schema::given")]
    #[schema(value_type = Option<schema::Span>, inline)]
    expires_in: Option<Option<Span>>,
    /// New time at which the token expires, in RFC 3339. `null` means never.
    #[serde(default, deserialize_with = "schema::given")]
    #[schema(value_type = Option<String>)]
    expires_at: Option<Option<String>>,
    /// Rotates only if the token's `rotations` has this value.
    #[serde(default, deserialize_with = "integer::optional")]
    if_rotations: Option<u64>,
}

fn changed_expiry(
    lifetime: Option<Option<Span>>,
    time: Option<Option<String>>,
) -> Result<Option<Expiry>, Problem> {
    match (lifetime, time) {
        (None, None) => Ok(None),
        (lifetime, time) => expiry(lifetime.flatten(), time.flatten()).map(Some),
    }
}

fn expiry(lifetime: Option<Span>, time: Option<String>) -> Result<Expiry, Problem> {
    match (lifetime, time) {
        (Some(_), Some(_)) => {
            Err(Problem::invalid("expires_at", "cannot be used together with expires_in"))
        }
        (Some(Span(lifetime)), None) => Ok(Expiry::In(lifetime)),
        (None, Some(time)) => {
            parse_time(&time).map(Expiry::At).map_err(|error| Problem::invalid("expires_at", error))
        }
        (None, None) => Ok(Expiry::Never),
    }
}

/// Lists the API tokens and sessions, without their secrets.
#[utoipa::path(
    get, path = "/auth/tokens", tag = "auth",
    responses((status = 200, description = "The tokens", body = TokenList))
)]
pub(in crate::api) async fn list_tokens(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    let all = service.authentication().list_tokens(&caller).await?;
    let tokens = all.iter().map(|token| TokenInfo::of(token, &service)).collect();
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
        (status = 409, description = "The name is taken"),
    )
)]
pub(in crate::api) async fn create_token(
    State(service): State<Service>,
    caller: Caller,
    request: Request,
) -> Result<Response, Problem> {
    let new: NewToken = decode::parse(&body::read(&service, request).await?.bytes)?;
    let definition = TokenDefinition {
        name: parse("name", &new.name)?,
        roles: parse_all::<AccessName, _>("roles", &new.roles)?,
        description: new.description.unwrap_or_default(),
        expiry: expiry(new.expires_in, new.expires_at)?,
    };
    let IssuedToken { token, text } =
        service.authentication().create_token(&caller, definition).await?;
    let info = TokenInfo { token: Some(text), ..TokenInfo::of(&token, &service) };
    Ok(secret_json(StatusCode::CREATED, &info))
}

/// Returns a token, without its secret.
#[utoipa::path(
    get, path = "/auth/tokens/{id}", tag = "auth",
    responses((status = 200, description = "The token", body = TokenInfo))
)]
pub(in crate::api) async fn get_token(
    State(service): State<Service>,
    caller: Caller,
    id: PathParam,
) -> Result<Response, Problem> {
    let token = service.authentication().describe_token(&caller, &id.parse()?).await?;
    Ok(json(StatusCode::OK, &TokenInfo::of(&token, &service)))
}

/// Changes the roles or the expiry of an API token.
#[utoipa::path(
    patch, path = "/auth/tokens/{id}", tag = "auth",
    request_body = TokenPatch,
    responses(
        (status = 200, description = "The updated token", body = TokenInfo),
        (status = 409, description = "It is a session, or has changed"),
    )
)]
pub(in crate::api) async fn update_token(
    State(service): State<Service>,
    caller: Caller,
    id: PathParam,
    request: Request,
) -> Result<Response, Problem> {
    let id = id.parse()?;
    let patch: TokenPatch = decode::parse(&body::read(&service, request).await?.bytes)?;
    let roles = patch.roles.map(|roles| parse_all::<AccessName, _>("roles", &roles)).transpose()?;
    let expiry = changed_expiry(patch.expires_in, patch.expires_at)?;
    let token =
        service.authentication().update_token(&caller, &id, roles, expiry, patch.version).await?;
    Ok(json(StatusCode::OK, &TokenInfo::of(&token, &service)))
}

/// Gives an API token a new secret.
///
/// The id, the principal and the roles stay, and the replaced secret works until the overlap ends.
/// Only this response holds the new token. If it is lost, rotate again.
#[utoipa::path(
    post, path = "/auth/tokens/{id}/rotate", tag = "auth",
    request_body = TokenRotation,
    responses(
        (status = 200, description = "The token with its new secret", body = TokenInfo),
        (status = 409, description = "The token cannot be rotated now"),
    )
)]
pub(in crate::api) async fn rotate_token(
    State(service): State<Service>,
    caller: Caller,
    id: PathParam,
    request: Request,
) -> Result<Response, Problem> {
    let id = id.parse()?;
    let body = body::read(&service, request).await?;
    let given: TokenRotation =
        if body.bytes.is_empty() { TokenRotation::default() } else { decode::parse(&body.bytes)? };
    let options = RotationOptions {
        overlap: given.overlap.map(|Span(overlap)| overlap),
        expiry: changed_expiry(given.expires_in, given.expires_at)?,
        if_rotations: given.if_rotations,
    };
    let (issued, rotations) = service.authentication().rotate_token(&caller, &id, options).await?;
    let info = TokenInfo::new(&issued.token, Some(&rotations), service.now());
    Ok(secret_json(StatusCode::OK, &TokenInfo { token: Some(issued.text), ..info }))
}

/// Ends the overlap of a rotation: revokes every secret of a token except the newest.
#[utoipa::path(
    delete, path = "/auth/tokens/{id}/previous-secrets", tag = "auth",
    responses(
        (status = 200, description = "The token", body = TokenInfo),
        (status = 409, description = "The token was rotated meanwhile"),
    )
)]
pub(in crate::api) async fn end_token_overlap(
    State(service): State<Service>,
    caller: Caller,
    id: PathParam,
) -> Result<Response, Problem> {
    let token = service.authentication().end_token_overlap(&caller, &id.parse()?).await?;
    Ok(json(StatusCode::OK, &TokenInfo::of(&token, &service)))
}

/// Revokes an API token or a session.
#[utoipa::path(
    delete, path = "/auth/tokens/{id}", tag = "auth",
    responses((status = 200, description = "The token was revoked", body = Deleted))
)]
pub(in crate::api) async fn revoke_token(
    State(service): State<Service>,
    caller: Caller,
    id: PathParam,
) -> Result<Response, Problem> {
    let (id, principal) = service.authentication().revoke_token(&caller, &id.parse()?).await?;
    let response = json(StatusCode::OK, &Deleted::named(id));
    Ok(record::with_detail(response, "principal", &principal))
}
