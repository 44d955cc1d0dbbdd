//! The S3 sink: one NDJSON or Parquet object for each batch and period of time.
//!
//! It does not use the archive's client, which takes proxies and credentials from the node's
//! environment.

mod parquet_column;
mod parquet_field;
mod parquet_file;
mod time_path;

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use aws_sdk_s3::Client;
use aws_sdk_s3::config::retry::RetryConfig;
use aws_sdk_s3::config::timeout::TimeoutConfig;
use aws_sdk_s3::config::{BehaviorVersion, Credentials, Region, RequestChecksumCalculation};
use aws_sdk_s3::error::{ProvideErrorMetadata as _, SdkError};
use aws_sdk_s3::operation::put_object::PutObjectError;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use md5::{Digest as _, Md5};
use serde::{Deserialize, Deserializer, Serialize};
use sprawl_core::streams::RowType;
use sprawl_io::archive::s3::direct_client;
use sprawl_io::archive::s3_layout::check_virtual_host;
use sprawl_schemas::Notations;
use tracing::Dispatch;
use tracing::instrument::WithSubscriber as _;

use crate::allow_list::Destination;
use crate::batch::{Rejection, SinkBatch, SinkMessage};
use crate::connector::{Connector, ConnectorFuture, ConnectorIdentity};
use crate::envelope;
use crate::environment::Environment;
use crate::error::{ConfigError, ConnectorError, check_range, root_cause};
use crate::http_url::HttpUrl;
use crate::key_fields::KeyFields;
use crate::secrets::{Secret, SecretName, Secrets};
use crate::tls::{self, CaPem};
use crate::traffic::count_outside_bytes;
use parquet_column::DeclaredType;
use parquet_file::ParquetLayout;
use time_path::TimePath;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(120);
const FLUSH_INTERVAL_MS_MAX: u64 = 3_600_000;
const PREFIX_BYTES_MAX: usize = 512;
/// The `column_prefix` that a new Parquet sink gets. BigQuery reserves names that start with
/// `_partition`, and Iceberg also `_deleted`.
const COLUMN_PREFIX_DEFAULT: &str = "sprawl_";
/// The number of a batch's objects that are uploaded at the same time.
const UPLOADS_MAX: usize = 8;
/// The endings of bucket names for which the SDK chooses another host than the endpoint.
const SPECIAL_BUCKET_SUFFIXES: [&str; 3] = ["--x-s3", "--xa-s3", "--op-s3"];

/// The options of an S3 sink.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct S3SinkConfig {
    #[serde(deserialize_with = "https_by_default")]
    endpoint: HttpUrl,
    bucket: String,
    #[serde(default = "default_region")]
    region: String,
    #[serde(default)]
    prefix: String,
    access_key_secret: SecretName,
    secret_key_secret: SecretName,
    #[serde(default = "default_flush_interval_ms")]
    pub(crate) flush_interval_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    ca_pem: Option<CaPem>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) addressing: Option<Addressing>,
    #[serde(skip_serializing_if = "Option::is_none")]
    format: Option<Format>,
    #[serde(skip_serializing_if = "Option::is_none")]
    time_path: Option<TimePath>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    columns: BTreeMap<String, DeclaredType>,
    #[serde(skip_serializing_if = "Option::is_none")]
    column_prefix: Option<String>,
    /// The bucket's own host under virtual addressing. Validation sets it.
    #[serde(skip)]
    virtual_host: OnceLock<Destination>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Format {
    Ndjson,
    Parquet,
}

/// The place of the bucket's name in a URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Addressing {
    Path,
    Virtual,
}

fn https_by_default<'de, D: Deserializer<'de>>(deserializer: D) -> Result<HttpUrl, D::Error> {
    let text = String::deserialize(deserializer)?;
    let url = if text.contains(":/") { text } else { format!("https://{text}") };
    url.try_into().map_err(serde::de::Error::custom)
}

