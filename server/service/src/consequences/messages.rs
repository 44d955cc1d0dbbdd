//! Counts the messages that a purge or a lower limit removes, and those of them that are unread.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use sprawl_core::broker::command::CursorAction;
use sprawl_core::broker::redrive::Marks;
use sprawl_core::broker::request::FetchFrom;
use sprawl_core::cluster::subscription::Subscription;
use sprawl_core::ids::{Offset, SubscriptionId};
use sprawl_core::time::WallTime;
use sprawl_io::partition_stats::PartitionStats;
use tokio::time::timeout;

use super::Consequences;
use crate::groups::commands::{CONCURRENT_COMMANDS_MAX, REPORT_WAIT};
use crate::groups::offsets::CursorKey;
use crate::messages::origin::peek;
use crate::topics::{PartitionInfo, TopicInfo};

/// The messages of a topic that are removed at once. A message is removed if any field selects it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Removal {
    /// Limits the removal to one partition.
    pub(super) partition: Option<u32>,
    pub(super) below: Option<Offset>,
    pub(super) older_than: Option<Duration>,
    /// The size beyond which a partition loses its oldest messages.
    pub(super) bytes_max: Option<u64>,
}

/// The effect of a [`Removal`] on a partition whose leader has reported.
pub(super) struct PartitionCut<'a> {
    number: u32,
    stats: &'a PartitionStats,
    /// The first offset that stays.
    first_kept: Offset,
    /// The number of removed messages.
    pub(super) removed: u64,
}

/// The unread messages of a subscription in the partitions that a removal affects.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Unread {
    pub(super) total: u64,
    /// An upper bound of those that are removed.
    pub(super) removed: u64,
}

impl Consequences<'_> {
    /// Returns the cut of each affected partition, or `None` if one of them cannot be counted.
    pub(super) async fn cut_partitions(
        self,
        topic: &TopicInfo,
        removal: Removal,
    ) -> Option<Vec<PartitionCut<'_>>> {
        let mut cuts = Vec::new();
        for partition in &topic.partitions {
            if removal.partition.is_none_or(|chosen| chosen == partition.metadata.number) {
                cuts.push(self.cut_partition(topic, partition, removal));
            }
        }
        let mut pending = pin!(stream::iter(cuts).buffered(CONCURRENT_COMMANDS_MAX.normal()));
        let all = async {
            let mut cuts = Vec::new();
            while let Some(cut) = pending.next().await {
                cuts.push(cut?);
            }
            Some(cuts)
        };
        timeout(REPORT_WAIT, all).await.ok()?
    }

    async fn cut_partition<'t>(
        self,
        topic: &TopicInfo,
        partition: &'t PartitionInfo,
        removal: Removal,
    ) -> Option<PartitionCut<'t>> {
        let name = &topic.topic.name;
        let number = partition.metadata.number;
        let stats = partition.stats.as_ref().filter(|stats| stats.serving)?;
        let mut first_kept = removal.below.unwrap_or(stats.start);
        if let Some(bytes_max) = removal.bytes_max {
            first_kept = first_kept.max(first_within_size(stats, bytes_max)?);
        }
        if let Some(age) = removal.older_than.filter(|_| stats.messages > 0) {
            let millis = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
            let since = WallTime(self.service.cluster_time().0.saturating_sub(millis));
            // Retention counts from a restore (rule O16).
            if topic.view.settings.restore_time(name).is_none_or(|restored| restored < since) {
                let page = peek(self.service, name, number, FetchFrom::Time(since)).await.ok()?;
                let first = page.records.first().map_or(page.next, |one| one.header().offset);
                first_kept = first_kept.max(first);
            }
        }
        let first_kept = first_kept.max(stats.start).min(stats.end);
        let marked = Marks::of(&topic.view, name, number).count(stats.start, stats.end);
        // Compaction and transactions leave gaps, which are taken to be spread evenly.
        let removed = share(
            stats.messages.saturating_sub(marked),
            first_kept.0.saturating_sub(stats.start.0),
            stats.end.0.saturating_sub(stats.start.0),
        );
        Some(PartitionCut { number, stats, first_kept, removed })
    }

    /// Counts the unread messages of subscriptions. Omits one whose backlog a leader lacks.
    pub(super) async fn count_unread(
        self,
        topic: &TopicInfo,
        cuts: &[PartitionCut<'_>],
        subscriptions: &[Arc<Subscription>],
    ) -> BTreeMap<SubscriptionId, Unread> {
        let mut keys = Vec::new();
        for subscription in subscriptions {
            for cut in cuts {
                let is_partial = cut.removed > 0 && cut.first_kept < cut.stats.end;
                if is_partial && cut.pending(&subscription.id).is_some_and(|count| count > 0) {
                    keys.push(CursorKey {
                        subscription: subscription.clone(),
                        topic: topic.topic.name.clone(),
                        partition: cut.number,
                        partition_id: topic.topic.partitions[cut.number as usize].partition,
                    });
                }
            }
        }
        let mut floors = BTreeMap::new();
        let groups = self.service.groups();
        for report in groups.read_cursors(keys, CursorAction::Report, REPORT_WAIT).await {
            if let Ok(position) = report.position {
                let key = (report.key.subscription.id.clone(), report.key.partition);
                floors.insert(key, position.committed);
            }
        }
        let unread_of = |id: &SubscriptionId| {
            let mut unread = Unread::default();
            for cut in cuts {
                let pending = cut.pending(id)?;
                // Without the cursor, the start of the partition still gives an upper bound.
                let floor = floors.get(&(id.clone(), cut.number)).unwrap_or(&cut.stats.start);
                unread.total += pending;
                unread.removed += pending.min(cut.first_kept.0.saturating_sub(floor.0));
            }
            Some(unread)
        };
        subscriptions.iter().filter_map(|one| Some((one.id.clone(), unread_of(&one.id)?))).collect()
    }
}

