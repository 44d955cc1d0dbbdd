//! Tracks objects that reads found missing or corrupt, for the health report.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::Unread;

/// Maximum number of tracked objects. `sprawlctl archive verify` finds all of them.
const OBJECTS_MAX: usize = 64;
/// Time for which an object is reported after its last failed read.
const REMEMBERED: Duration = Duration::from_secs(3_600);

/// The error and its expiry time for each object whose last read failed.
#[derive(Debug, Default)]
pub(super) struct Misses(Mutex<BTreeMap<Arc<str>, (String, Instant)>>);

impl Misses {
    /// Records the result of a read. An unavailable store says nothing about the object, and is
    /// ignored.
    pub(super) fn note<T>(&self, name: &Arc<str>, read: &Result<T, Unread>, now: Instant) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match read {
            Ok(_) => drop(known.remove(name)),
            Err(Unread::Away(_)) => {}
            Err(Unread::Damaged(why)) => {
                known.retain(|_, (_, until)| *until > now);
                if known.len() < OBJECTS_MAX || known.contains_key(name) {
                    known.insert(name.clone(), (why.clone(), now + REMEMBERED));
                }
            }
        }
    }

    /// Returns the error messages that have not expired.
    pub(super) fn all(&self, now: Instant) -> Vec<String> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.values().filter(|(_, until)| *until > now).map(|(why, _)| why.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_is_missed_until_it_is_read_or_nobody_wants_it() {
        let (misses, [one, other]) = (Misses::default(), ["a", "b"].map(Arc::from));
        let now = Instant::now();
        let gone = |why: &str| Err::<(), _>(Unread::Damaged(why.to_owned()));
        misses.note(&one, &gone("it is gone"), now);
        misses.note(&other, &gone("it is cut off"), now);
        misses.note(&other, &Err::<(), _>(Unread::Away("no answer".to_owned())), now);
        assert_eq!(misses.all(now), ["it is gone", "it is cut off"]);
        misses.note(&one, &Ok(()), now);
        assert_eq!(misses.all(now), ["it is cut off"]);
        assert!(misses.all(now + REMEMBERED).is_empty());
    }
}
