//! The webhook sink: one signed POST per message, in the Standard Webhooks format.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use hmac::{Hmac, KeyInit, Mac as _};
use reqwest::header::{CONTENT_TYPE, HeaderMap, RETRY_AFTER};
use reqwest::{Client, Response};
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use sprawl_core::backoff::Backoff;

use crate::batch::{Rejection, SinkBatch, SinkMessage};
use crate::connector::{Connector, ConnectorFuture, ConnectorIdentity};
use crate::environment::Environment;
use crate::error::{ConfigError, ConnectorError, check_range, one_line, root_cause};
use crate::http_url::HttpUrl;
use crate::secrets::{SecretName, Secrets};
use crate::tls::CaPem;
use crate::traffic::count_outside_bytes;
use crate::webhook_headers::AddedHeaders;
use crate::{envelope, tls};

const TIMEOUT_MS_MAX: u64 = 60_000;
/// The upper limit of the option `max_attempts`.
const ATTEMPTS_MAX: u64 = 1_000;
/// The upper limit of the option `concurrency`.
const CONCURRENCY_MAX: u64 = 64;
/// The messages of a batch for each concurrent request, and for all of them. A node that takes
/// over repeats up to one batch.
const BATCH_MESSAGES: usize = 100;
const BATCH_MESSAGES_MAX: usize = 1_000;
/// The attempts for one message within one `write`. The node's backoff follows them.
const QUICK_ATTEMPTS_MAX: u32 = 3;
/// The delays between quick attempts.
const QUICK_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_millis(200));
/// The longest `Retry-After` that is honoured.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(15 * 60);
/// The part of a response that is read so that its connection can be used again.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// The options of a webhook sink.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WebhookSinkConfig {
    pub(crate) url: HttpUrl,
    signing_secret: SecretName,
    #[serde(default = "default_timeout_ms")]
    timeout_ms: u64,
    #[serde(default = "default_max_attempts")]
    max_attempts: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    ca_pem: Option<CaPem>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    secret_headers: BTreeMap<String, SecretName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) concurrency: Option<u64>,
}

fn default_timeout_ms() -> u64 {
    15_000
}

fn default_max_attempts() -> u64 {
    10
}

impl WebhookSinkConfig {
    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        check_range("timeout_ms", self.timeout_ms, 1..=TIMEOUT_MS_MAX)?;
        check_range("max_attempts", self.max_attempts, 1..=ATTEMPTS_MAX)?;
        check_range("concurrency", self.concurrency.unwrap_or(1), 1..=CONCURRENCY_MAX)?;
        self.headers().validate()
    }

    fn requests_max(&self) -> usize {
        self.concurrency.unwrap_or(1) as usize
    }

    pub(crate) fn batch_messages(&self) -> usize {
        (BATCH_MESSAGES * self.requests_max()).min(BATCH_MESSAGES_MAX)
    }

    pub(crate) fn headers(&self) -> AddedHeaders<'_> {
        AddedHeaders { plain: &self.headers, secret: &self.secret_headers }
    }

    /// Reads the key: the base64 after `whsec_`, or else the secret's own bytes.
    pub(crate) async fn signing_key(&self, secrets: &Secrets) -> Result<Vec<u8>, ConfigError> {
        let secret = secrets.read(&self.signing_secret).await?;
        let Some(encoded) = secret.expose().strip_prefix("whsec_") else {
            return Ok(secret.expose().into());
        };
        let key = STANDARD.decode(encoded).ok().filter(|key| !key.is_empty());
        key.ok_or_else(|| self.signing_secret.error("must have base64 after whsec_"))
    }
}

pub(crate) struct WebhookSink {
    config: WebhookSinkConfig,
    connector_id: u64,
    environment: Environment,
    client: Option<Client>,
    progress: Progress,
}

/// The progress within an unfinished batch, which a repeated `write` continues.
#[derive(Default)]
struct Progress {
    /// The batch's series and offset range.
    batch: Option<(u32, u64, u64)>,
    lanes: Vec<Lane>,
}

/// Messages that are delivered one after another.
#[derive(Default)]
struct Lane {
    /// The offsets that are neither delivered nor rejected.
    offsets: VecDeque<u64>,
    /// The failed attempts for the first message that count towards `max_attempts`.
    failures: u64,
    rejections: Vec<Rejection>,
}

