//! Folds a task's log into its table: on the leader until it serves, and on followers all the time
//! (rules J2 and J10).
//!
//! # J10. Followers keep the tables of coordinators and jobs warm
//!
//! Each replica folds the log as it grows, so a new leader reads only from its newest seal on. A
//! follower that is far behind is *cold*: planned moves wait for it, and elections prefer another
//! replica.
//!
//! *Without it:* a failover takes as long as reading the whole table.

use std::time::Duration;

use bytes::Bytes;

use super::fold::Fold;
use super::port::{Outgoing, Purpose, Retry, TopicPartition};
use super::table::SEAL_KEY;
use crate::broker::request::{FetchFrom, Response};
use crate::small_limits::Limit;
use crate::time::Time;
use crate::zoo::is_planted;

/// The maximum number of messages per fetch.
const PAGE_MESSAGES_MAX: Limit<usize> = Limit::new(4_096, "task-load-page", &[3, 16]);
/// The maximum passes over the log. If the checksum still differs, the log has lost rows for good,
/// and the task starts from the remaining ones.
const PASSES_MAX: u32 = 4;
/// The time for which a follower's fetch waits for a message.
const FOLLOWER_WAIT: Duration = Duration::from_secs(10);
/// The pause of a follower that has reached the end of the log, so that it reads in large pages.
const FOLLOWER_PAUSE: Duration = Duration::from_secs(1);
/// The time of continuous reading after which a follower's table is cold.
const COLD_AFTER: Duration = Duration::from_secs(2);

/// A load in progress.
#[derive(Debug)]
pub(super) struct Loader {
    pub(super) log: TopicPartition,
    pub(super) fold: Fold,
    passes: u32,
    pub(super) retry: Retry,
    /// Whether the next fetch waits for a message.
    is_at_end: bool,
    /// The times of the first and the latest page since the end of the log was last reached.
    behind: Option<(Time, Time)>,
}

impl Loader {
    pub(super) fn new(log: TopicPartition, fold: Fold) -> Self {
        Self { log, fold, passes: 0, retry: Retry::default(), is_at_end: false, behind: None }
    }

    /// Whether a task would have to read for long before it serves.
    pub(super) fn is_cold(&self) -> bool {
        self.behind.is_some_and(|(first, latest)| latest.since(first) >= COLD_AFTER)
    }

    /// Prepares a follower's table for the leader. It reads the newest seal again, because an
    /// unclean election may have removed that batch from the log.
    pub(super) fn promote(self) -> Self {
        let Self { log, mut fold, .. } = self;
        fold.set(Bytes::from_static(SEAL_KEY), None);
        fold.end = fold.sealed_at;
        Self::new(log, fold)
    }

    /// Fetches the next page, if that is due.
    pub(super) fn poll(&mut self, now: Time, outgoing: &mut Outgoing) {
        if self.retry.try_begin(now) {
            let count_max = PAGE_MESSAGES_MAX.get();
            let wait = if self.is_at_end { FOLLOWER_WAIT } else { Duration::ZERO };
            outgoing.push((
                Purpose::Load,
                self.log.fetch(FetchFrom::offset(self.fold.end), count_max, wait),
            ));
        }
    }

    /// Folds a page into the table. Returns whether the table is complete.
    pub(super) fn on_response(&mut self, response: Response, now: Time) -> bool {
        self.is_at_end = false;
        let Some(has_more) = self.apply_page(response) else {
            self.retry.on_failure(now);
            return false;
        };
        self.retry.on_success();
        self.behind = has_more.then(|| (self.behind.map_or(now, |(first, _)| first), now));
        if has_more && !is_planted("table-loaded-in-part") {
            return false;
        }

        // Compaction may have removed a tombstone after this pass read the value that it deletes.
        self.passes =
            if self.fold.resident.is_intact() { 0 } else { self.passes.saturating_add(1) };
        if (1..PASSES_MAX).contains(&self.passes) {
            self.fold.clear();
            return false;
        }

        self.is_at_end = true;
        self.retry.postpone(now + FOLLOWER_PAUSE);
        true
    }

    /// Returns whether the log continues, or `None` if the page must be fetched again.
    fn apply_page(&mut self, response: Response) -> Option<bool> {
        let Response::Fetched { records, next, end, .. } = response else { return None };

        // If the log is shorter than what was folded, or a stored page is lost, the table is wrong.
        if next < self.fold.end || self.fold.is_damaged() {
            self.fold.clear();
            return Some(true);
        }

        for record in records {
            let Some(message) = record.message().ok()? else { continue };
            let Some(key) = message.key else { continue };
            if key == SEAL_KEY {
                self.fold.sealed_at = record.header().offset;
            }
            if self.fold.totals.layout.prefix_of(&key).is_some() {
                self.fold.set(key, message.payload);
                continue;
            }
            // Copies, so that a row does not keep a whole page of the log in memory.
            let value = message.payload.as_deref().map(Bytes::copy_from_slice);
            self.fold.set(Bytes::copy_from_slice(&key), value);
        }
        self.fold.end = next;
        Some(next < end || self.fold.is_damaged())
    }
}
