//! The mapping of object names to S3 URLs: the addressing style and the key prefix.

use std::net::Ipv4Addr;
use std::str::FromStr;

use sprawl_core::ids::ClusterId;

/// Maximum length of a prefix. S3 allows 1,024 bytes for the whole key.
const PREFIX_BYTES_MAX: usize = 512;

/// The addressing style and the key prefix of an archive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct S3Layout {
    /// The place of the bucket's name in a URL.
    pub addressing: S3Addressing,
    /// The start of every key.
    pub prefix: KeyPrefix,
}

/// The place of the bucket's name in a URL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum S3Addressing {
    /// In the path if an endpoint is given, and otherwise in the host.
    #[default]
    Auto,
    /// In the path: `https://host/bucket/key`.
    Path,
    /// In the host: `https://bucket.host/key`.
    Virtual,
}

/// A folder of a bucket. It is empty or ends with a slash, so `prod` never covers `prod2`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyPrefix(String);

/// An invalid addressing style or prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum S3LayoutError {
    /// The style is unknown.
    #[error("must be auto, path or virtual")]
    UnknownAddressing,
    /// The bucket's name is not a DNS label.
    #[error("virtual addressing needs a bucket name of 3 to 63 characters from a-z, 0-9 and -")]
    BucketNotLabel,
    /// The endpoint has no host name.
    #[error("virtual addressing needs an endpoint with a host name, not an IP address")]
    EndpointNotName,
    /// The prefix is malformed.
    #[error(
        "must be a path such as team/prod, of at most {PREFIX_BYTES_MAX} ASCII letters, digits \
         and -_.=/, without a part that is empty, '.' or '..'"
    )]
    MalformedPrefix,
    /// The prefix could lie among the objects of a cluster.
    #[error("must not contain a cluster ID, because that folder belongs to the cluster")]
    PrefixInCluster,
}

/// Checks that `bucket` can be a subdomain of `host`, or of Amazon S3 if that is `None`.
///
/// # Errors
///
/// Fails in the cases in which the AWS SDK may silently use the path instead.
pub fn check_virtual_host(bucket: &str, host: Option<&str>) -> Result<(), S3LayoutError> {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    let is_label = bucket.bytes().all(is_allowed) && bucket.trim_matches('-') == bucket;
    if !is_label || !(3..=63).contains(&bucket.len()) {
        return Err(S3LayoutError::BucketNotLabel);
    }
    if host.is_some_and(|host| host.contains(':') || host.parse::<Ipv4Addr>().is_ok()) {
        return Err(S3LayoutError::EndpointNotName);
    }
    Ok(())
}

/// Returns the cluster whose objects are in a folder of this name.
pub(super) fn cluster_of_folder(name: &str) -> Option<ClusterId> {
    name.parse().ok().filter(|cluster: &ClusterId| cluster.to_string() == name)
}

impl FromStr for S3Addressing {
    type Err = S3LayoutError;

    fn from_str(text: &str) -> Result<Self, S3LayoutError> {
        match text.to_ascii_lowercase().as_str() {
            "auto" => Ok(Self::Auto),
            "path" => Ok(Self::Path),
            "virtual" => Ok(Self::Virtual),
            _ => Err(S3LayoutError::UnknownAddressing),
        }
    }
}

impl KeyPrefix {
    /// Returns the key of the object `name`.
    #[must_use]
    pub fn key(&self, name: &str) -> String {
        format!("{}{name}", self.0)
    }

    /// Returns the name of the object at `key`, if that is below the prefix.
    #[must_use]
    pub fn name<'a>(&self, key: &'a str) -> Option<&'a str> {
        key.strip_prefix(&self.0)
    }
}

impl FromStr for KeyPrefix {
    type Err = S3LayoutError;

    fn from_str(text: &str) -> Result<Self, S3LayoutError> {
        let path = text.trim_matches('/');
        if path.is_empty() {
            return Ok(Self::default());
        }
        if path.len() > PREFIX_BYTES_MAX
            || !path.chars().all(|c| c.is_ascii_alphanumeric() || "-_.=/".contains(c))
            || path.split('/').any(|part| matches!(part, "" | "." | ".."))
        {
            return Err(S3LayoutError::MalformedPrefix);
        }
        // A cluster writes and deletes only below its ID, so all other prefixes can be nested.
        if path.split('/').any(|part| cluster_of_folder(part).is_some()) {
            return Err(S3LayoutError::PrefixInCluster);
        }
        Ok(Self(format!("{path}/")))
    }
}