/// A failed request.
struct Failure {
    kind: FailureKind,
    reason: String,
    retry_after: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FailureKind {
    /// The endpoint will never accept this message.
    Rejected,
    /// The message may be the cause, so the attempt counts towards `max_attempts`.
    Failed,
    /// The endpoint accepts no message now.
    Unavailable,
    /// The endpoint asks not to be called again.
    Gone,
}

impl WebhookSink {
    pub(crate) fn new(
        config: WebhookSinkConfig,
        identity: &ConnectorIdentity,
        environment: Environment,
    ) -> Self {
        let progress = Progress::default();
        Self { config, connector_id: identity.id, environment, client: None, progress }
    }

    async fn client(&mut self) -> Result<Client, ConnectorError> {
        self.environment.allow_list.check(&self.config.url.destination)?;
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }
        let client = Client::builder()
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .tls_backend_preconfigured(tls::client_config(self.config.ca_pem.as_ref()).await)
            .user_agent("sprawl")
            .timeout(Duration::from_millis(self.config.timeout_ms))
            .connect_timeout(Duration::from_millis(self.config.timeout_ms) / 2)
            .build()
            .map_err(|error| ConnectorError::retryable(root_cause(&error)))?;
        Ok(self.client.insert(client).clone())
    }

    async fn write_batch(&mut self, batch: &SinkBatch) -> Result<Vec<Rejection>, ConnectorError> {
        let client = self.client().await?;
        let key = self.config.signing_key(&self.environment.secrets).await?;
        let headers = self.config.headers().read(&self.environment.secrets).await?;
        let range = Some((batch.series(), batch.first_offset, batch.last_offset));
        if self.progress.batch != range {
            self.progress = Progress { batch: range, lanes: lanes(batch, &self.config) };
        }
        let config = &self.config;
        let connector_id = self.connector_id;
        let is_halted = false.into();
        let delivery = Delivery { config, connector_id, client, key, headers, batch, is_halted };
        let mut runs = Vec::new();
        for lane in &mut self.progress.lanes {
            runs.push(delivery.run(lane));
        }
        let ends: Vec<_> =
            stream::iter(runs).buffer_unordered(config.requests_max()).collect().await;
        let wait = |error: &ConnectorError| match error {
            ConnectorError::Retryable { retry_after, .. } => *retry_after,
            ConnectorError::Fatal { .. } => Some(Duration::MAX),
        };
        if let Some(error) = ends.into_iter().filter_map(Result::err).max_by_key(wait) {
            return Err(error);
        }
        let lanes = std::mem::take(&mut self.progress).lanes.into_iter();
        let mut rejections: Vec<_> = lanes.flat_map(|lane| lane.rejections).collect();
        rejections.sort_by_key(|rejection| rejection.offset);
        Ok(rejections)
    }
}

/// Divides a batch by key. A message without a key has a lane of its own, unless requests are sent
/// one at a time.
fn lanes(batch: &SinkBatch, config: &WebhookSinkConfig) -> Vec<Lane> {
    let mut lanes = Vec::new();
    let mut by_key = BTreeMap::new();
    for message in &batch.messages {
        let index = match message.key.as_deref() {
            _ if config.requests_max() == 1 => 0,
            Some(key) => *by_key.entry(key).or_insert(lanes.len()),
            None => lanes.len(),
        };
        if index == lanes.len() {
            lanes.push(Lane::default());
        }
        lanes[index].offsets.push_back(message.offset);
    }
    lanes
}

/// The state that the lanes of one `write` share.
struct Delivery<'a> {
    config: &'a WebhookSinkConfig,
    connector_id: u64,
    client: Client,
    key: Vec<u8>,
    headers: HeaderMap,
    batch: &'a SinkBatch,
    /// Whether a lane has failed. The others then finish their message, and start no further one.
    is_halted: AtomicBool,
}