fn default_region() -> String {
    "us-east-1".to_owned()
}

fn default_flush_interval_ms() -> u64 {
    10_000
}

impl S3SinkConfig {
    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        let is_name = |text: &str, extra: &str| {
            text.len() <= 63
                && text.starts_with(|c: char| c.is_ascii_alphanumeric())
                && text.chars().all(|c| c.is_ascii_alphanumeric() || extra.contains(c))
        };
        let url = &self.endpoint.url;
        let is_special = SPECIAL_BUCKET_SUFFIXES.iter().any(|end| self.bucket.ends_with(end));
        let has_dot_segment = self.prefix.split('/').any(|part| part == "." || part == "..");
        let has_control = self.prefix.contains(char::is_control);
        let reason = if url.path() != "/" || url.query().is_some() || url.fragment().is_some() {
            "endpoint must have only a scheme, a host and a port".to_owned()
        } else if !is_name(&self.bucket, "-_.") || is_special {
            "bucket must be the name of a general purpose bucket".to_owned()
        } else if !is_name(&self.region, "-") {
            "region must be a name such as us-east-1".to_owned()
        } else if self.prefix.len() > PREFIX_BYTES_MAX || has_dot_segment || has_control {
            format!(
                "prefix must have at most {PREFIX_BYTES_MAX} bytes, no control characters, and no \
                 segment that is '.' or '..'"
            )
        } else if !self.columns.is_empty() && !self.is_parquet() {
            "columns applies only to format parquet".to_owned()
        } else if self.column_prefix.is_some() && !self.is_parquet() {
            "column_prefix applies only to format parquet".to_owned()
        } else {
            self.resolve_virtual_host()?;
            parquet_file::check_names(self)?;
            let allowed = 0..=FLUSH_INTERVAL_MS_MAX;
            return check_range("flush_interval_ms", self.flush_interval_ms, allowed);
        };
        Err(ConfigError::Invalid(reason))
    }

    pub(crate) fn is_parquet(&self) -> bool {
        self.format == Some(Format::Parquet)
    }

    pub(crate) fn check_columns(&self, topic: Option<&RowType>) -> Result<(), ConfigError> {
        if self.is_parquet() { parquet_file::check_folders(self, topic) } else { Ok(()) }
    }

    /// Returns whether this Parquet sink names no prefix, and so writes `_offset` and so on.
    pub(crate) fn lacks_column_prefix(&self) -> bool {
        self.is_parquet() && self.column_prefix.is_none()
    }

    pub(crate) fn set_default_column_prefix(&mut self) {
        self.column_prefix = Some(COLUMN_PREFIX_DEFAULT.to_owned());
    }

    /// Returns the prefix in effect. Releases up to 0.3.0 stored none for their default.
    fn column_prefix(&self) -> &str {
        self.column_prefix.as_deref().unwrap_or("_")
    }

    /// Refuses an edit after which the batch in progress could have two names in one place.
    pub(crate) fn check_edit(&self, new: &Self) -> Result<(), ConfigError> {
        let is_renamed = self.is_parquet() != new.is_parquet() || self.time_path != new.time_path;
        if is_renamed && (&self.bucket, &self.prefix) == (&new.bucket, &new.prefix) {
            let reason = "format and time_path can change only together with prefix or bucket";
            return Err(ConfigError::invalid(reason));
        }
        Ok(())
    }

    fn resolve_virtual_host(&self) -> Result<(), ConfigError> {
        if self.addressing == Some(Addressing::Virtual) {
            let service = &self.endpoint.destination;
            check_virtual_host(&self.bucket, Some(service.host()))
                .map_err(|error| ConfigError::Invalid(error.to_string()))?;
            let host = format!("{}.{service}", self.bucket).parse()?;
            self.virtual_host.get_or_init(|| host);
        }
        Ok(())
    }

    /// Returns the host that receives the requests, which the allow-list must have.
    pub(crate) fn destination(&self) -> &Destination {
        self.virtual_host.get().unwrap_or(&self.endpoint.destination)
    }

    /// Reads the access key and the secret key.
    pub(crate) async fn keys(&self, secrets: &Secrets) -> Result<[Secret; 2], ConfigError> {
        let access_key = secrets.read(&self.access_key_secret).await?;
        // It becomes part of a header.
        if !access_key.expose().bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(self.access_key_secret.error("must be one word of ASCII characters"));
        }
        Ok([access_key, secrets.read(&self.secret_key_secret).await?])
    }
}

