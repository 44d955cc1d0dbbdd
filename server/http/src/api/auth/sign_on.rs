//! /auth/sso: single sign-on at an OpenID Connect provider.

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use sprawl_server_service::auth::sign_on::CodeGrant;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::session::{LoginSession, read_login, session_response};
use crate::api::codec::decode;
use crate::api::json;
use crate::problem::Problem;

/// The providers that offer single sign-on.
#[derive(Serialize, ToSchema)]
struct SignOnOptions {
    /// The providers that have a client id.
    providers: Vec<SignOnOption>,
}

/// A provider that offers single sign-on.
#[derive(Serialize, ToSchema)]
struct SignOnOption {
    /// The name in `--oidc-provider`, or `null` for `--oidc-issuer`.
    name: Option<String>,
    /// Issuer URL.
    issuer: String,
    /// The provider's login, or `null` while the provider is not usable. Add `redirect_uri`,
    /// `state`, `nonce`, `code_challenge` and `code_challenge_method`.
    authorization_url: Option<String>,
}

/// The result of a login at a provider.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SignOnRequest {
    /// Issuer URL.
    issuer: String,
    /// The authorization code.
    code: String,
    /// The secret of the code challenge: 43 to 128 characters.
    code_verifier: String,
    /// The `redirect_uri` of the authorization request.
    redirect_uri: String,
    /// The `nonce` of the authorization request.
    nonce: String,
}

/// Lists the providers that offer single sign-on.
#[utoipa::path(
    get, path = "/auth/sso", tag = "auth",
    security(()),
    responses((status = 200, description = "The providers, possibly none", body = SignOnOptions))
)]
pub(in crate::api) async fn list_sign_on(State(service): State<Service>) -> Response {
    let all = service.authentication().sign_on_providers();
    let lookups: Vec<_> = all.iter().map(|one| one.authorization_url()).collect();
    let urls = join_all(lookups).await;
    let providers = all.iter().zip(urls).map(|(one, url)| SignOnOption {
        name: one.name().map(str::to_owned),
        issuer: one.issuer().to_owned(),
        authorization_url: url.ok(),
    });
    json(StatusCode::OK, &SignOnOptions { providers: providers.collect() })
}

/// Exchanges an authorization code for a session token.
#[utoipa::path(
    post, path = "/auth/sso", tag = "auth",
    security(()),
    request_body = SignOnRequest,
    responses(
        (status = 200, description = "The session", body = LoginSession),
        (status = 401, description = "The code or its ID token is invalid"),
        (status = 404, description = "The issuer offers no single sign-on"),
        (status = 429, description = "Too many attempts"),
    )
)]
pub(in crate::api) async fn sign_on(
    State(service): State<Service>,
    caller: Caller,
    request: Request,
) -> Result<Response, Problem> {
    let body = read_login(&service, request).await?;
    let given: SignOnRequest = decode::parse(&body)?;
    // A provider treats an empty verifier as absent, which would turn PKCE off.
    if !(43..=128).contains(&given.code_verifier.len()) {
        return Err(Problem::invalid("code_verifier", "must have 43 to 128 characters"));
    }
    let SignOnRequest { issuer, code, code_verifier, redirect_uri, nonce } = given;
    let grant = CodeGrant { code, code_verifier, redirect_uri, nonce };
    Ok(session_response(service.authentication().sign_on(&caller, &issuer, &grant).await?))
}
