//! Loads a task's table from its log (rule J2).

use std::time::Duration;

use super::port::{Outgoing, Purpose, Retry, TopicPartition};
use super::table::Table;
use crate::broker::request::Response;
use crate::ids::Offset;
use crate::small_limits::Limit;
use crate::time::Time;
use crate::zoo::{Bug, planted};

/// The maximum number of messages per fetch.
const PAGE_MESSAGES_MAX: usize = 4_096;
/// The maximum passes over the log. If the checksum still differs, the log has lost rows for good,
/// and the task starts from the remaining ones.
const PASSES_MAX: u32 = 4;

/// A load in progress.
#[derive(Debug, Default)]
pub(super) struct Loader {
    table: Table,
    next: Offset,
    passes: u32,
    pub(super) retry: Retry,
}

impl Loader {
    /// Fetches the next page, if that is due.
    pub(super) fn poll(&mut self, log: &TopicPartition, now: Time, outgoing: &mut Outgoing) {
        if self.retry.try_begin(now) {
            let count_max = Limit::TaskLoadPage.get(PAGE_MESSAGES_MAX);
            outgoing.push((Purpose::Load, log.fetch(self.next, count_max, Duration::ZERO)));
        }
    }

    /// Folds a page into the table. Returns the table and the end of the log after the last page.
    pub(super) fn on_response(&mut self, response: Response, now: Time) -> Option<(Table, Offset)> {
        let Some(end) = self.apply_page(response) else {
            self.retry.on_failure(now);
            return None;
        };
        self.retry.on_success();
        if self.next < end && !planted(Bug::TableLoadedInPart) {
            return None;
        }
        let table = std::mem::take(&mut self.table);
        self.next = Offset(0);
        self.passes += 1;
        // Compaction may have removed a tombstone after this pass read the value that it deletes.
        (table.is_intact() || self.passes >= PASSES_MAX).then_some((table, end))
    }

    /// Returns the end of the log, or `None` if the page must be fetched again.
    fn apply_page(&mut self, response: Response) -> Option<Offset> {
        let Response::Fetched { records, next, end, .. } = response else { return None };
        for record in records {
            if let Some(message) = record.message().ok()? {
                self.table.apply(&message);
            }
        }
        self.next = next;
        Some(end)
    }
}
