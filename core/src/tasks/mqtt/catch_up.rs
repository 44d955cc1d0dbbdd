//! The reading of a session's backlog: the messages between its cursors and the point from which
//! its node passes it new ones (rule H11).

use std::collections::VecDeque;

use super::index::FilterId;
use super::merge_order::{Head, MergeOrder};
use super::reply::{BacklogPage, FilterRange};
use super::request::BacklogRange;
use super::subscription::LogPosition;
use crate::broker::log::Record;
use crate::ids::{Offset, PartitionId};
use crate::mqtt_topic::TopicFilter;
use crate::small_limits::Limit;

/// The most offsets that one read spans.
const READ_SPAN_MAX: Limit<u64> = Limit::new(256, "mqtt-read-span", &[2, 8]);

/// The state machine of one catch-up.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct CatchUp {
    lanes: Vec<Lane>,
    order: MergeOrder,
}

/// The next thing that a [`CatchUp`] needs or has.
#[derive(Debug)]
#[non_exhaustive]
pub enum CatchUpStep {
    /// Ask the session task for these ranges, and pass the reply to [`CatchUp::on_listed`].
    List(Vec<BacklogRange>),
    /// Read at most so many messages from a position, and pass them to [`CatchUp::on_read`].
    Read(LogPosition, usize),
    /// The next message, with its position.
    Deliver(LogPosition, Record),
    /// The backlog has been read. The cursors may move to these positions.
    Done(Vec<LogPosition>),
}

/// The backlog in one partition.
#[derive(Debug)]
struct Lane {
    /// The part that is yet to be listed.
    range: BacklogRange,
    listed: VecDeque<Offset>,
    read: VecDeque<Record>,
    /// The filters of the latest page. The next one is listed only after its last message.
    filters: Option<Vec<FilterRange>>,
}

impl CatchUp {
    /// Starts to read these ranges.
    #[must_use]
    pub fn new(ranges: impl IntoIterator<Item = BacklogRange>) -> Self {
        let lane =
            |range| Lane { range, listed: VecDeque::new(), read: VecDeque::new(), filters: None };
        Self { lanes: ranges.into_iter().map(lane).collect(), order: MergeOrder::default() }
    }

    /// Sets the barriers to obey. Call it before the first step.
    pub fn set_order(&mut self, order: MergeOrder) {
        self.order = order;
    }

    /// Returns the next step. A request is repeated until its answer has been passed in.
    pub fn step(&mut self) -> CatchUpStep {
        let drained = || self.lanes.iter().filter(|lane| lane.read.is_empty());
        if let Some(read) = drained().find_map(Lane::next_read) {
            return read;
        }
        let unlisted = drained().map(|lane| &lane.range).filter(|it| it.from.offset < it.until);
        let ranges: Vec<BacklogRange> = unlisted.cloned().collect();
        if !ranges.is_empty() {
            return CatchUpStep::List(ranges);
        }
        let heads = self.lanes.iter().enumerate().filter_map(|(index, lane)| lane.head(index));
        let index = self.order.next_lane(heads);
        let oldest = index.and_then(|index| self.lanes.get_mut(index));
        match oldest.and_then(|lane| Some((lane.read.pop_front()?, &*lane))) {
            Some((record, lane)) => CatchUpStep::Deliver(lane.at(record.header().offset), record),
            None => CatchUpStep::Done(self.lanes.iter().map(|it| it.at(it.range.until)).collect()),
        }
    }

    /// Takes the reply to [`CatchUpStep::List`]. Returns `false` if the task had nothing new,
    /// because it has not read that far itself.
    pub fn on_listed(&mut self, pages: Vec<BacklogPage>) -> bool {
        let mut has_advanced = false;
        for BacklogPage { partition, offsets, next, filters } in pages {
            let Some(lane) = self.lane(partition) else { continue };
            has_advanced |= next > lane.range.from.offset;
            lane.range.from.offset = lane.range.from.offset.max(next);
            lane.listed.extend(offsets);
            lane.filters = filters;
        }
        has_advanced
    }

