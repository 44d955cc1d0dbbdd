//! The node's part of single sign-on: it exchanges an authorization code for an ID token, and
//! asks the UserInfo endpoint for the claims that this lacks.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use reqwest::header::CONTENT_TYPE;
use reqwest::{RequestBuilder, Url};
use serde::Deserialize;
use sprawl_core::cluster::access::ClientIdentity;
use sprawl_server_formats::duration::wall_now;
use sprawl_server_http::api::codec::decode;
use sprawl_server_service::auth::external::{Verification, VerifyError};
use sprawl_server_service::auth::sign_on::{CodeGrant, OidcClient, SignOnProvider};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;

use super::discovery::{Discovery, describe, read_body, read_file};
use super::issuer::Issuer;
use super::token::SignedToken;
use super::{KeySource, OidcProvider, claims, rejected};
use crate::providers::client::StartError;

/// The time for which the result of discovery is reused, also a failure. Anyone can ask for it.
const ENDPOINTS_TTL: Duration = Duration::from_secs(10);
/// The maximum number of codes that are exchanged at a time.
const EXCHANGES_MAX: usize = 64;

/// The console's client of one provider.
pub(super) struct SignOn {
    client: OidcClient,
    issuer: Arc<Issuer>,
    /// The provider's settings, with the client as the only audience.
    provider: OidcProvider,
    /// The prefixes of all named providers.
    prefixes: Vec<String>,
    discovery: Discovery,
    endpoints: Mutex<Option<(Instant, Result<Endpoints, VerifyError>)>>,
    exchanges: Semaphore,
}

#[derive(Clone)]
struct Endpoints {
    authorization: Url,
    token: Url,
    user_info: Option<String>,
    /// Whether the client secret goes into the `Authorization` header, and not into the body.
    takes_basic: bool,
}

/// The fields of the discovery document that single sign-on uses.
#[derive(Deserialize)]
struct SignOnMetadata {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    userinfo_endpoint: Option<String>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

#[derive(Default, Deserialize)]
struct TokenResponse {
    id_token: Option<String>,
    access_token: Option<String>,
    error: Option<String>,
}

/// The tokens for which a code was exchanged.
struct Tokens {
    id: String,
    access: Option<String>,
}

impl SignOn {
    /// Creates the client of a provider, if one is configured.
    pub(super) fn of(
        issuer: &Arc<Issuer>,
        prefixes: &[String],
    ) -> Result<Option<Self>, StartError> {
        let mut provider = issuer.provider.clone();
        let Some(client) = provider.client.take() else { return Ok(None) };
        provider.audience.clone_from(&client.id);
        provider.audience_claim = "aud".to_owned();
        provider.keys = KeySource::Discovery;
        // That token may be meant for another host, which serves the keys.
        provider.token_file = None;
        Ok(Some(Self {
            client,
            issuer: issuer.clone(),
            discovery: Discovery::new(&provider)?,
            provider,
            prefixes: prefixes.to_vec(),
            endpoints: Mutex::new(None),
            exchanges: Semaphore::new(EXCHANGES_MAX),
        }))
    }

    async fn endpoints(&self) -> Result<Endpoints, VerifyError> {
        let mut cached = self.endpoints.lock().await;
        if let Some((until, result)) = &*cached
            && Instant::now() < *until
        {
            return result.clone();
        }
        let result = self.discover().await;
        *cached = Some((Instant::now() + ENDPOINTS_TTL, result.clone()));
        result
    }

    async fn discover(&self) -> Result<Endpoints, VerifyError> {
        let document =
            self.discovery.fetch_document().await.map_err(|why| self.failed(&why.to_string()))?;
        let metadata: SignOnMetadata = decode::parse(&document).map_err(|_| {
            self.failed("its discovery document lacks authorization_endpoint or token_endpoint")
        })?;
        if metadata.issuer != self.provider.issuer {
            return Err(self.failed("its discovery document names another issuer"));
        }
        let endpoint = |text: &str| {
            let url = Url::parse(text).ok().filter(|url| self.discovery.is_secure(url));
            url.ok_or_else(|| self.failed("one of its endpoints is not an https URL"))
        };
        let methods = metadata.token_endpoint_auth_methods_supported;
        Ok(Endpoints {
            authorization: endpoint(&metadata.authorization_endpoint)?,
            token: endpoint(&metadata.token_endpoint)?,
            user_info: metadata.userinfo_endpoint,
            takes_basic: methods.is_none_or(|all| all.iter().any(|it| it == "client_secret_basic")),
        })
    }

    async fn token_request(&self, grant: &CodeGrant) -> Result<RequestBuilder, VerifyError> {
        let Endpoints { token, takes_basic, .. } = self.endpoints().await?;
        let secret = match &self.client.secret_file {
            // Read each time, so that a new secret needs no restart.
            Some(path) => Some(read_file(path).await.map_err(|why| self.failed(&why.to_string()))?),
            None => None,
        };
        let mut request = self.discovery.post(token);
        let mut fields = vec![
            ("grant_type", "authorization_code"),
            ("code", grant.code.as_str()),
            ("code_verifier", grant.code_verifier.as_str()),
            ("redirect_uri", grant.redirect_uri.as_str()),
        ];
        let id = self.client.id.as_str();
        match secret.as_deref().map(str::trim) {
            Some(secret) if takes_basic => {
                request = request.basic_auth(form_encoded(id), Some(form_encoded(secret)));
            }
            Some(secret) => fields.extend([("client_id", id), ("client_secret", secret)]),
            None => fields.push(("client_id", id)),
        }
        let pairs: Vec<String> =
            fields.iter().map(|(name, value)| format!("{name}={}", form_encoded(value))).collect();
        Ok(request.header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(pairs.join("&")))
    }

