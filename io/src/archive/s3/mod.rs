//! An object store backed by the S3 API: Amazon S3, MinIO, Garage and others.

mod backup_bucket;
mod profile_credentials;

use std::collections::BTreeSet;
use std::error::Error;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use aws_credential_types::provider::ProvideCredentials as _;
use aws_sdk_s3::Client;
use aws_sdk_s3::config::retry::RetryConfig;
use aws_sdk_s3::config::timeout::TimeoutConfig;
use aws_sdk_s3::config::{
    BehaviorVersion, Credentials, Region, RequestChecksumCalculation, ResponseChecksumValidation,
    SharedCredentialsProvider, SharedHttpClient,
};
use aws_sdk_s3::error::{ProvideErrorMetadata, SdkError};
use aws_sdk_s3::primitives::ByteStream;
use base64::Engine as _;
use bytes::Bytes;
use md5::{Digest as _, Md5};

pub(super) use self::backup_bucket::BackupBucket;
use super::objects::{
    LISTED_MAX, ObjectError, ObjectFuture, ObjectStore, S3Keys, S3Options, upload_time,
};
pub use super::s3_http::{CaBundle, CaBundleError, direct_client};
use super::s3_http::{bucket_client, credentials_client};
use super::s3_layout::{KeyPrefix, S3Addressing, S3Layout};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for the first byte of a response.
const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// Attempts per request within the SDK. Callers retry again later.
const ATTEMPTS_MAX: u32 = 2;

/// A client for one S3 bucket.
#[derive(Clone, Debug)]
pub struct S3 {
    client: Client,
    bucket: String,
    prefix: KeyPrefix,
}

impl S3 {
    /// Creates a client without contacting the bucket. It also trusts the certificates in `bundle`.
    ///
    /// Without static keys, uses the default AWS credential chain: environment variables, profile
    /// files, then the platform's role credentials, which are refreshed automatically.
    pub async fn open(options: S3Options, layout: S3Layout, bundle: &CaBundle) -> Self {
        let S3Options { bucket, endpoint, region, keys } = options;
        let region = Region::new(region);
        let credentials = match keys {
            Some(S3Keys { access_key, secret_key }) => {
                let static_keys = Credentials::new(access_key, secret_key, None, None, "sprawl");
                SharedCredentialsProvider::new(static_keys)
            }
            None => {
                default_credentials(region.clone(), credentials_client(bundle.tls_config())).await
            }
        };
        Self::new(bucket, endpoint, region, credentials, layout, bundle)
    }

    fn new(
        bucket: String,
        endpoint: Option<String>,
        region: Region,
        credentials: SharedCredentialsProvider,
        layout: S3Layout,
        bundle: &CaBundle,
    ) -> Self {
        let mut config = aws_sdk_s3::Config::builder()
            .behavior_version(BehaviorVersion::latest())
            .http_client(bucket_client(bundle.tls_config()))
            .region(region)
            .force_path_style(match layout.addressing {
                S3Addressing::Auto => endpoint.is_some(),
                S3Addressing::Path => true,
                S3Addressing::Virtual => false,
            })
            .credentials_provider(credentials)
            // Not every S3 service supports the checksums that newer SDKs send by default.
            .request_checksum_calculation(RequestChecksumCalculation::WhenRequired)
            .response_checksum_validation(ResponseChecksumValidation::WhenRequired)
            .timeout_config(timeouts())
            .retry_config(RetryConfig::standard().with_max_attempts(ATTEMPTS_MAX));
        if let Some(endpoint) = endpoint {
            config = config.endpoint_url(endpoint);
        }
        Self { client: Client::from_conf(config.build()), bucket, prefix: layout.prefix }
    }

    /// Whether a listing proves that an object does not exist.
    async fn is_unlisted(&self, name: &str) -> bool {
        let key = self.prefix.key(name);
        let list = self.client.list_objects_v2().bucket(&self.bucket).prefix(&key).max_keys(1);
        let Ok(found) = list.send().await else { return false };
        // A key sorts before all others that start with it.
        match found.contents().first().and_then(|object| object.key()) {
            Some(first) => first != key && first.starts_with(&key),
            None => found.is_truncated == Some(false),
        }
    }
}