impl PartitionCut<'_> {
    fn pending(&self, id: &SubscriptionId) -> Option<u64> {
        let backlogs = &self.stats.backlogs;
        let at = backlogs.binary_search_by(|one| one.subscription.cmp(id)).ok()?;
        Some(backlogs[at].pending)
    }
}

/// Estimates the first offset that a size limit keeps. The messages on the leader's disk give the
/// size of those in the object store, so the result is `None` if the disk has none of them.
fn first_within_size(stats: &PartitionStats, bytes_max: u64) -> Option<Offset> {
    if stats.messages > 0 && stats.on_disk == 0 {
        return None;
    }
    let bytes = share(stats.bytes, stats.messages, stats.on_disk);
    let offsets = stats.end.0.saturating_sub(stats.start.0);
    Some(Offset(stats.start.0 + share(offsets, bytes.saturating_sub(bytes_max), bytes)))
}

/// Returns `amount * part / whole`, rounded up, or 0 if `whole` is 0.
fn share(amount: u64, part: u64, whole: u64) -> u64 {
    if whole == 0 {
        return 0;
    }
    let share = (u128::from(amount) * u128::from(part)).div_ceil(u128::from(whole));
    u64::try_from(share).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use sprawl_core::ids::PartitionId;

    use super::*;

    #[test]
    fn size_limit_counts_the_archived_messages_too() {
        let stats = |on_disk| PartitionStats {
            partition: PartitionId(1),
            serving: true,
            start: Offset(100),
            end: Offset(200),
            messages: 100,
            on_disk,
            bytes: on_disk * 10,
            delayed: 0,
            backlogs: Vec::new(),
            window_ids: 0,
            damaged: None,
        };
        assert_eq!(first_within_size(&stats(100), 1_000), Some(Offset(100)));
        assert_eq!(first_within_size(&stats(100), 250), Some(Offset(175)));
        assert_eq!(first_within_size(&stats(10), 250), Some(Offset(175)));
        assert_eq!(first_within_size(&stats(0), 250), None);
    }
}