    /// Returns whether the message of the latest [`CatchUpStep::Deliver`] is in the backlog, given
    /// the client's filters that match it.
    ///
    /// A mark for all filters also lists messages that precede a subscription, or that only one of
    /// QoS 0 matches. The client may have got the latter already.
    #[must_use]
    pub fn includes<'a>(
        &self,
        position: &LogPosition,
        mut matching: impl Iterator<Item = &'a TopicFilter>,
    ) -> bool {
        let lane = self.lanes.iter().find(|lane| lane.range.from.partition == position.partition);
        let Some(filters) = lane.and_then(|lane| lane.filters.as_ref()) else { return true };
        matching.any(|filter| {
            let found = filters.binary_search_by_key(&FilterId::of(filter), |(id, _)| *id);
            found.is_ok_and(|at| filters[at].1.contains(&position.offset))
        })
    }

    /// Takes the result of [`CatchUpStep::Read`]: the messages of a partition below `next`, of
    /// which it retains those from `start` on. Returns how many wanted messages retention has
    /// removed and how many have expired, or `None` if the page ends before the first wanted one.
    pub fn on_read(
        &mut self,
        partition: PartitionId,
        records: Vec<Record>,
        (start, next): (Offset, Offset),
    ) -> Option<(u64, u64)> {
        let lane = self.lane(partition)?;
        let passed = lane.listed.partition_point(|offset| *offset < next.max(start));
        let wanted: Vec<Offset> = lane.listed.drain(..passed).collect();
        let is_wanted = |record: &Record| wanted.binary_search(&record.header().offset).is_ok();
        lane.read.extend(records.into_iter().filter(is_wanted));
        let lost = wanted.partition_point(|offset| *offset < start);
        let expired = passed.saturating_sub(lost + lane.read.len());
        (passed > 0).then_some((lost as u64, expired as u64))
    }

    /// Gives up a partition whose topic was deleted. Returns the number of its listed messages.
    pub fn on_deleted(&mut self, partition: PartitionId) -> u64 {
        let gone = self.lanes.extract_if(.., |lane| lane.range.from.partition == partition);
        gone.map(|lane| lane.listed.len() as u64).sum()
    }

    fn lane(&mut self, partition: PartitionId) -> Option<&mut Lane> {
        self.lanes.iter_mut().find(|lane| lane.range.from.partition == partition)
    }
}

impl Lane {
    fn head(&self, lane: usize) -> Option<Head<'_>> {
        let header = self.read.front()?.header();
        Some(Head {
            lane,
            topic: Some(&self.range.from.topic),
            partition: self.range.from.number,
            offset: header.offset,
            time: header.time,
        })
    }

    fn at(&self, offset: Offset) -> LogPosition {
        LogPosition { offset, ..self.range.from.clone() }
    }

    fn next_read(&self) -> Option<CatchUpStep> {
        let first = *self.listed.front()?;
        let spans = self.listed.iter().map(|offset| offset.0 - first.0 + 1);
        let span = spans.take_while(|span| *span <= READ_SPAN_MAX.get()).last()?;
        Some(CatchUpStep::Read(self.at(first), span as usize))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire;

    fn position(offset: u64) -> LogPosition {
        let topic = "mqtt".parse().expect("a name");
        LogPosition { topic, number: 0, partition: PartitionId(1), offset: Offset(offset) }
    }

    /// Returns a catch-up that has got a page with these filters from another node.
    fn listed_with(filters: Option<Vec<FilterRange>>) -> CatchUp {
        let offsets = vec![Offset(2), Offset(5), Offset(8)];
        let page = BacklogPage { partition: PartitionId(1), offsets, next: Offset(9), filters };
        let page = wire::tagged::decode(&wire::tagged::encode(&page)).expect("a page");
        let mut catch_up = CatchUp::new([BacklogRange::new(Offset(0), position(9))]);
        assert!(catch_up.on_listed(vec![page]));
        catch_up
    }

    #[test]
    fn coarse_marks_count_only_within_the_range_of_a_matching_filter() {
        let marked: TopicFilter = "a/+".parse().expect("a filter");
        let of_qos_0: TopicFilter = "#".parse().expect("a filter");
        let coarse = listed_with(Some(vec![(FilterId::of(&marked), Offset(3)..Offset(8))]));
        let included = [2, 5, 8]
            .map(|offset| coarse.includes(&position(offset), [&of_qos_0, &marked].into_iter()));
        assert_eq!(included, [false, true, false]);
        assert!(!coarse.includes(&position(5), [&of_qos_0].into_iter()));
        assert!(listed_with(None).includes(&position(5), [&of_qos_0].into_iter()));
    }
}
