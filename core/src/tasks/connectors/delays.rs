//! The delayed messages that a sink has passed, until it has written them (rule F7f).
//!
//! # F7f. A sink writes a delayed message when it is due
//!
//! The sink's position passes a message that is not due, and its checkpoint keeps a *span* of
//! offsets with the earliest due time in it. A *release* later reads the span again, and writes the
//! due messages as a batch of its own. Each partition has a *due time*, which decides what a batch
//! contains. It is committed with the batch's range, so that a repeat has the same messages.
//!
//! The unwritten messages of a span are those that are due at its time or later. The checkpoint
//! stays small however many messages wait, because two spans that are both not due can become one:
//! every written message between them was due before either.
//!
//! *Without it:* a reminder for tomorrow is posted at once, or holds back all later messages.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::ids::Offset;
use crate::small_limits::Limit;
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The number of spans, in all partitions of a sink, above which neighbours are merged.
const SPANS_MAX: Limit<usize> = Limit::new(512, "sink-delay-spans", &[1, 3]);
/// The difference in due time up to which adjacent messages always share a span.
const SHARED_SPAN_MILLIS: u64 = 1_000;

/// The offset and the due time of a message that a batch leaves out.
pub type Deferral = (Offset, WallTime);

/// The delayed messages of a sink, by partition number. This is a stored form: add no fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SinkDelays(BTreeMap<u32, PartitionDelays>);

/// The delayed messages of one partition. This is a stored form: add no fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct PartitionDelays {
    /// The time by which a message must be due to be written. It goes back only between batches,
    /// and without spans.
    due_by: WallTime,
    /// Ascending, and without overlaps.
    spans: Vec<Span>,
    /// The end of a partly written release that waits for other rows (rule F7e).
    parked_end: Option<Offset>,
    /// Whether the next release may pass over messages that are gone (rule F7a).
    may_skip: bool,
}

/// Offsets that hold unwritten delayed messages. This is a stored form: add no fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Span {
    first: Offset,
    end: Offset,
    /// The earliest due time of an unwritten message.
    due: WallTime,
    /// The number of unwritten messages.
    count: u64,
    /// Whether a release has found part of the span below the start of the log.
    is_trimmed: bool,
}

/// The reading of the due messages of one partition. It changes nothing until it is completed.
#[derive(Clone, Debug)]
pub struct Release {
    partition: u32,
    /// The state after the offsets that were read.
    rest: PartitionDelays,
    /// The index of the span that is being read.
    current: usize,
    /// The messages that were read, and are still not due.
    deferred: Vec<Deferral>,
}

/// Error for delayed messages that left the log before they were written.
#[derive(Debug, PartialEq, Eq)]
pub struct DelayedLoss {
    /// The number of messages.
    pub count: u64,
}

impl SinkDelays {
    /// Whether no partition has a due time.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the time by which a message must be due to be part of a partition's next batch.
    #[must_use]
    pub fn due_by(&self, partition: u32) -> Option<WallTime> {
        self.0.get(&partition).map(|delays| delays.due_by)
    }

    /// Returns each partition that has delayed messages, with the earliest due time.
    pub fn earliest(&self) -> impl Iterator<Item = (u32, WallTime)> {
        self.0.iter().filter_map(|(number, delays)| Some((*number, delays.earliest()?)))
    }

    /// Whether a partition has a release that is parked.
    #[must_use]
    pub fn is_parked(&self, partition: u32) -> bool {
        self.0.get(&partition).is_some_and(|delays| delays.parked_end.is_some())
    }

    /// Whether any partition has one.
    #[must_use]
    pub fn has_parked(&self) -> bool {
        self.0.values().any(|delays| delays.parked_end.is_some())
    }

    /// Whether a partition has begun to release messages, and must finish before it reads on.
    #[must_use]
    pub fn must_release(&self, partition: u32) -> bool {
        self.0.get(&partition).is_some_and(|delays| {
            delays.parked_end.is_none() && delays.earliest().is_some_and(|at| at <= delays.due_by)
        })
    }

    /// Sets the due time for a batch at the sink's position. It stops short of the messages that
    /// wait, so that no later message with the same delay overtakes them.
    pub fn begin_batch(&mut self, partition: u32, now: WallTime) {
        let delays = self.0.entry(partition).or_default();
        let before = delays.earliest().map_or(now, |due| WallTime(due.0.saturating_sub(1)));
        delays.due_by = delays.due_by.max(now.min(before));
    }

    /// Sets the due time for a release, unless earlier ones have left some messages for that time.
    pub fn begin_release(&mut self, partition: u32, now: WallTime) {
        if !self.must_release(partition) {
            let delays = self.0.entry(partition).or_default();
            delays.due_by = delays.due_by.max(now);
        }
    }

    /// Starts to read the due messages of a partition.
    #[must_use]
    pub fn release(&self, partition: u32) -> Release {
        let rest = self.0.get(&partition).cloned().unwrap_or_default();
        Release { partition, rest, current: 0, deferred: Vec::new() }
    }

