//! Tracks objects that reads found missing or corrupt, for the health report.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::ArchiveReadError;

/// Maximum number of tracked objects. `sprawlctl archive verify` finds all of them.
const OBJECTS_MAX: usize = 64;
/// Time for which an object is reported after its last failed read.
const FAILURE_TTL: Duration = Duration::from_secs(3_600);

/// The error and its expiry time for each object whose last read failed.
#[derive(Debug, Default)]
pub(super) struct ReadFailures(Mutex<BTreeMap<Arc<str>, (String, Instant)>>);

impl ReadFailures {
    /// Records the result of a read. An unavailable store says nothing about the object, and is
    /// ignored.
    pub(super) fn record<T>(
        &self,
        name: &Arc<str>,
        read: &Result<T, ArchiveReadError>,
        now: Instant,
    ) {
        let mut failures = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match read {
            Ok(_) => drop(failures.remove(name)),
            Err(ArchiveReadError::Away(_) | ArchiveReadError::MissingKey(_)) => {}
            Err(ArchiveReadError::Damaged(reason)) => {
                failures.retain(|_, (_, expires_at)| *expires_at > now);
                if failures.len() < OBJECTS_MAX || failures.contains_key(name) {
                    failures.insert(name.clone(), (reason.clone(), now + FAILURE_TTL));
                }
            }
        }
    }

    /// Returns the error messages that have not expired.
    pub(super) fn all(&self, now: Instant) -> Vec<String> {
        let failures = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        failures
            .values()
            .filter(|(_, expires_at)| *expires_at > now)
            .map(|(reason, _)| reason.clone())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_is_reported_until_a_read_succeeds_or_it_expires() {
        let failures = ReadFailures::default();
        let [one, other] = ["a", "b"].map(Arc::from);
        let now = Instant::now();
        let gone = |reason: &str| Err::<(), _>(ArchiveReadError::Damaged(reason.to_owned()));
        failures.record(&one, &gone("missing"), now);
        failures.record(&other, &gone("truncated"), now);
        failures.record(&other, &Err::<(), _>(ArchiveReadError::Away("timed out".to_owned())), now);
        assert_eq!(failures.all(now), ["missing", "truncated"]);
        failures.record(&one, &Ok(()), now);
        assert_eq!(failures.all(now), ["truncated"]);
        assert!(failures.all(now + FAILURE_TTL).is_empty());
    }
}
