//! Existence checks for objects, and the caching of their results.

use std::time::Duration;

use tokio::time::Instant;

use super::objects::ObjectError;
use super::{ArchiveClient, ArchiveError};

/// Times for which "present" and "absent" results are cached, because thousands of partitions
/// repeat the same existence check.
const PRESENT_TTL: Duration = Duration::from_secs(60);
const ABSENT_TTL: Duration = Duration::from_secs(5);

/// The cached result of an existence check.
#[derive(Clone, Copy, Debug)]
pub(super) struct CachedProbe<T> {
    key: T,
    exists: bool,
    expires_at: Instant,
}

impl<T: PartialEq> CachedProbe<T> {
    pub(super) fn new(key: T, exists: bool) -> Self {
        let expires_at = Instant::now() + if exists { PRESENT_TTL } else { ABSENT_TTL };
        Self { key, exists, expires_at }
    }

    /// Returns the result, or `None` if it has expired or is for another key.
    pub(super) fn get(&self, key: &T) -> Option<bool> {
        (self.key == *key && Instant::now() < self.expires_at).then_some(self.exists)
    }
}

impl ArchiveClient {
    /// Returns whether an object exists. Fails if the object store is unavailable.
    pub(super) async fn exists(&self, name: &str) -> Result<bool, ArchiveError> {
        Ok(self.size_of(name).await?.is_some())
    }

    /// Returns the size of an object, or `None` if it does not exist.
    pub(super) async fn size_of(&self, name: &str) -> Result<Option<u64>, ArchiveError> {
        match self.timed(self.objects.get(name, 0..1)).await {
            Ok((_, size)) => Ok(Some(size)),
            Err(ObjectError::Absent) => Ok(None),
            Err(error) => Err(ArchiveError::Lookup { name: name.to_owned(), error }),
        }
    }
}
