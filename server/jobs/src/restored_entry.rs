//! The report on one function, job or connector of an archived catalog.

use sprawl_core::ids::{Offset, TopicName};
use sprawl_core::time::WallTime;
use sprawl_server_service::{ErrorKind, ServiceError};

/// The result of restoring one entry of the catalog.
pub struct RestoredEntry {
    /// The name of the entry.
    pub name: String,
    /// Its state after the restore.
    pub outcome: EntryOutcome,
}

/// The state of an archived entry after a restore.
pub enum EntryOutcome {
    /// This cluster has the entry. `note` explains the consequences of its start offsets.
    Restored {
        /// The position at which it starts to read.
        starts: Vec<StartOffset>,
        /// An explanation for the user.
        note: Option<&'static str>,
    },
    /// The entry was created after the time to restore to.
    CreatedLater,
    /// The entry contradicts this cluster, for this reason.
    Refused(String),
}

/// The offset at which a restored job or sink starts to read a partition.
pub struct StartOffset {
    /// The name of the topic.
    pub topic: TopicName,
    /// The number of the partition in its topic.
    pub partition: u32,
    /// The first offset to read.
    pub offset: Offset,
}

impl RestoredEntry {
    /// Runs `restore`, unless the entry was created after `until`. An error that concerns only
    /// this entry becomes its outcome.
    pub(crate) async fn attempt(
        name: &str,
        created: WallTime,
        until: Option<WallTime>,
        restore: impl Future<Output = Result<EntryOutcome, ServiceError>>,
    ) -> Result<Self, ServiceError> {
        let is_later = until.is_some_and(|until| created > until);
        let outcome = if is_later { Ok(EntryOutcome::CreatedLater) } else { restore.await };
        let outcome = outcome.or_else(|error| refusal(error).map(EntryOutcome::Refused))?;
        Ok(Self { name: name.to_owned(), outcome })
    }
}

/// Returns the text of an error that a retry would not remove, and any other error as it is.
pub(crate) fn refusal(error: ServiceError) -> Result<String, ServiceError> {
    let kinds = [ErrorKind::Conflict, ErrorKind::NotFound, ErrorKind::Invalid];
    if kinds.contains(&error.kind()) { Ok(error.to_string()) } else { Err(error) }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures_util::FutureExt as _;

    use super::*;

    /// Restores to the time 10 an entry whose own restore fails with `error`.
    fn attempt(created: u64, error: ServiceError) -> Result<EntryOutcome, ServiceError> {
        let until = Some(WallTime(10));
        let attempt = RestoredEntry::attempt("job", WallTime(created), until, ready(Err(error)));
        attempt.now_or_never().expect("nothing waits").map(|entry| entry.outcome)
    }

    #[test]
    fn entry_created_after_the_wanted_time_is_not_attempted() {
        assert!(matches!(attempt(11, ServiceError::timed_out()), Ok(EntryOutcome::CreatedLater)));
    }

    #[test]
    fn conflict_refuses_one_entry_but_a_timeout_fails_the_restore() {
        let conflict = ServiceError::Conflict("the name is taken".to_owned());
        assert!(matches!(attempt(10, conflict), Ok(EntryOutcome::Refused(_))));
        assert!(attempt(10, ServiceError::timed_out()).is_err());
    }
}