    async fn fetch_tokens(&self, grant: &CodeGrant) -> Result<Tokens, VerifyError> {
        let request = self.token_request(grant).await?;
        let response = request.send().await.map_err(|error| self.failed(&describe(error)))?;
        let status = response.status();
        let body = read_body(response).await.map_err(|why| self.failed(&why.to_string()))?;
        let TokenResponse { id_token, access_token, error } =
            decode::parse(&body).unwrap_or_default();
        match (id_token, error.as_deref().unwrap_or("no ID token")) {
            (Some(id), _) if status.is_success() => Ok(Tokens { id, access: access_token }),
            (_, "invalid_grant") => Err(rejected("the code is wrong, used or expired")),
            (_, error) => Err(self.failed(&format!(
                "its token endpoint answered {status} ({error:.64}); check --oidc-client-id and \
                 --oidc-client-secret-file"
            ))),
        }
    }

    /// Returns the JSON of the UserInfo endpoint, or `None` if the provider has none.
    async fn fetch_user_info(&self, tokens: &Tokens) -> Result<Option<Vec<u8>>, VerifyError> {
        let Some(url) = self.endpoints().await?.user_info else { return Ok(None) };
        let failed = |cause: &str| self.failed(&format!("cannot read its UserInfo: {cause}"));
        let url = Url::parse(&url).map_err(|_| failed("the endpoint is not a URL"))?;
        let token = tokens.access.as_deref().ok_or_else(|| failed("it sent no access token"))?;
        let fetched = self.discovery.fetch_user_info(url, token).await;
        let json = fetched.map_err(|cause| failed(&cause.to_string()))?;
        if claims::parse(&json).is_err() {
            return Err(failed("the response is not a JSON object; turn off its signing"));
        }
        Ok(Some(json))
    }

    async fn identify(&self, grant: &CodeGrant) -> Result<ClientIdentity, VerifyError> {
        let _exchange = self.exchanges.try_acquire().map_err(|_| {
            VerifyError::Unavailable("too many sign-ins are in progress".to_owned())
        })?;
        let tokens = self.fetch_tokens(grant).await?;
        let token = SignedToken::parse(&tokens.id).map_err(rejected)?;
        self.issuer.check_signature(&token).await?;
        let mut claims = claims::parse(&token.claims).map_err(rejected)?;
        let claim = |name: &str| claims::string(&claims, name);
        if !claim("iss").is_some_and(|issuer| self.provider.has_issuer(&issuer)) {
            return Err(rejected("the token is from another issuer"));
        }
        if claim("azp").is_some_and(|party| party != self.client.id) {
            return Err(rejected("the token was issued to another client"));
        }
        if claim("nonce").as_ref() != Some(&grant.nonce) {
            return Err(rejected("the token belongs to another sign-in"));
        }
        let is_complete = claims::are_complete(&claims, &self.provider);
        let fetched = if is_complete { Ok(None) } else { self.fetch_user_info(&tokens).await };
        let user_info = match fetched {
            Ok(user_info) => user_info,
            // Without its groups, a user would escape their denials (rule Z14).
            Err(error) if claims::needs_groups(&claims, &self.provider) => return Err(error),
            // The ID token may suffice, and the endpoint may be out of the node's reach.
            Err(_) => None,
        };
        if let Some(json) = &user_info {
            let more = claims::parse(json).map_err(rejected)?;
            claims::merge(&mut claims, more).map_err(rejected)?;
        }
        claims::identity(&claims, &self.provider, &self.prefixes, wall_now()).map_err(rejected)
    }

    /// Logs a cause, which may name files and hosts, and returns an error that anyone may see.
    fn failed(&self, cause: &str) -> VerifyError {
        let issuer = self.provider.issuer.as_str();
        tracing::warn!(issuer, cause, "single sign-on failed");
        let detail = "the identity provider is not usable; the node's log has the cause";
        VerifyError::Unavailable(detail.to_owned())
    }
}

impl SignOnProvider for SignOn {
    fn name(&self) -> Option<&str> {
        self.provider.name.as_deref()
    }

    fn issuer(&self) -> &str {
        &self.provider.issuer
    }

    fn authorization_url(&self) -> BoxFuture<'_, Result<String, VerifyError>> {
        Box::pin(async move {
            let mut url = self.endpoints().await?.authorization;
            let scope = format!("openid {}", self.client.scopes.join(" "));
            url.query_pairs_mut()
                .append_pair("response_type", "code")
                .append_pair("client_id", &self.client.id)
                .append_pair("scope", scope.trim_end());
            Ok(String::from(url))
        })
    }

    fn redeem<'a>(&'a self, grant: &'a CodeGrant) -> Verification<'a> {
        Box::pin(self.identify(grant))
    }
}

/// Escapes a value of a form. OAuth also requires this for the parts of a Basic credential.
fn form_encoded(text: &str) -> String {
    let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    text.bytes().map(escape).collect()
}
