//! The stored transactional ids: their counts, their expiry and their eviction (rule Y9).
//!
//! An id without a transaction in progress is only in the table, whose rows are paged. Only such
//! ids are deleted: without its row, a transaction's participants would never learn its outcome.
//!
//! # Y9. Only idle ids make room
//!
//! A full coordinator forgets the longest idle id of the namespace that has the most ids.
//!
//! *Without it:* a sink that takes a new id for each checkpoint stops for a week.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::row::TransactionRow;
use crate::ids::SubscriptionId;
use crate::small_limits::Limit;
use crate::tasks::runtime::TaskContext;
use crate::time::{Time, WallTime};
use crate::zoo::is_planted;

/// One search for ids to evict finds one in this many, so it costs that many rows per eviction.
const IDS_PER_CANDIDATE: usize = 64;
/// The rows that one step of a search for expired ids looks at, and the pause after it.
const SWEEP_ROWS: Limit<usize> = Limit::new(256, "sweep-rows", &[2, 8]);
const SWEEP_STEP_PAUSE: Duration = Duration::from_millis(20);
/// The pause between two such searches.
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);

/// The number of ids in each namespace, and the searches through their rows.
#[derive(Debug, Default)]
pub(super) struct StoredIds {
    pub(super) count: usize,
    namespaces: BTreeMap<String, usize>,
    /// The ids to evict next, each with the time since which it was idle.
    candidates: VecDeque<(WallTime, SubscriptionId)>,
    /// The id after which the sweep continues.
    swept: Option<SubscriptionId>,
    sweep_at: Time,
}

/// Returns the row of an id.
pub(super) fn read(id: &SubscriptionId, ctx: &TaskContext<'_>) -> Option<TransactionRow> {
    TransactionRow::decode(&ctx.read(id.as_str().as_bytes())?)
}

/// Returns the ids above `after`, sorted.
pub(super) fn scan<'a>(
    after: Option<&SubscriptionId>,
    ctx: &'a TaskContext<'_>,
) -> impl Iterator<Item = (SubscriptionId, TransactionRow)> + use<'a> {
    let from = after.map(|id| [id.as_str().as_bytes(), &[0]].concat()).unwrap_or_default();
    ctx.scan_paged(&[], &from).filter_map(|(key, value)| {
        std::str::from_utf8(&key).ok()?.parse().ok().zip(TransactionRow::decode(&value))
    })
}

impl StoredIds {
    /// Counts an id that has a row.
    pub(super) fn add(&mut self, id: &SubscriptionId) {
        self.count += 1;
        *self.namespaces.entry(namespace(id).to_owned()).or_default() += 1;
    }

    /// Returns the number of ids in the namespace of `id`.
    pub(super) fn namespace_size(&self, id: &SubscriptionId) -> usize {
        self.namespaces.get(namespace(id)).copied().unwrap_or_default()
    }

    /// Deletes an idle id to make room for `wanted`, and returns it.
    pub(super) fn evict(
        &mut self,
        wanted: &SubscriptionId,
        ctx: &mut TaskContext<'_>,
    ) -> Option<SubscriptionId> {
        ctx.check_writable().ok()?;

        // Candidates are found in advance, so one may have been used or deleted since.
        let is_stale = |(since, id): &mut (WallTime, SubscriptionId)| {
            id == wanted || read(id, ctx).as_ref().and_then(evictable_since) != Some(*since)
        };
        while self.candidates.pop_front_if(is_stale).is_some() {}
        if self.candidates.is_empty() {
            self.candidates = self.find_candidates(wanted, ctx);
        }
        let (_, id) = self.candidates.pop_front()?;
        self.delete(&id, ctx).then_some(id)
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        (self.count > 0).then_some(self.sweep_at)
    }

    /// Runs one step of the search for expired ids, if it is due.
    pub(super) fn sweep(&mut self, ctx: &mut TaskContext<'_>) {
        if self.sweep_at > ctx.now.since_start {
            return;
        }
        let rows_max = SWEEP_ROWS.get();
        let page: Vec<_> = scan(self.swept.as_ref(), ctx).take(rows_max).collect();
        // A page that is not full ends the search.
        self.swept = page.get(rows_max - 1).map(|(id, _)| id.clone());
        for (id, row) in page {
            if row.marker().is_none() && row.time_left(ctx.now.wall).is_zero() {
                self.delete(&id, ctx);
            }
        }
        let pause = if self.swept.is_some() { SWEEP_STEP_PAUSE } else { SWEEP_INTERVAL };
        self.sweep_at = ctx.now.since_start + pause;
    }

    /// The largest namespace pays, so that one team's churn spares the ids of the others.
    fn find_candidates(
        &self,
        wanted: &SubscriptionId,
        ctx: &TaskContext<'_>,
    ) -> VecDeque<(WallTime, SubscriptionId)> {
        let own = self.namespace_size(wanted);
        let mut best = BTreeSet::new();
        for (id, row) in scan(None, ctx).filter(|(id, _)| id != wanted) {
            let size = self.namespace_size(&id);
            if let Some(since) = evictable_since(&row)
                && size >= own
            {
                best.insert((Reverse(size), since, id));
            }
            if best.len() > self.count.div_ceil(IDS_PER_CANDIDATE) {
                best.pop_last();
            }
        }
        best.into_iter().map(|(_, since, id)| (since, id)).collect()
    }

    /// Returns `false` if the step has no room for the write.
    fn delete(&mut self, id: &SubscriptionId, ctx: &mut TaskContext<'_>) -> bool {
        if ctx.delete(id.as_str().as_bytes()).is_err() {
            return false;
        }
        self.count -= 1;
        match self.namespace_size(id) - 1 {
            0 => self.namespaces.remove(namespace(id)),
            left => self.namespaces.insert(namespace(id).to_owned(), left),
        };
        true
    }
}

fn evictable_since(row: &TransactionRow) -> Option<WallTime> {
    match row.marker() {
        None => Some(row.since),
        Some(_) => is_planted("busy-id-evicted").then_some(WallTime(0)),
    }
}

/// Returns the first of an id's levels, if it has several. The coordinator knows no principals, but
/// grants separate teams by that level.
fn namespace(id: &SubscriptionId) -> &str {
    id.as_str().split_once('.').map_or("", |(first, _)| first)
}