pub(crate) struct S3Sink {
    config: S3SinkConfig,
    connector_id: u64,
    environment: Environment,
    /// The client, and the keys that it was created with.
    client: Option<(Client, [Secret; 2])>,
    fields: Option<RowType>,
    notations: Notations,
    key_fields: Option<KeyFields>,
}

/// The encoded messages of one batch and period.
struct Object {
    /// The expanded `time_path` with a final slash, or nothing.
    period: String,
    body: Vec<u8>,
    /// The `Content-MD5`, which buckets with Object Lock require.
    digest: String,
}

impl S3Sink {
    pub(crate) fn new(
        config: S3SinkConfig,
        identity: &ConnectorIdentity,
        environment: Environment,
    ) -> Self {
        Self {
            config,
            connector_id: identity.id,
            environment,
            client: None,
            fields: None,
            notations: Notations::new(),
            key_fields: None,
        }
    }

    async fn client(&mut self) -> Result<Client, ConnectorError> {
        self.environment.allow_list.check(self.config.destination())?;
        let keys = self.config.keys(&self.environment.secrets).await?;
        if let Some((client, _)) = self.client.as_ref().filter(|(_, used)| *used == keys) {
            return Ok(client.clone());
        }
        let client = new_client(&self.config, &keys).await;
        self.client = Some((client.clone(), keys));
        Ok(client)
    }

    async fn write_batch(&mut self, batch: &SinkBatch) -> Result<Vec<Rejection>, ConnectorError> {
        if batch.messages.is_empty() {
            return Ok(Vec::new());
        }
        let client = self.client().await?;
        let SinkBatch { topic, partition, first_offset, last_offset, .. } = batch;
        let S3SinkConfig { bucket, prefix, .. } = &self.config;
        // The id keeps a topic that was created again from overwriting the objects of the old one.
        let mut range = format!("{first_offset:020}-{last_offset:020}-{:016x}", self.connector_id);
        if let Some(due_ms) = batch.due_ms {
            range = format!("{range}-{due_ms}");
        }
        let (extension, content_type) = match self.config.is_parquet() {
            true => ("parquet", "application/vnd.apache.parquet"),
            false => ("ndjson", "application/x-ndjson"),
        };
        let batch = batch.clone();
        let config = self.config.clone();
        let fields = self.fields.clone();
        let notations = self.notations.clone();
        let key = self.key_fields.clone();
        let encoded = tokio::task::spawn_blocking(move || {
            let layout = config
                .is_parquet()
                .then(|| ParquetLayout::new(&config, fields.as_ref(), &notations, key.as_ref()));
            encode(&batch, &config, layout.as_ref())
        });
        let encoded =
            encoded.await.map_err(|error| ConnectorError::retryable(error.to_string()))?;
        let objects = encoded?;
        let bytes: usize = objects.iter().map(|object| object.body.len()).sum();
        let upload = |Object { period, body, digest }| {
            // Query engines expect the files directly in the folder of their period.
            let separator = if period.is_empty() { '/' } else { '-' };
            let name = format!("{prefix}{topic}/{period}{partition}{separator}{range}.{extension}");
            let put = client.put_object().bucket(bucket).key(name).content_md5(digest);
            let put = put.content_type(content_type).body(body.into());
            // The SDK's debug logs hold the access key, and its trace logs the body.
            put.send().with_subscriber(Dispatch::none())
        };
        let mut uploads = stream::iter(objects).map(upload).buffer_unordered(UPLOADS_MAX);
        while uploads.try_next().await.map_err(|error| upload_error(&error))?.is_some() {}
        count_outside_bytes(bytes);
        Ok(Vec::new())
    }
}

