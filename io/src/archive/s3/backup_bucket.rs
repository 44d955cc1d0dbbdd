//! The bucket of a backup location, which may have its own region, endpoint and credentials.

use std::ops::Range;

use aws_config::provider_config::ProviderConfig;
use aws_sdk_s3::Client;
use aws_sdk_s3::config::{BehaviorVersion, Region};
use bytes::Bytes;
use tokio::sync::OnceCell;

use super::profile_credentials::Sources;
use super::{S3, actual_region, timeouts, to_object_error};
use crate::archive::objects::{ObjectError, ObjectFuture, ObjectStore};
use crate::archive::s3_http::{CaBundle, credentials_client};
use crate::archive::s3_layout::S3Layout;

/// A bucket whose client is set up by the first request.
#[derive(Debug)]
pub(crate) struct BackupBucket {
    access: Access,
    located: OnceCell<S3>,
}

/// The source of a bucket's endpoint and credentials.
#[derive(Debug)]
enum Access {
    /// A client with those of the archive.
    Archive(S3),
    /// A profile in the node's AWS configuration files.
    Profile { bucket: String, name: String },
}

impl BackupBucket {
    pub(super) fn beside_archive(client: S3) -> Self {
        Self { access: Access::Archive(client), located: OnceCell::new() }
    }

    pub(crate) fn with_profile(bucket: &str, name: &str) -> Self {
        let access = Access::Profile { bucket: bucket.to_owned(), name: name.to_owned() };
        Self { access, located: OnceCell::new() }
    }

    async fn store(&self) -> Result<&S3, ObjectError> {
        self.located.get_or_try_init(|| Box::pin(self.locate())).await
    }

    /// Returns a client for the bucket's region. S3 names that when it refuses a request for
    /// another one, before it checks any permission.
    async fn locate(&self) -> Result<S3, ObjectError> {
        let mut store = match &self.access {
            Access::Archive(client) => client.clone(),
            Access::Profile { bucket, name } => open_profile(bucket, name).await?,
        };
        let probe = store.client.list_objects_v2().bucket(&store.bucket).max_keys(1);
        let Err(error) = probe.send().await else { return Ok(store) };
        if let Some(region) = actual_region(&error) {
            let config = store.client.config().to_builder().region(Region::new(region.to_owned()));
            store.client = Client::from_conf(config.build());
            return Ok(store);
        }
        // A policy may allow listing only below a prefix.
        let is_refused = error.raw_response().is_some_and(|it| it.status().is_client_error());
        if is_refused { Ok(store) } else { Err(to_object_error(error)) }
    }
}

/// Creates a client from a profile alone. The SDK's default chain would prefer the environment
/// variables, which hold the endpoint and the credentials of the archive.
async fn open_profile(bucket: &str, name: &str) -> Result<S3, ObjectError> {
    let file_system = Default::default();
    let environment = Default::default();
    let files = Default::default();
    let profiles = aws_config::profile::load(&file_system, &environment, &files, None);
    let profiles = profiles.await.map_err(|error| {
        ObjectError::Failed(format!("cannot read the node's AWS configuration: {error}"))
    })?;
    let Some(profile) = profiles.get_profile(name) else {
        return Err(ObjectError::Failed(format!(
            "the node has no AWS profile {name:?}; add it to the file that AWS_CONFIG_FILE names"
        )));
    };
    if profile.get("services").is_some() {
        return Err(ObjectError::Failed(format!(
            "the AWS profile {name:?} has services, which are not supported; set endpoint_url in \
             the profile itself"
        )));
    }
    let endpoint = profile.get("endpoint_url").map(str::to_owned);
    let region = Region::new(profile.get("region").unwrap_or("us-east-1").to_owned());
    let bundle = match profile.get("ca_bundle") {
        Some(path) => CaBundle::load("the AWS profile's ca_bundle", path.into()),
        None => CaBundle::from_env(),
    };
    let bundle = bundle.map_err(|error| ObjectError::Failed(error.to_string()))?;
    let http = credentials_client(bundle.tls_config());
    let mut sts = aws_sdk_sts::Config::builder()
        .behavior_version(BehaviorVersion::latest())
        .http_client(http.clone())
        .timeout_config(timeouts())
        .region(region.clone());
    sts.set_endpoint_url(endpoint.clone());
    let platform = ProviderConfig::without_region()
        .with_region(Some(region.clone()))
        .with_behavior_version(Some(BehaviorVersion::latest()))
        .with_http_client(http);
    let credentials = Sources { profiles: &profiles, sts, platform }.provider(profile);
    let credentials = credentials.map_err(|cause| {
        ObjectError::Failed(format!("the AWS profile {name:?} gives no credentials: {cause}"))
    })?;
    Ok(S3::new(bucket.to_owned(), endpoint, region, credentials, S3Layout::default(), &bundle))
}

impl ObjectStore for BackupBucket {
    fn kind(&self) -> &'static str {
        "s3"
    }

    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> ObjectFuture<'a, ()> {
        Box::pin(async move { self.store().await?.put(name, content).await })
    }

    fn get<'a>(&'a self, name: &'a str, part: Range<u64>) -> ObjectFuture<'a, (Bytes, u64)> {
        Box::pin(async move { self.store().await?.get(name, part).await })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str) -> ObjectFuture<'a, Vec<String>> {
        Box::pin(async move { self.store().await?.list(prefix, after).await })
    }

    fn list_sizes<'a>(
        &'a self,
        prefix: &'a str,
        after: &'a str,
    ) -> ObjectFuture<'a, Vec<(String, u64)>> {
        Box::pin(async move { self.store().await?.list_sizes(prefix, after).await })
    }

    fn remove<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        Box::pin(async move { self.store().await?.remove(name).await })
    }
}
