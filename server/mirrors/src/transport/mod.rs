//! HTTP requests to a source cluster, with TLS, a bearer token and compression.

use std::time::Duration;

use bytes::Bytes;
use reqwest::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE};
use reqwest::{Client, Url, redirect};
use sprawl_connectors::{Secrets, count_outside_bytes};
use sprawl_core::small_limits::Limit;
use sprawl_core::wire::FRAME_BYTES_MAX;
use sprawl_server_formats::text::root_cause;
use sprawl_server_service::Service;
use sprawl_server_service::monitor::blocking;
use tokio::sync::OnceCell;

use crate::definition::Connection;
use crate::link::{HttpReply, LinkError};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A pool of connections to the nodes of one source.
#[derive(Debug)]
pub(crate) struct Transport {
    client: OnceCell<Client>,
    secrets: Secrets,
}

/// Checks that a URL names a node over HTTP or HTTPS, and holds no credentials.
pub(crate) fn check_url(text: &str) -> Result<(), String> {
    let url = Url::parse(text).map_err(|error| error.to_string())?;
    let has_extras = url.query().is_some() || url.fragment().is_some();
    if !matches!(url.scheme(), "http" | "https") || has_extras {
        return Err("must have the form https://HOST:PORT".to_owned());
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err("must not hold credentials; use token_secret".to_owned());
    }
    Ok(())
}

/// Checks that a text holds CA certificates, and no private key.
pub(crate) fn check_ca(pem: &str) -> Result<(), String> {
    sprawl_connectors::check_ca_pem(pem).map_err(|error| error.to_string())
}

impl Transport {
    pub(crate) fn new(service: &Service) -> Self {
        Self { client: OnceCell::new(), secrets: service.security().connectors.secrets.clone() }
    }

    /// Posts JSON, and returns the decompressed reply.
    pub(crate) async fn post(
        &self,
        connection: &Connection,
        url: &str,
        body: Bytes,
    ) -> Result<HttpReply, LinkError> {
        let unreachable = |error: reqwest::Error| LinkError::Unreachable(root_cause(&error));
        let client = self.client.get_or_try_init(|| build_client(connection)).await?;
        let sent_bytes = body.len();
        let mut request = client.post(url).header(CONTENT_TYPE, "application/json").body(body);
        if let Some(name) = &connection.token_secret {
            // It is read for each request, so that a new token needs no restart.
            let token = self.secrets.reveal(name).await;
            request =
                request.bearer_auth(token.map_err(|error| LinkError::Fatal(error.to_string()))?);
        }
        if connection.compresses {
            request = request.header(ACCEPT_ENCODING, "zstd");
        }
        let mut response = request.send().await.map_err(unreachable)?;
        count_outside_bytes(sent_bytes);
        let status = response.status().as_u16();
        let mut body = Vec::new();
        let is_compressed = response.headers().contains_key(CONTENT_ENCODING);
        while let Some(chunk) = response.chunk().await.map_err(unreachable)? {
            count_outside_bytes(chunk.len());
            if body.len() + chunk.len() > FRAME_BYTES_MAX {
                return Err(LinkError::malformed());
            }
            body.extend_from_slice(&chunk);
        }
        let wire_bytes = body.len() as u64;
        if is_compressed {
            body = blocking(move || decompress(&body))
                .await
                .flatten()
                .ok_or_else(LinkError::malformed)?;
        }
        Ok(HttpReply { status, body: body.into(), wire_bytes })
    }
}

async fn build_client(connection: &Connection) -> Result<Client, LinkError> {
    let tls = sprawl_connectors::tls_client_config(connection.ca_pem.as_deref()).await;
    let tls = tls.map_err(|error| LinkError::Fatal(error.to_string()))?;
    // Parallel connections use a long link better than the streams of one HTTP/2 connection.
    let client = Client::builder().no_proxy().redirect(redirect::Policy::none()).http1_only();
    let client = client.tls_backend_preconfigured(tls).connect_timeout(CONNECT_TIMEOUT);
    client.build().map_err(|error| LinkError::Fatal(root_cause(&error)))
}

/// Decompresses a zstd frame of at most [`FRAME_BYTES_MAX`].
fn decompress(compressed: &[u8]) -> Option<Vec<u8>> {
    const STEP_BYTES: Limit<usize> = Limit::new(1 << 20, "mirror-decompress-bytes", &[100, 1_000]);
    let mut context = zstd_safe::DCtx::create();
    let mut input = zstd_safe::InBuffer::around(compressed);
    let mut plain = Vec::new();
    let mut filled = 0;
    while filled < FRAME_BYTES_MAX {
        plain.resize(filled + STEP_BYTES.get(), 0);
        let mut output = zstd_safe::OutBuffer::around(&mut plain[filled..]);
        let remaining = context.decompress_stream(&mut output, &mut input).ok()?;
        let written = output.pos();
        filled += written;
        if remaining == 0 {
            plain.truncate(filled);
            return Some(plain);
        }
        if written == 0 && input.pos() == compressed.len() {
            break;
        }
    }
    None
}