impl Connector for S3Sink {
    fn write<'a>(&'a mut self, batch: &'a SinkBatch) -> ConnectorFuture<'a, Vec<Rejection>> {
        Box::pin(self.write_batch(batch))
    }

    fn set_columns(&mut self, columns: Option<RowType>) {
        self.fields = columns;
    }

    fn set_notations(&mut self, notations: Notations) {
        self.notations = notations;
    }

    fn set_key_fields(&mut self, key: KeyFields) {
        self.key_fields = Some(key);
    }
}

/// Divides a batch by the times of its messages, so that a repeat gives the same objects.
fn encode(
    batch: &SinkBatch,
    config: &S3SinkConfig,
    layout: Option<&ParquetLayout<'_>>,
) -> Result<Vec<Object>, ConnectorError> {
    let mut periods = BTreeMap::<String, Vec<&SinkMessage>>::new();
    for message in &batch.messages {
        let period = config.time_path.as_ref().map(|path| path.folder(message.timestamp_ms));
        periods.entry(period.unwrap_or_default()).or_default().push(message);
    }
    let objects = periods.into_iter().map(|(period, messages)| {
        let body = match layout {
            Some(layout) => layout.encode(batch.partition, &messages).map_err(|error| {
                ConnectorError::fatal(format!("cannot encode a Parquet file: {error}"))
            })?,
            None => encode_lines(batch, &messages),
        };
        Ok(Object { period, digest: STANDARD.encode(Md5::digest(&body)), body })
    });
    objects.collect()
}

fn encode_lines(batch: &SinkBatch, messages: &[&SinkMessage]) -> Vec<u8> {
    let mut body = String::new();
    for message in messages {
        envelope::append(&mut body, batch, message);
        body.push('\n');
    }
    body.into_bytes()
}

async fn new_client(config: &S3SinkConfig, [access_key, secret_key]: &[Secret; 2]) -> Client {
    let http = direct_client(tls::client_config(config.ca_pem.as_ref()).await);
    let keys = Credentials::new(access_key.expose(), secret_key.expose(), None, None, "connector");
    let timeouts =
        TimeoutConfig::builder().connect_timeout(CONNECT_TIMEOUT).operation_timeout(UPLOAD_TIMEOUT);
    let settings = aws_sdk_s3::Config::builder()
        .behavior_version(BehaviorVersion::latest())
        .http_client(http)
        .region(Region::new(config.region.clone()))
        .credentials_provider(keys)
        .endpoint_url(config.endpoint.url.as_str().trim_end_matches('/'))
        // The host must be the one that was checked against the allow-list.
        .force_path_style(config.virtual_host.get().is_none())
        .request_checksum_calculation(RequestChecksumCalculation::WhenRequired)
        .timeout_config(timeouts.build())
        .retry_config(RetryConfig::disabled());
    Client::from_conf(settings.build())
}

/// Reports only the service's error code, because its message may repeat the access key.
fn upload_error(error: &SdkError<PutObjectError>) -> ConnectorError {
    let Some(response) = error.raw_response() else {
        return ConnectorError::retryable(format!("cannot reach S3: {}", root_cause(error)));
    };
    let status = response.status().as_u16();
    let code = error.code().unwrap_or("no error code");
    let reason = format!("S3 answered with status {status} ({code})");
    match (status, code) {
        (_, "NoSuchBucket") => ConnectorError::retryable(format!("{reason}; create the bucket")),
        (301, _) | (_, "AuthorizationHeaderMalformed") => {
            ConnectorError::fatal(format!("{reason}; check the endpoint and the region"))
        }
        _ => ConnectorError::retryable(reason),
    }
}