    /// Notes that a release which ends at `end` is written in part.
    pub fn park(&mut self, partition: u32, end: Offset) {
        self.0.entry(partition).or_default().parked_end = Some(end);
    }

    /// Notes that the messages of a release are written.
    pub fn complete_release(&mut self, release: &Release) {
        let rest = PartitionDelays { parked_end: None, ..release.rest.clone() };
        self.0.insert(release.partition, rest);
        self.defer(release.partition, &release.deferred);
    }

    /// Notes that a batch at the sink's position is written, apart from the `deferred` messages.
    pub fn complete_batch(&mut self, partition: u32, deferred: &[Deferral]) {
        self.defer(partition, deferred);
        // A time from a clock that was ahead must not outlast the messages that it concerns.
        if let Some(delays) = self.0.get_mut(&partition).filter(|it| it.spans.is_empty()) {
            *delays = PartitionDelays::default();
        }
    }

    fn defer(&mut self, partition: u32, messages: &[Deferral]) {
        if messages.is_empty() || is_planted("sink-forgets-delayed") {
            return;
        }
        let sharers = self.0.values().filter(|delays| !delays.spans.is_empty()).count();
        let spans: usize = self.0.values().map(|delays| delays.spans.len()).sum();
        let limit = SPANS_MAX.applied_to(spans + messages.len());
        let spans_max = (limit / sharers.max(1)).max(1);
        let delays = self.0.entry(partition).or_default();
        for &(offset, due) in messages {
            delays.insert(offset, due);
            while delays.spans.len() > spans_max && delays.merge_closest() {}
        }
    }

    /// Forgets the messages from `end` on, which the sink reads again or the log no longer has.
    pub fn truncate(&mut self, partition: u32, end: Offset) {
        let Some(delays) = self.0.get_mut(&partition) else { return };
        delays.spans.retain(|span| span.first < end);
        if let Some(last) = delays.spans.last_mut().filter(|last| last.end > end) {
            last.end = end;
            last.count = 0;
        }
        delays.parked_end = delays.parked_end.filter(|_| !delays.spans.is_empty());
    }

    /// Continues with the messages that the first `count` partitions still have (rule F7a).
    pub fn accept_loss(&mut self, count: u32) {
        self.0.retain(|number, _| *number < count);
        for delays in self.0.values_mut() {
            delays.may_skip = !delays.spans.is_empty();
        }
    }
}

impl PartitionDelays {
    fn earliest(&self) -> Option<WallTime> {
        self.spans.iter().map(|span| span.due).min()
    }

    fn insert(&mut self, offset: Offset, due: WallTime) {
        assert!(due > self.due_by, "the message at offset {offset} is due, and must be written");
        let new = Span { first: offset, end: offset.next(), due, count: 1, is_trimmed: false };
        let at = self.spans.partition_point(|span| span.first <= offset);
        let due_by = self.due_by;
        let takes_it = |span: &&mut Span| {
            let is_close = span.end == offset && span.due.0.abs_diff(due.0) <= SHARED_SPAN_MILLIS;
            span.due > due_by && (span.end > offset || is_close)
        };
        match self.spans[..at].last_mut().filter(takes_it) {
            Some(previous) => previous.absorb(new),
            None => self.spans.insert(at, new),
        }
    }

    /// Merges the two neighbours that make the shortest span. Returns whether there were any.
    fn merge_closest(&mut self) -> bool {
        let pairs = self.spans.windows(2).enumerate();
        let waiting = pairs.filter(|(_, pair)| pair.iter().all(|span| span.due > self.due_by));
        let closest = waiting.min_by_key(|(_, pair)| pair[1].end.0 - pair[0].first.0);
        let Some((at, _)) = closest else { return false };
        let next = self.spans.remove(at + 1);
        self.spans[at].absorb(next);
        true
    }
}

impl Span {
    fn absorb(&mut self, later: Self) {
        self.end = self.end.max(later.end);
        self.due = self.due.min(later.due);
        self.count += later.count;
    }
}

impl Release {
    /// The offset that the release must reach, because an earlier attempt has (rule F7e).
    #[must_use]
    pub fn end_min(&self) -> Option<Offset> {
        self.rest.parked_end
    }

    /// The number of messages that were read, and are still not due.
    #[must_use]
    pub fn deferred(&self) -> usize {
        self.deferred.len()
    }

    /// Returns the offsets to read next, if any.
    pub fn next_range(&mut self) -> Option<Range<Offset>> {
        let PartitionDelays { spans, due_by, .. } = &self.rest;
        self.current += spans[self.current..].iter().position(|span| span.due <= *due_by)?;
        Some(spans[self.current].first..spans[self.current].end)
    }

    /// Notes the start of the log in a page of that range, before the page's messages.
    pub fn on_page(&mut self, log_start: Offset) {
        if std::mem::take(&mut self.rest.may_skip) {
            let trimmed = self.rest.spans.iter_mut().filter(|span| span.first < log_start);
            trimmed.for_each(|span| span.count = 0);
        }
        let span = &mut self.rest.spans[self.current];
        span.is_trimmed |= span.first < log_start;
    }