fn timeouts() -> TimeoutConfig {
    TimeoutConfig::builder().connect_timeout(CONNECT_TIMEOUT).read_timeout(READ_TIMEOUT).build()
}

/// Loads the default AWS credential chain. Missing credentials only log a warning and are looked up
/// again on use: the platform may start later than the node, and startup must not wait for the
/// bucket.
async fn default_credentials(region: Region, http: SharedHttpClient) -> SharedCredentialsProvider {
    let config = aws_config::defaults(BehaviorVersion::latest()).region(region).http_client(http);
    let provider = config
        .load()
        .await
        .credentials_provider()
        .expect("the default configuration has a credentials provider");
    if let Err(error) = provider.provide_credentials().await {
        tracing::warn!(
            %error,
            "no credentials for the bucket: set --s3-access-key and --s3-secret-key, or use a \
             standard AWS source (AWS_ACCESS_KEY_ID, a profile or an instance role)"
        );
    }
    provider
}

/// Converts an SDK error to one line: the service's error, or the cause chain if it did not
/// respond.
fn to_object_error<E>(error: SdkError<E>) -> ObjectError
where
    E: ProvideErrorMetadata + Error + 'static,
{
    if let Some(region) = actual_region(&error) {
        let reason = format!("the bucket is in region {region}: start with --s3-region {region}");
        return ObjectError::Failed(reason);
    }
    if let Some(service_error) = error.as_service_error() {
        let code = service_error.code();
        let message = service_error.message();
        if code == Some("NoSuchKey") {
            return ObjectError::Absent;
        }
        let status = error.raw_response().map_or(0, |response| response.status().as_u16());
        let code = code.map_or_else(|| format!("status {status}"), str::to_owned);
        return ObjectError::Failed(match message {
            Some(message) => format!("{code}: {message}"),
            None => code,
        });
    }
    let mut reason = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        reason = format!("{reason}: {cause}");
        source = cause.source();
    }
    ObjectError::Failed(reason)
}

/// The bucket's region, if the request failed because it was made for another one.
fn actual_region<E: ProvideErrorMetadata>(error: &SdkError<E>) -> Option<&str> {
    let response = error.raw_response()?;
    let is_redirect = matches!(response.status().as_u16(), 301 | 307);
    let codes = ["AuthorizationHeaderMalformed", "IllegalLocationConstraintException"];
    let is_misdirected = is_redirect || error.code().is_some_and(|code| codes.contains(&code));
    if is_misdirected { response.headers().get("x-amz-bucket-region") } else { None }
}

fn invalid_listing(fault: &str) -> ObjectError {
    ObjectError::Failed(format!("the store's ListObjectsV2 response {fault}"))
}

/// The value of `Content-MD5`, which buckets with Object Lock require on every upload.
async fn content_md5(content: Bytes) -> Result<String, ObjectError> {
    let digest = tokio::task::spawn_blocking(move || Md5::digest(&content)).await;
    let digest = digest.map_err(|error| ObjectError::Failed(error.to_string()))?;
    Ok(base64::engine::general_purpose::STANDARD.encode(digest))
}

impl ObjectStore for S3 {
    fn other_bucket(&self, name: &str) -> Option<Arc<dyn ObjectStore>> {
        let assumed = Self {
            client: self.client.clone(),
            bucket: name.to_owned(),
            prefix: KeyPrefix::default(),
        };
        Some(Arc::new(BackupBucket::beside_archive(assumed)))
    }

