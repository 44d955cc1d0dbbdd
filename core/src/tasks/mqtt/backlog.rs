//! A session with cursors, as the task sees it: its start, and the messages that wait (rule H11).
//!
//! A session's *backlog* consists of the matching messages from its cursors on. It is not stored
//! for each session, but computed from the `marks` of the session's filters. The task returns only
//! offsets, and the connection reads those messages from the log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use super::index::{Feed, FilterId, SubscriptionIndex};
use super::message::Qos;
use super::progress::Progress;
use super::reply::{BacklogPage, Connected, FilterRange, Opened, SessionError};
use super::request::BacklogRange;
use super::rows::{self, Part};
use super::session::Session;
use super::subscription::{LogPosition, MqttSubscription};
use super::{marks, sources};
use crate::cluster::metadata::Partition;
use crate::ids::{Offset, PartitionId};
use crate::mqtt_topic::TopicFilter;
use crate::small_limits::Limit;
use crate::tasks::runtime::TaskContext;

/// The maximum number of replaced subscriptions that one save removes.
const FORGOTTEN_MAX: usize = 8;
/// The maximum number of offsets in the page of one partition.
const PAGE_OFFSETS_MAX: Limit<usize> = Limit::new(1_024, "mqtt-backlog-page", &[1, 3]);
/// The maximum number of offsets in the pages of one reply.
const REPLY_OFFSETS_MAX: usize = 65_536;
/// The number of filters in the pages of one reply from which further pages wait for the next.
const REPLY_FILTERS_MAX: usize = 65_536;

/// The subscriptions of a session that have marks in each partition.
type Readers<'a> = BTreeMap<PartitionId, Vec<&'a MqttSubscription>>;

impl Session {
    /// Gives a persistent session cursors, unless it has them. They start where the task's inputs
    /// are, because its queue has all earlier messages. No fan-out may be in progress.
    pub(super) fn start_cursors(
        &mut self,
        index: &mut SubscriptionIndex,
        ctx: &mut TaskContext<'_>,
    ) {
        if self.feed() != Feed::Queue {
            return;
        }
        self.skip_backlog(ctx);
        self.subscription_list().into_iter().for_each(|one| self.add_subscription(one, index));
    }

    /// Sets the cursors to the positions of the task's inputs, with an empty window.
    pub(super) fn skip_backlog(&mut self, ctx: &mut TaskContext<'_>) {
        if self.subscriptions.is_empty() {
            self.save_progress(&Progress::at(Vec::new()), ctx);
            return;
        }
        let cursors = ctx.input_positions().map(|(input, (partition, offset))| LogPosition {
            topic: input.topic.clone(),
            number: input.number,
            partition,
            offset,
        });
        let progress = Progress::at(cursors.collect());
        self.save_progress(&progress, ctx);
    }

    /// Returns the subscription to store in place of any with its filter, whose backlog it keeps.
    /// One of QoS 0 has no marks, and cursors do not record what it was sent. So it takes over no
    /// start and passes none on, and the subscription that it replaces stays until it is read.
    pub(super) fn keep_backlog(
        &mut self,
        new: MqttSubscription,
        index: &mut SubscriptionIndex,
        ctx: &mut TaskContext<'_>,
    ) -> MqttSubscription {
        let Some(old) = self.subscriptions.get(&new.filter).cloned() else { return new };
        match [&old.options, &new.options].map(|options| options.qos > Qos::AtMostOnce) {
            [true, true] | [false, false] => new.after(&old),
            [false, true] => match self.forget_replaced(&new.filter, index, ctx) {
                Some(first) => new.after(&first),
                None => new,
            },
            [true, false] => {
                self.remove_subscription(&new.filter, index);
                rows::write(
                    &Part::Replaced.key(self.row.id, new.filter.as_str().as_bytes()),
                    &*old,
                    ctx,
                );
                self.add_replaced(MqttSubscription::clone(&old), index);
                new
            }
        }
    }

    pub(super) fn forget_replaced(
        &mut self,
        filter: &TopicFilter,
        index: &mut SubscriptionIndex,
        ctx: &mut TaskContext<'_>,
    ) -> Option<Arc<MqttSubscription>> {
        let old = self.replaced.remove(filter)?;
        index.remove(self.row.id, &old);
        rows::delete(&Part::Replaced.key(self.row.id, filter.as_str().as_bytes()), ctx);
        Some(old)
    }

    /// Removes replaced subscriptions whose backlog the cursors have passed.
    pub(super) fn forget_passed(
        &mut self,
        index: &mut SubscriptionIndex,
        ctx: &mut TaskContext<'_>,
    ) {
        let is_passed =
            |start: &LogPosition| start.offset <= self.cursor(start.partition).unwrap_or_default();
        let successors = self.replaced.keys().filter_map(|filter| self.subscriptions.get(filter));
        let passed = successors.filter(|one| one.from.iter().all(is_passed)).take(FORGOTTEN_MAX);
        for filter in passed.map(|one| one.filter.clone()).collect::<Vec<_>>() {
            self.forget_replaced(&filter, index, ctx);
        }
    }

    /// Completes the reply to `Open`. It leaves out the start of each subscription, which is large.
    pub(super) fn opened(&self, mut connected: Connected, ctx: &TaskContext<'_>) -> Opened {
        let mut starts: BTreeMap<PartitionId, LogPosition> = BTreeMap::new();
        let plain =
            connected.subscriptions.iter_mut().filter(|it| it.filter.share_name().is_none());
        for start in plain.flat_map(|one| std::mem::take(&mut one.from)) {
            let offset = start.offset;
            let latest = starts.entry(start.partition).or_insert(start);
            latest.offset = latest.offset.max(offset);
        }
        let progress = self.progress(ctx);
        let starts = starts.into_values().collect();
        Opened { connected, progress, starts, has_queued: self.queue.len > 0 }
    }

