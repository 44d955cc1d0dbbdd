//! The object store interface, and the options for S3.

use std::fmt::{self, Debug};
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::small_limits::Limit;

/// Maximum number of names that `ObjectStore::list` returns per call.
pub const LISTED_MAX: Limit<usize> = Limit::new(1_000, "listed-objects", &[8, 32]);
/// Lowest expected upload rate, in bytes per second.
const BYTES_PER_S_MIN: u64 = 256 << 10;

/// Time allowed for uploading `bytes` at the lowest expected rate.
pub(super) fn upload_time(bytes: usize) -> Duration {
    Duration::from_secs(bytes as u64 / BYTES_PER_S_MIN)
}

/// An error from an object store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ObjectError {
    /// The object does not exist.
    #[error("there is no such object")]
    Absent,
    /// The store did not respond, or rejected the request. The operation may have taken effect, or
    /// may still do so.
    #[error("{0}")]
    Failed(String),
    /// The store works, but this node lacks the key of the object.
    #[error("{0}")]
    MissingKey(String),
}

/// The future of an object store request.
pub type ObjectFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, ObjectError>> + Send + 'a>>;

/// A store of named objects, each written atomically.
///
/// A failed operation may have taken effect, or may still do so: callers rely only on what `get`
/// confirms. Names consist of lower-case letters, digits, dashes, and slashes as path separators.
pub trait ObjectStore: Debug + Send + Sync + 'static {
    /// The type of store, such as `s3` or `folder`.
    fn kind(&self) -> &'static str;

    /// Writes an object, replacing any with the same name.
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> ObjectFuture<'a, ()>;

    /// Reads a byte range of an object, or less if the object ends first. Also returns the object's
    /// total size.
    fn get<'a>(&'a self, name: &'a str, part: Range<u64>) -> ObjectFuture<'a, (Bytes, u64)>;

    /// Lists the names after `after` that start with `prefix`, in ascending order. `prefix` is
    /// empty or ends with a slash.
    ///
    /// Returns at most [`LISTED_MAX`] names, and fewer only if there are no more.
    fn list<'a>(&'a self, prefix: &'a str, after: &'a str) -> ObjectFuture<'a, Vec<String>>;

    /// Lists a page of names as `list` does, each with the size of its object.
    ///
    /// The page may have any length, and may omit objects: callers look those up with `get`.
    fn list_sizes<'a>(
        &'a self,
        _prefix: &'a str,
        _after: &'a str,
    ) -> ObjectFuture<'a, Vec<(String, u64)>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Deletes an object. Succeeds if it does not exist.
    fn remove<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()>;

    /// Returns another bucket of the same service, with the same credentials, if this is one.
    fn other_bucket(&self, _name: &str) -> Option<Arc<dyn ObjectStore>> {
        None
    }
}

/// The location and credentials of an S3 bucket.
#[derive(Clone, PartialEq, Eq)]
pub struct S3Options {
    /// The name of the bucket, which must exist.
    pub bucket: String,
    /// The endpoint URL, or `None` for Amazon S3.
    pub endpoint: Option<String>,
    /// The region. Services other than Amazon S3 accept any value.
    pub region: String,
    /// Static credentials, or `None` to use the default AWS credential chain.
    pub keys: Option<S3Keys>,
}

/// Static S3 credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct S3Keys {
    /// The access key ID.
    pub access_key: String,
    /// The secret access key.
    pub secret_key: String,
}

impl fmt::Debug for S3Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { bucket, endpoint, region, .. } = self;
        f.debug_struct("S3Options")
            .field("bucket", bucket)
            .field("endpoint", endpoint)
            .field("region", region)
            .finish_non_exhaustive()
    }
}
