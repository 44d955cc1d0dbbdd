//! Posts advice to the operator's webhook, in order and at least once unless it keeps failing.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, StatusCode};
use rustls::RootCertStore;
use sprawl_core::backoff::Backoff;
use sprawl_io::tls::client_config;
use sprawl_server_formats::text::root_cause;
use tokio::sync::mpsc::Receiver;

use super::state::Counters;
use crate::settings::WebhookUrl;

/// The time allowed for one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of attempts for one event.
const ATTEMPTS_MAX: u32 = 5;
/// The delays between attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));

/// Posts the queued events until the queue is closed.
pub(super) async fn deliver(url: WebhookUrl, mut queue: Receiver<Bytes>, counters: Arc<Counters>) {
    let client = Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none());
    let roots =
        if url.0.starts_with("https:") { system_roots().await } else { RootCertStore::empty() };
    let client = client.tls_backend_preconfigured(client_config(roots));
    let client = match client.timeout(ATTEMPT_TIMEOUT).build() {
        Ok(client) => client,
        Err(error) => return tracing::error!(%error, "cannot create the client for the webhook"),
    };
    while let Some(body) = queue.recv().await {
        if let Err(error) = post(&client, &url, body).await {
            counters.webhook_failures.fetch_add(1, Ordering::Relaxed);
            let why = error.to_string();
            tracing::warn!(why, "failed to post advice to the webhook");
        }
    }
}

/// Loads the CAs of the system, or those that `SSL_CERT_FILE` or `SSL_CERT_DIR` names.
async fn system_roots() -> RootCertStore {
    let roots = tokio::task::spawn_blocking(sprawl_io::tls::system_roots).await;
    let roots = roots.unwrap_or_else(|_| RootCertStore::empty());
    if roots.is_empty() {
        tracing::warn!("found no CA certificates for the webhook; set SSL_CERT_FILE");
    }
    roots
}

/// The reason why an attempt failed.
#[derive(Debug, thiserror::Error)]
enum PostError {
    #[error("status {0}")]
    Status(StatusCode),
    #[error("timed out")]
    TimedOut,
    #[error("{cause}")]
    Transport { cause: String },
}

async fn post(client: &Client, url: &WebhookUrl, body: Bytes) -> Result<(), PostError> {
    let mut attempts = 0;
    let mut delay = Duration::ZERO;
    loop {
        let request = client.post(&url.0).header(CONTENT_TYPE, "application/json");
        let error = match request.body(body.clone()).send().await.map(|response| response.status())
        {
            Ok(status) if status.is_success() => return Ok(()),
            Ok(status) if is_temporary(status) => PostError::Status(status),
            Ok(status) => return Err(PostError::Status(status)),
            Err(error) if error.is_timeout() => PostError::TimedOut,
            // The URL may contain a secret.
            Err(error) => PostError::Transport { cause: root_cause(&error.without_url()) },
        };
        attempts += 1;
        if attempts == ATTEMPTS_MAX {
            return Err(error);
        }
        delay = BACKOFF.after(delay);
        tokio::time::sleep(delay).await;
    }
}

fn is_temporary(status: StatusCode) -> bool {
    status.is_server_error()
        || matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS)
}
