//! OpenID Connect discovery: finds and downloads a provider's signing keys.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::time::Duration;

use reqwest::header::ACCEPT;
use reqwest::redirect::Policy;
use reqwest::{Client, RequestBuilder, Response, StatusCode, Url};
use serde::Deserialize;
use sprawl_server_http::api::codec::decode;
use sprawl_server_service::auth::provider_settings::is_loopback;

use super::error::FetchError;
use super::keys::KeySet;
use super::{KeySource, OidcProvider};
use crate::providers::client::{StartError, tls_config};

/// The timeout of one request, including its body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of the discovery document and of the key set, in bytes.
const DOCUMENT_BYTES_MAX: usize = 1 << 20;

/// A client of one provider.
pub(super) struct Discovery {
    provider: OidcProvider,
    /// The configured key set, or else the discovery document.
    document: Url,
    client: Client,
}

/// The fields of the discovery document that the node uses.
#[derive(Deserialize)]
struct ProviderMetadata {
    issuer: String,
    jwks_uri: String,
}

impl Discovery {
    pub(super) fn new(provider: &OidcProvider) -> Result<Self, StartError> {
        let url = if let KeySource::Url(url) = &provider.keys {
            url.clone()
        } else {
            let issuer = provider.issuer.trim_end_matches('/');
            format!("{issuer}/.well-known/openid-configuration")
        };
        let document = Url::parse(&url).map_err(|_| StartError::Url(url))?;
        // A redirect could lead to plain HTTP.
        let client = Client::builder().redirect(Policy::none()).timeout(REQUEST_TIMEOUT);
        // A provider may close an idle connection just as it is reused. That would fail a sign-in,
        // because a code cannot be sent twice.
        let client = client.pool_max_idle_per_host(0);
        let client = client.tls_backend_preconfigured(tls_config(provider.ca.as_deref())?);
        // Only loopback providers use plain HTTP, for which a proxy must not answer.
        let client = if is_loopback(document.host_str()) { client.no_proxy() } else { client };
        let client = client.build().map_err(|error| StartError::Tls(describe(error)))?;
        Ok(Self { provider: provider.clone(), document, client })
    }

    /// Reads the keys from their file or URL, or from the URL in the discovery document.
    pub(super) async fn fetch_keys(&self) -> Result<KeySet, FetchError> {
        if let KeySource::File(path) = &self.provider.keys {
            return KeySet::parse(read_file(path).await?.as_bytes());
        }
        let document = self.fetch_document().await?;
        if self.provider.keys != KeySource::Discovery {
            return KeySet::parse(&document);
        }
        let ProviderMetadata { issuer, jwks_uri } =
            decode::parse(&document).map_err(|_| FetchError::InvalidDocument)?;
        if issuer != self.provider.issuer {
            return Err(FetchError::OtherIssuer(issuer));
        }
        let url = Url::parse(&jwks_uri).map_err(|_| FetchError::InvalidKeysUrl)?;
        if !self.is_secure(&url) {
            return Err(FetchError::InsecureKeysUrl);
        }
        KeySet::parse(&self.get(&url).await?)
    }

    /// Downloads the configured key set, or else the discovery document.
    pub(super) async fn fetch_document(&self) -> Result<Vec<u8>, FetchError> {
        self.get(&self.document).await
    }

    /// Returns whether a URL in the discovery document has TLS, or needs none.
    pub(super) fn is_secure(&self, url: &Url) -> bool {
        match url.scheme() {
            "http" => self.document.scheme() == "http" && is_loopback(url.host_str()),
            other => other == "https",
        }
    }

    pub(super) fn post(&self, url: Url) -> RequestBuilder {
        self.client.post(url).header(ACCEPT, "application/json")
    }

    /// Downloads the claims of an access token's user.
    pub(super) async fn fetch_user_info(
        &self,
        url: Url,
        token: &str,
    ) -> Result<Vec<u8>, FetchError> {
        if !self.is_secure(&url) {
            return Err(FetchError::InsecureEndpoint);
        }
        let request = self.client.get(url).header(ACCEPT, "application/json").bearer_auth(token);
        let response = request.send().await.map_err(transport_error)?;
        match response.status() {
            StatusCode::OK => read_body(response).await,
            status => Err(FetchError::Status(status)),
        }
    }

    async fn get(&self, url: &Url) -> Result<Vec<u8>, FetchError> {
        let origin = url.origin().ascii_serialization();
        self.download(url).await.map_err(|cause| FetchError::Get {
            url: format!("{origin}{}", url.path()),
            cause: Box::new(cause),
        })
    }

    async fn download(&self, url: &Url) -> Result<Vec<u8>, FetchError> {
        let mut request = self.client.get(url.clone()).header(ACCEPT, "application/json");
        // A Kubernetes API server names its keys by another address, for which its own CA vouches.
        // Any other host could use the token against the issuer.
        let is_trusted = url.origin() == self.document.origin() || self.provider.ca.is_some();
        let token_file = if is_trusted { self.provider.token_file.as_ref() } else { None };
        if let Some(path) = token_file {
            // Read each time, because the kubelet replaces the token before it expires.
            request = request.bearer_auth(read_file(path).await?.trim());
        }
        let response = request.send().await.map_err(transport_error)?;
        let status = response.status();
        if token_file.is_none()
            && matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
        {
            return Err(FetchError::TokenNeeded(status));
        }
        if status != StatusCode::OK {
            return Err(FetchError::Status(status));
        }
        read_body(response).await
    }
}

pub(super) async fn read_body(mut response: Response) -> Result<Vec<u8>, FetchError> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(transport_error)? {
        if body.len() + chunk.len() > DOCUMENT_BYTES_MAX {
            return Err(FetchError::TooLarge { bytes_max: DOCUMENT_BYTES_MAX });
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

pub(super) async fn read_file(path: &Path) -> Result<String, FetchError> {
    let owned = path.to_owned();
    let read = tokio::task::spawn_blocking(move || {
        let text = io::read_to_string(File::open(owned)?.take(DOCUMENT_BYTES_MAX as u64 + 1))?;
        match text.len() {
            _ if text.trim().is_empty() => Err(io::Error::other("it is empty")),
            1..=DOCUMENT_BYTES_MAX => Ok(text),
            _ => Err(io::Error::other(format!("it must have 1 to {DOCUMENT_BYTES_MAX} bytes"))),
        }
    });
    let read = read.await.unwrap_or_else(|error| Err(io::Error::other(error)));
    read.map_err(|error| FetchError::File { path: path.to_owned(), error })
}

fn transport_error(error: reqwest::Error) -> FetchError {
    FetchError::Transport(describe(error))
}

pub(super) fn describe(error: reqwest::Error) -> String {
    sprawl_server_formats::text::root_cause(&error.without_url())
}
