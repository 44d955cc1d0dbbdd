//! Existence checks for objects, and the caching of their results.

use std::time::Duration;

use tokio::time::Instant;

use super::Archivist;
use super::objects::{ObjectError, Objects as _};

/// Cache lifetimes of a positive and a negative result. Thousands of partitions repeat the same
/// check.
const SEEN: Duration = Duration::from_secs(60);
const UNSEEN: Duration = Duration::from_secs(5);

/// The cached result of an existence check.
#[derive(Clone, Copy, Debug)]
pub(super) struct Look<T> {
    of: T,
    is_there: bool,
    until: Instant,
}

impl<T: PartialEq> Look<T> {
    pub(super) fn new(of: T, is_there: bool) -> Self {
        let until = Instant::now() + if is_there { SEEN } else { UNSEEN };
        Self { of, is_there, until }
    }

    /// Returns the result, or `None` if it has expired or is for another key.
    pub(super) fn says(&self, of: &T) -> Option<bool> {
        (self.of == *of && Instant::now() < self.until).then_some(self.is_there)
    }
}

impl Archivist {
    /// Returns whether an object exists. Fails if the object store is unavailable.
    pub(super) async fn has(&self, name: &str) -> Result<bool, String> {
        match self.within(self.objects.get(name, 0..1)).await {
            Ok(_) => Ok(true),
            Err(ObjectError::Absent) => Ok(false),
            Err(error) => Err(format!("failed to look up the object {name}: {error}")),
        }
    }
}
