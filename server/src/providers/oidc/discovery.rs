//! OpenID Connect discovery: finds and downloads a provider's signing keys.

use std::path::Path;
use std::time::Duration;

use reqwest::header::ACCEPT;
use reqwest::redirect::Policy;
use reqwest::{Client, StatusCode, Url};
use serde::Deserialize;
use sprawl_server_http::api::codec::decode;
use sprawl_server_service::auth::provider_settings::is_loopback;

use super::keys::KeySet;
use crate::providers::client::tls_config;

/// The timeout of one request, including its body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of the discovery document and of the key set, in bytes.
const DOCUMENT_BYTES_MAX: usize = 1 << 20;

/// A client of one provider.
pub(super) struct Discovery {
    issuer: String,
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
    pub(super) fn new(issuer: &str, ca: Option<&Path>) -> Result<Self, String> {
        let document = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let document = Url::parse(&document).map_err(|error| format!("invalid issuer: {error}"))?;
        // A redirect could lead to plain HTTP.
        let client = Client::builder().redirect(Policy::none()).timeout(REQUEST_TIMEOUT);
        let client = client.tls_backend_preconfigured(tls_config(ca)?);
        // Only loopback providers use plain HTTP, for which a proxy must not answer.
        let client = if is_loopback(document.host_str()) { client.no_proxy() } else { client };
        let client = client.build().map_err(describe)?;
        Ok(Self { issuer: issuer.to_owned(), document, client })
    }

    /// Downloads the discovery document, and then the keys that it points to.
    pub(super) async fn fetch_keys(&self) -> Result<KeySet, String> {
        let document = self.get(&self.document).await?;
        let ProviderMetadata { issuer, jwks_uri } = decode::parse(&document)
            .map_err(|_| "its discovery document is not JSON with an issuer and a jwks_uri")?;
        if issuer != self.issuer {
            return Err(format!("its discovery document names another issuer: {issuer:?}"));
        }
        let url = Url::parse(&jwks_uri).map_err(|_| "its jwks_uri is not a URL")?;
        if url.scheme() != "https"
            && !(self.document.scheme() == "http" && is_loopback(url.host_str()))
        {
            return Err("the jwks_uri of its discovery document does not use https".to_owned());
        }
        KeySet::parse(&self.get(&url).await?)
    }

    async fn get(&self, url: &Url) -> Result<Vec<u8>, String> {
        let origin = url.origin().ascii_serialization();
        self.download(url).await.map_err(|why| format!("GET {origin}{}: {why}", url.path()))
    }

    async fn download(&self, url: &Url) -> Result<Vec<u8>, String> {
        let request = self.client.get(url.clone()).header(ACCEPT, "application/json");
        let mut response = request.send().await.map_err(describe)?;
        if response.status() != StatusCode::OK {
            return Err(format!("the status is {}", response.status()));
        }
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(describe)? {
            if body.len() + chunk.len() > DOCUMENT_BYTES_MAX {
                return Err(format!("the response is larger than {DOCUMENT_BYTES_MAX} bytes"));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }
}

fn describe(error: reqwest::Error) -> String {
    sprawl_server_formats::text::root_cause(&error.without_url())
}
