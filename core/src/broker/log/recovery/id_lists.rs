//! Lets a recovery skip the entries whose ids a list repeats (rule D7).

use bytes::Bytes;

use super::Recovery;
use crate::broker::log::{Body, ControlRecord, DedupRecord, Record};
use crate::ids::EntryIndex;

impl Recovery {
    /// An entry that can replace many of the unread ones. Passing it to [`Recovery::feed_list`] is
    /// optional, and only saves time.
    #[must_use]
    pub fn wanted_list(&self) -> Option<EntryIndex> {
        // Only a replay finds the entry at which a backfill has stopped.
        let may_skip = self.damaged.is_none() && !self.state.needs_backfill;
        let at = self.state.dedup.list_at(self.next).filter(|_| may_skip)?;
        (at > self.last_list && at <= self.state.applied).then_some(at)
    }

    /// Processes the wanted list, or `None` if it is unreadable. Unless it is intact, its entries
    /// stay unread.
    pub fn feed_list(&mut self, entry: Option<Bytes>) {
        let Some(at) = self.wanted_list() else { return };
        self.last_list = at;
        let record = entry.and_then(|bytes| Record::open(self.partition, bytes).ok());
        let body = record.filter(|it| it.header().index == at).and_then(|it| it.body().ok());
        if let Some(Body::Note(ControlRecord::Dedup(record))) = body
            && let DedupRecord::Listed(list) = *record
            && (list.first..=list.last).contains(&self.next)
            && list.last < at
        {
            self.update_window();
            self.state.dedup.load(&list, self.next);
            self.has_packs |= list.has_packs();
            self.next = list.last.next();
            self.end = list.last.next();
        }
    }
}