impl Delivery<'_> {
    async fn run(&self, lane: &mut Lane) -> Result<(), ConnectorError> {
        while let Some(&offset) = lane.offsets.front()
            && !self.is_halted.load(Relaxed)
        {
            let messages = &self.batch.messages;
            if let Ok(index) = messages.binary_search_by_key(&offset, |message| message.offset) {
                let result = self.deliver(&self.request(&messages[index]), lane).await;
                self.is_halted.fetch_or(result.is_err(), Relaxed);
                lane.rejections.extend(result?.map(|reason| Rejection { offset, reason }));
            }
            lane.offsets.pop_front();
            lane.failures = 0;
        }
        Ok(())
    }

    fn request(&self, message: &SinkMessage) -> WebhookRequest {
        let id = format!("{:016x}_{}_{}", self.connector_id, self.batch.partition, message.offset);
        let mut body = String::new();
        envelope::append(&mut body, self.batch, message);
        WebhookRequest { id, headers: self.headers.clone(), body: body.into() }
    }

    /// Delivers one message. Returns the reason if it must be dead-lettered.
    async fn deliver(
        &self,
        request: &WebhookRequest,
        lane: &mut Lane,
    ) -> Result<Option<String>, ConnectorError> {
        let mut attempts = 0;
        let mut delay = Duration::ZERO;
        loop {
            let Err(Failure { kind, reason, retry_after }) =
                request.post(&self.client, &self.config.url, &self.key).await
            else {
                return Ok(None);
            };
            match kind {
                FailureKind::Rejected => return Ok(Some(reason)),
                FailureKind::Gone => return Err(ConnectorError::fatal(reason)),
                FailureKind::Failed => lane.failures += 1,
                FailureKind::Unavailable => {}
            }
            if lane.failures >= self.config.max_attempts {
                return Ok(Some(format!("{reason}, after {} attempts", lane.failures)));
            }
            attempts += 1;
            let is_quick = kind == FailureKind::Failed && retry_after.is_none();
            if !is_quick || attempts == QUICK_ATTEMPTS_MAX {
                return Err(ConnectorError::Retryable { reason, retry_after });
            }
            delay = QUICK_BACKOFF.after(delay);
            tokio::time::sleep(delay).await;
        }
    }
}

impl Connector for WebhookSink {
    fn write<'a>(&'a mut self, batch: &'a SinkBatch) -> ConnectorFuture<'a, Vec<Rejection>> {
        Box::pin(self.write_batch(batch))
    }
}

struct WebhookRequest {
    id: String,
    headers: HeaderMap,
    body: Bytes,
}

impl WebhookRequest {
    async fn post(&self, client: &Client, url: &HttpUrl, key: &[u8]) -> Result<(), Failure> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let request = client
            .post(url.url.clone())
            .headers(self.headers.clone())
            .header(CONTENT_TYPE, "application/json")
            .header("idempotency-key", &self.id)
            .header("webhook-id", &self.id)
            .header("webhook-timestamp", now)
            .header("webhook-signature", self.signature(key, now));
        let mut response = request.body(self.body.clone()).send().await.map_err(send_failure)?;
        let mut received = 0;
        while received < RESPONSE_BYTES_MAX
            && let Ok(Some(chunk)) = response.chunk().await
        {
            received += chunk.len();
        }
        count_outside_bytes(self.body.len() + received);
        check_status(&response)
    }

    fn signature(&self, key: &[u8], timestamp: u64) -> String {
        let mut mac = <Hmac<Sha256> as KeyInit>::new_from_slice(key)
            .expect("HMAC accepts keys of any length");
        mac.update(format!("{}.{timestamp}.", self.id).as_bytes());
        mac.update(&self.body);
        format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes()))
    }
}

fn send_failure(error: reqwest::Error) -> Failure {
    let (kind, context) = if error.is_connect() {
        (FailureKind::Unavailable, "cannot connect to the webhook")
    } else {
        (FailureKind::Failed, "the webhook did not answer")
    };
    let reason = one_line(&format!("{context}: {}", root_cause(&error.without_url())));
    Failure { kind, reason, retry_after: None }
}

/// Classifies a response. Its body is never reported, because it may repeat the request.
fn check_status(response: &Response) -> Result<(), Failure> {
    let status = response.status().as_u16();
    let (kind, note) = match status {
        200..=299 => return Ok(()),
        300..=399 => (FailureKind::Unavailable, "; redirects are not followed"),
        // These concern the endpoint or its credentials, and would dead-letter the whole topic.
        401 | 403..=405 | 407 | 429 | 502 | 503 => (FailureKind::Unavailable, ""),
        410 => (FailureKind::Gone, ", which asks to stop deliveries"),
        408 | 425 => (FailureKind::Failed, ""),
        400..=499 => (FailureKind::Rejected, ""),
        _ => (FailureKind::Failed, ""),
    };
    let reason = format!("the webhook answered with status {status}{note}");
    Err(Failure { kind, reason, retry_after: retry_after(response) })
}

fn retry_after(response: &Response) -> Option<Duration> {
    let text = response.headers().get(RETRY_AFTER)?.to_str().ok()?;
    let wait = match text.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now()).ok()?,
    };
    Some(wait.min(RETRY_AFTER_MAX))
}