    /// Returns the first offset of a partition that one of the session's subscriptions still wants.
    pub(super) fn wanted_from(
        &self,
        subscription: &MqttSubscription,
        partition: &Partition,
    ) -> Option<Offset> {
        self.cursors.as_ref()?;
        Some(subscription.start_in(partition)?.max(self.cursor(partition.id).unwrap_or_default()))
    }

    /// Like [`Self::wanted_from`], for a partition that has been deleted.
    pub(super) fn lost_from(&self, one: &MqttSubscription, id: PartitionId) -> Option<Offset> {
        self.cursors.as_ref()?;
        let cursor = self.cursor(id);
        cursor.max(one.from.iter().find(|start| start.partition == id).map(|start| start.offset))
    }

    /// Lists the first messages of each range, as far as the task has read its partition.
    pub(super) fn backlog(
        &self,
        ranges: &[BacklogRange],
        ctx: &mut TaskContext<'_>,
    ) -> Result<Vec<BacklogPage>, SessionError> {
        let starts: Vec<LogPosition> = ranges.iter().map(|range| range.from.clone()).collect();
        sources::require(&starts, ctx)?;
        let ids = starts.iter().map(|start| start.partition).collect();
        let readers = self.readers(&ids, ctx);
        let coarse = marks::partitions(FilterId::ANY, &ids, ctx);
        let mut filters_sent = 0;
        let page = |BacklogRange { from, until }: &BacklogRange| {
            let read = sources::read_below(from, ctx).min(*until);
            let mut filters = None;
            let (mut offsets, mut next) = match ctx.view.partitions.get(&from.partition) {
                Some(_) if filters_sent >= REPLY_FILTERS_MAX => (Vec::new(), from.offset),
                Some(partition) => {
                    let mut wanted = self.filter_ranges(partition, &readers, from.offset..read);
                    let listed = marks::list(partition.id, &wanted, read, ctx);
                    if coarse.contains(&partition.id) {
                        wanted.sort_unstable_by_key(|(filter, _)| *filter);
                        filters_sent += wanted.len();
                        filters = Some(wanted);
                    }
                    listed
                }
                // The view is behind, unless a newer partition has taken its place.
                None if read == *until
                    && ctx.view.partitions.range(from.partition..).next().is_some() =>
                {
                    (Vec::new(), read)
                }
                None => (Vec::new(), from.offset),
            };
            let share = (REPLY_OFFSETS_MAX / ranges.len()).clamp(1, PAGE_OFFSETS_MAX.normal());
            let count_max = PAGE_OFFSETS_MAX.resized(share).applied_to(offsets.len());
            next = offsets.get(count_max).copied().unwrap_or(next);
            offsets.truncate(count_max);
            BacklogPage { partition: from.partition, offsets, next, filters }
        };
        Ok(ranges.iter().map(page).collect())
    }

    /// Counts the messages behind the cursors, from at most `pages_max` pages of each partition.
    pub(super) fn backlog_len(&self, pages_max: usize, ctx: &TaskContext<'_>) -> u32 {
        if self.cursors.is_none() || self.subscriptions.is_empty() {
            return 0;
        }
        let mut count = 0;
        let readers = self.readers(&ctx.input_positions().map(|(_, (id, _))| id).collect(), ctx);
        let positions = ctx.input_positions().map(|(_, position)| position);
        for (id, end) in positions.filter(|(id, _)| readers.contains_key(id)) {
            let (Some(partition), mut from) =
                (ctx.view.partitions.get(&id), ctx.input_start(id).unwrap_or_default())
            else {
                continue;
            };
            for _ in 0..pages_max {
                let filters = self.filter_ranges(partition, &readers, from..end);
                let (offsets, next) = marks::list(id, &filters, end, ctx);
                count += offsets.len() as u32;
                from = next;
                if from >= end {
                    break;
                }
            }
        }
        count
    }

    /// Finds the subscriptions that have marks in these partitions. Most have them in few.
    fn readers(&self, ids: &BTreeSet<PartitionId>, ctx: &TaskContext<'_>) -> Readers<'_> {
        let is_marked = |one: &&MqttSubscription| {
            one.options.qos > Qos::AtMostOnce && one.filter.share_name().is_none()
        };
        let all = self.subscriptions.values().chain(self.replaced.values()).map(|one| &**one);
        let all: Vec<_> = all.filter(is_marked).collect();
        let mut readers = Readers::new();
        for &one in &all {
            for id in marks::partitions(FilterId::of(&one.filter), ids, ctx) {
                readers.entry(id).or_default().push(one);
            }
        }
        let coarse = marks::partitions(FilterId::ANY, ids, ctx);
        readers.extend(coarse.into_iter().map(|id| (id, all.clone())));
        readers
    }

    /// Returns the part of `range` whose marks count for each reader of a partition.
    fn filter_ranges(
        &self,
        partition: &Partition,
        readers: &Readers<'_>,
        range: Range<Offset>,
    ) -> Vec<FilterRange> {
        let wanted = |one: &MqttSubscription| {
            let is_replaced = self.replaced.contains_key(&one.filter);
            let successor = if is_replaced { self.subscriptions.get(&one.filter) } else { None };
            let start = self.wanted_from(one, partition)?.max(range.start);
            let end = successor.and_then(|it| it.start_in(partition)).unwrap_or(range.end);
            Some((FilterId::of(&one.filter), start..end))
        };
        let all = readers.get(&partition.id).into_iter().flatten().copied();
        all.filter_map(wanted).collect()
    }
}
