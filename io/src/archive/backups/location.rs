//! The bucket or folder that a backup's location names.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::archive::ArchiveClient;
use crate::archive::objects::{ObjectFuture, ObjectStore};
use crate::archive::s3_layout::KeyPrefix;

/// The folder of all backups within a location.
const FOLDER: &str = "backups/";
const LOCATION_BYTES_MAX: usize = 1_024;

/// The reason why a node cannot use a location.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LocationError {
    /// The text names neither a bucket nor a folder.
    #[error("must be s3://BUCKET[/PREFIX][?profile=NAME] or the absolute path of a folder")]
    Malformed,
    /// No location is given, and there is no default.
    #[error(
        "this node has no object store; start it with --storage-type s3 or folder, or name a \
         location"
    )]
    NoStore,
    /// The node has no endpoint and no credentials for a bucket.
    #[error("a bucket needs ?profile=NAME, or the endpoint and credentials of --storage-type s3")]
    NoS3,
    /// The folder cannot be opened.
    #[error("{0}")]
    Folder(String),
}

/// The objects of a store that are below a prefix.
#[derive(Debug)]
struct Below {
    objects: Arc<dyn ObjectStore>,
    prefix: String,
}

pub(super) fn open(
    location: Option<&str>,
    archive: Option<&ArchiveClient>,
) -> Result<Arc<dyn ObjectStore>, LocationError> {
    let is_plain =
        |text: &str| text.len() <= LOCATION_BYTES_MAX && !text.contains(char::is_control);
    let (objects, prefix): (Arc<dyn ObjectStore>, _) = match location {
        None => (archive.ok_or(LocationError::NoStore)?.metered.clone(), KeyPrefix::default()),
        Some(text) if !is_plain(text) => return Err(LocationError::Malformed),
        Some(path) if path.starts_with('/') => (folder(path)?, KeyPrefix::default()),
        Some(text) => {
            let (url, profile) = split_profile(text).ok_or(LocationError::Malformed)?;
            let (bucket, prefix) = parse_bucket(url).ok_or(LocationError::Malformed)?;
            let objects = match profile {
                Some(profile) => bucket_of_profile(bucket, profile),
                None => archive.and_then(|archive| archive.configured.other_bucket(bucket)),
            };
            (objects.ok_or(LocationError::NoS3)?, prefix)
        }
    };
    Ok(Arc::new(Below { objects, prefix: prefix.key(FOLDER) }))
}

/// Separates the name of an AWS profile from a URL. Returns `None` if the name is invalid.
fn split_profile(text: &str) -> Option<(&str, Option<&str>)> {
    let Some((url, name)) = text.split_once("?profile=") else { return Some((text, None)) };
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
    let is_valid = !name.is_empty() && name.chars().all(is_allowed);
    is_valid.then_some((url, Some(name)))
}

fn parse_bucket(url: &str) -> Option<(&str, KeyPrefix)> {
    let path = url.strip_prefix("s3://")?;
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.');
    let is_valid = (3..=63).contains(&bucket.len())
        && bucket.bytes().all(is_allowed)
        && bucket.trim_matches(['-', '.']) == bucket;
    if !is_valid {
        return None;
    }
    Some((bucket, prefix.parse().ok()?))
}

#[cfg(not(madsim))]
fn bucket_of_profile(bucket: &str, profile: &str) -> Option<Arc<dyn ObjectStore>> {
    Some(Arc::new(crate::archive::s3::BackupBucket::with_profile(bucket, profile)))
}

#[cfg(madsim)]
fn bucket_of_profile(_: &str, _: &str) -> Option<Arc<dyn ObjectStore>> {
    None
}

#[cfg(not(madsim))]
fn folder(path: &str) -> Result<Arc<dyn ObjectStore>, LocationError> {
    let opened = crate::archive::folder::Folder::open(path.as_ref());
    Ok(Arc::new(opened.map_err(|error| LocationError::Folder(error.to_string()))?))
}

#[cfg(madsim)]
fn folder(_: &str) -> Result<Arc<dyn ObjectStore>, LocationError> {
    Err(LocationError::Folder("folders are not simulated".to_owned()))
}

impl Below {
    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }
}

impl ObjectStore for Below {
    fn kind(&self) -> &'static str {
        self.objects.kind()
    }

    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> ObjectFuture<'a, ()> {
        Box::pin(async move { self.objects.put(&self.key(name), content).await })
    }

    fn get<'a>(&'a self, name: &'a str, part: Range<u64>) -> ObjectFuture<'a, (Bytes, u64)> {
        Box::pin(async move { self.objects.get(&self.key(name), part).await })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str) -> ObjectFuture<'a, Vec<String>> {
        Box::pin(async move {
            let after = if after.is_empty() { String::new() } else { self.key(after) };
            let keys = self.objects.list(&self.key(prefix), &after).await?;
            Ok(keys
                .iter()
                .filter_map(|key| key.strip_prefix(&self.prefix))
                .map(Into::into)
                .collect())
        })
    }

    fn list_sizes<'a>(
        &'a self,
        prefix: &'a str,
        after: &'a str,
    ) -> ObjectFuture<'a, Vec<(String, u64)>> {
        Box::pin(async move {
            let after = if after.is_empty() { String::new() } else { self.key(after) };
            let page = self.objects.list_sizes(&self.key(prefix), &after).await?;
            let sizes = page.into_iter().filter_map(|(key, size)| {
                let name = key.strip_prefix(&self.prefix)?;
                Some((name.to_owned(), size))
            });
            Ok(sizes.collect::<Vec<_>>())
        })
    }

    fn remove<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        Box::pin(async move { self.objects.remove(&self.key(name)).await })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_is_a_bucket_or_an_absolute_path() {
        let (bucket, prefix) = parse_bucket("s3://off.site/team/prod/").expect("it is valid");
        assert_eq!((bucket, prefix.key(FOLDER).as_str()), ("off.site", "team/prod/backups/"));
        for text in ["", "relative", "s3://", "s3://UP", "s3://../x", "s3://abc/../x", "/a\nb"] {
            assert_eq!(open(Some(text), None).err(), Some(LocationError::Malformed), "{text}");
        }
        for text in ["s3://abc?profile=", "s3://abc?profile=a&region=b", "s3://abc?region=b"] {
            assert_eq!(open(Some(text), None).err(), Some(LocationError::Malformed), "{text}");
        }
        assert_eq!(open(Some("s3://abc"), None).err(), Some(LocationError::NoS3));
        assert_eq!(open(None, None).err(), Some(LocationError::NoStore));
    }
}