    fn kind(&self) -> &'static str {
        "s3"
    }

    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> ObjectFuture<'a, ()> {
        // The response arrives only after the whole body is sent.
        let read_timeout = READ_TIMEOUT + upload_time(content.len());
        let timeouts =
            TimeoutConfig::builder().connect_timeout(CONNECT_TIMEOUT).read_timeout(read_timeout);
        let upload_config = aws_sdk_s3::Config::builder().timeout_config(timeouts.build());
        let put = self.client.put_object().bucket(&self.bucket).key(self.prefix.key(name));
        Box::pin(async move {
            let put = put.content_md5(content_md5(content.clone()).await?);
            let put =
                put.body(ByteStream::from(content)).customize().config_override(upload_config);
            put.send().await.map(drop).map_err(to_object_error)
        })
    }

    fn get<'a>(&'a self, name: &'a str, part: Range<u64>) -> ObjectFuture<'a, (Bytes, u64)> {
        let get = self.client.get_object().bucket(&self.bucket).key(self.prefix.key(name));
        let get = get.range(format!("bytes={}-{}", part.start, part.end.saturating_sub(1))).send();
        let head = self.client.head_object().bucket(&self.bucket).key(self.prefix.key(name)).send();
        Box::pin(async move {
            let found = match get.await {
                // The range starts past the end of the object.
                Err(error) if error.code() == Some("InvalidRange") => {
                    let end =
                        head.await.map_err(to_object_error)?.content_length().unwrap_or_default();
                    return Ok((Bytes::new(), end.try_into().unwrap_or_default()));
                }
                // A service may hide absence from a user who can list only below a prefix.
                Err(error) if error.code() == Some("AccessDenied") => {
                    let error = to_object_error(error);
                    let is_absent = Box::pin(self.is_unlisted(name)).await;
                    return Err(if is_absent { ObjectError::Absent } else { error });
                }
                found => found.map_err(to_object_error)?,
            };
            let end = found.content_range().and_then(|range| range.rsplit_once('/'));
            let end = end.and_then(|(_, end)| end.parse().ok());
            // Without `Content-Range`, the response holds the whole object.
            let end = end.or_else(|| found.content_length().and_then(|all| all.try_into().ok()));
            let content = found.body.collect().await;
            let content = content.map_err(|error| ObjectError::Failed(error.to_string()))?;
            Ok((content.into_bytes(), end.unwrap_or_default()))
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str) -> ObjectFuture<'a, Vec<String>> {
        let list =
            self.client.list_objects_v2().bucket(&self.bucket).prefix(self.prefix.key(prefix));
        let list = list.max_keys(LISTED_MAX.normal() as i32);
        let list = if after.is_empty() { list } else { list.start_after(self.prefix.key(after)) };
        Box::pin(async move {
            let mut names = Vec::new();
            let mut token = None;
            let mut used = BTreeSet::new();
            loop {
                // A service may return a short page even if more names follow.
                let part = list.clone().set_continuation_token(token).send();
                let found = part.await.map_err(to_object_error)?;
                for key in found.contents().iter().filter_map(|one| one.key()) {
                    // Callers delete what is listed, and continue from its end.
                    let name = self
                        .prefix
                        .name(key)
                        .filter(|name| name.starts_with(prefix) && *name >= after);
                    let name =
                        name.ok_or_else(|| invalid_listing("ignores prefix or start-after"))?;
                    names.extend((name != after).then(|| name.to_owned()));
                }
                token = found.next_continuation_token.filter(|token| !token.is_empty());
                if names.len() >= LISTED_MAX.normal()
                    || !found.is_truncated.unwrap_or(token.is_some())
                {
                    names.truncate(LISTED_MAX.normal());
                    return Ok(names);
                }
                if token.is_none() {
                    return Err(invalid_listing("is truncated, but has no continuation token"));
                }
                if !used.insert(token.clone()) {
                    return Err(invalid_listing("repeats a continuation token"));
                }
            }
        })
    }

    fn list_sizes<'a>(
        &'a self,
        prefix: &'a str,
        after: &'a str,
    ) -> ObjectFuture<'a, Vec<(String, u64)>> {
        let list =
            self.client.list_objects_v2().bucket(&self.bucket).prefix(self.prefix.key(prefix));
        let list = if after.is_empty() { list } else { list.start_after(self.prefix.key(after)) };
        Box::pin(async move {
            let found = list.send().await.map_err(to_object_error)?;
            let sizes = found.contents().iter().filter_map(|object| {
                let name = self.prefix.name(object.key()?)?;
                let size = u64::try_from(object.size()?).ok()?;
                Some((name.to_owned(), size))
            });
            Ok(sizes.collect::<Vec<_>>())
        })
    }

    fn remove<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        let remove =
            self.client.delete_object().bucket(&self.bucket).key(self.prefix.key(name)).send();
        Box::pin(async move {
            match remove.await.map(drop).map_err(to_object_error) {
                Err(ObjectError::Absent) | Ok(()) => Ok(()),
                Err(error) => Err(error),
            }
        })
    }
}