    /// Notes a message of that range. Returns whether it belongs to the batch.
    pub fn on_message(&mut self, offset: Offset, due: WallTime) -> bool {
        let span = &mut self.rest.spans[self.current];
        if due < span.due {
            return false;
        }
        span.count = span.count.saturating_sub(1);
        if due > self.rest.due_by {
            self.deferred.push((offset, due));
        }
        due <= self.rest.due_by
    }

    /// Notes that the range has been read up to `next`.
    ///
    /// # Errors
    ///
    /// [`DelayedLoss`] if that ends a span, and a trim has removed some of its messages.
    pub fn on_read(&mut self, next: Offset) -> Result<(), DelayedLoss> {
        let span = &mut self.rest.spans[self.current];
        if next < span.end {
            span.first = next;
            return Ok(());
        }
        // In the log itself, a message disappears only if it expires or is superseded.
        if span.is_trimmed && span.count > 0 {
            return Err(DelayedLoss { count: span.count });
        }
        self.rest.spans.remove(self.current);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Passes a whole log, given the due time of each offset. Returns the offsets that it writes.
    fn pass(delays: &mut SinkDelays, log: &[u64], range: Range<usize>, now: u64) -> Vec<usize> {
        delays.begin_batch(0, WallTime(now));
        let due_by = delays.due_by(0).expect("the batch has begun");
        let (written, later): (Vec<_>, Vec<_>) = range.partition(|at| log[*at] <= due_by.0);
        let deferral = |at: &usize| (Offset(*at as u64), WallTime(log[*at]));
        delays.complete_batch(0, &later.iter().map(deferral).collect::<Vec<_>>());
        written
    }

    /// Runs one release that reads at most `reads_max` messages. Returns the written offsets.
    fn release(delays: &mut SinkDelays, log: &[u64], now: u64, reads_max: usize) -> Vec<usize> {
        delays.begin_release(0, WallTime(now));
        let mut release = delays.release(0);
        let mut written = Vec::new();
        for _ in 0..reads_max {
            let Some(Range { start, .. }) = release.next_range() else { break };
            release.on_page(Offset(0));
            if release.on_message(start, WallTime(log[start.0 as usize])) {
                written.push(start.0 as usize);
            }
            release.on_read(start.next()).expect("nothing is trimmed");
        }
        delays.complete_release(&release);
        written
    }

    #[test]
    fn delayed_message_holds_back_no_other() {
        let log = [9_000, 0, 5_000, 0];
        let mut delays = SinkDelays::default();
        assert_eq!(pass(&mut delays, &log, 0..4, 100), [1, 3]);
        assert_eq!(delays.earliest().collect::<Vec<_>>(), [(0, WallTime(5_000))]);
        assert_eq!(release(&mut delays, &log, 5_000, 9), [2]);
        assert_eq!(release(&mut delays, &log, 9_000, 9), [0]);
        assert_eq!(delays.earliest().count(), 0);
    }

    #[test]
    fn later_message_with_the_same_delay_does_not_overtake() {
        let log = [5_000, 5_001];
        let mut delays = SinkDelays::default();
        assert!(pass(&mut delays, &log, 0..1, 100).is_empty());
        assert!(pass(&mut delays, &log, 1..2, 9_000).is_empty());
        assert_eq!(release(&mut delays, &log, 9_000, 9), [0, 1]);
    }

    #[test]
    fn trimmed_message_is_a_loss_until_that_is_accepted() {
        let mut delays = SinkDelays::default();
        pass(&mut delays, &[5_000], 0..1, 100);
        delays.begin_release(0, WallTime(5_000));
        let read_nothing = |delays: &SinkDelays| {
            let mut release = delays.release(0);
            let range = release.next_range().expect("a span is due");
            release.on_page(Offset(1));
            release.on_read(range.end)
        };
        assert_eq!(read_nothing(&delays), Err(DelayedLoss { count: 1 }));
        delays.accept_loss(1);
        assert_eq!(read_nothing(&delays), Ok(()));
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 16, ..ProptestConfig::default() })]

        #[test]
        fn merged_spans_write_each_message_once_and_never_early(
            log in prop::collection::vec(prop_oneof![Just(0), 0..2_000_000_u64], 3_000),
            reads_max in 50..500_usize,
        ) {
            let mut delays = SinkDelays::default();
            let mut written = Vec::new();
            let mut next = 0;
            let mut now = 0;
            while next < log.len() || delays.earliest().count() > 0 {
                now += 20_000;
                let mut batch = release(&mut delays, &log, now, reads_max);
                if !delays.must_release(0) {
                    let end = log.len().min(next + 1_000);
                    batch.extend(pass(&mut delays, &log, next..end, now));
                    next = end;
                }
                prop_assert!(batch.iter().all(|at| log[*at] <= now));
                prop_assert!(delays.0[&0].spans.len() <= SPANS_MAX.normal() + 2);
                written.extend(batch);
            }
            written.sort_unstable();
            prop_assert_eq!(written, (0..log.len()).collect::<Vec<_>>());
        }
    }
}
