//! The reading of the messages that did not fit in the mailbox of a session without expiry (rule
//! H16). Such a session has no marks, so its connection scans the topics.

use std::collections::VecDeque;

use super::merge_order::{Head, MergeOrder};
use super::subscription::LogPosition;
use crate::broker::log::Record;
use crate::ids::{Offset, PartitionId};
use crate::small_limits::Limit;
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The number of messages that the partitions together read ahead.
const READ_AHEAD_MAX: Limit<usize> = Limit::new(256, "mqtt-read-span", &[2, 8]);

/// The state machine of one replay.
#[derive(Debug)]
pub struct Replay {
    lanes: Vec<Lane>,
    order: MergeOrder,
    /// The delayed messages that have no lane yet. One at a time has.
    delayed: VecDeque<LogPosition>,
}

/// The next thing that a [`Replay`] needs or has.
#[derive(Debug)]
pub enum ReplayStep {
    /// Read at most so many messages from a position, and pass them to [`Replay::on_read`].
    Read(LogPosition, usize),
    /// The next message, with its position.
    Deliver(LogPosition, Record),
    /// All messages have been passed on.
    Done,
}

/// A range of offsets in one partition.
#[derive(Debug)]
struct Lane {
    next: LogPosition,
    until: Offset,
    /// Whether the range is one delayed message. Other lanes pass such messages (rule H12).
    is_delayed: bool,
    read: VecDeque<Record>,
}

impl Replay {
    /// Starts to read each range up to its offset, and the delayed messages that fell due.
    #[must_use]
    pub fn new(ranges: Vec<(LogPosition, Offset)>, delayed: Vec<LogPosition>) -> Self {
        let lanes = ranges.into_iter().map(|(mut next, until)| {
            if is_planted("mqtt-replay-skips-message") {
                next.offset = next.offset.next();
            }
            Lane { next, until, is_delayed: false, read: VecDeque::new() }
        });
        Self { lanes: lanes.collect(), order: MergeOrder::default(), delayed: delayed.into() }
    }

    /// Sets the barriers to obey. Call it before the first step.
    pub fn set_order(&mut self, order: MergeOrder) {
        self.order = order;
    }

    /// Returns the next step. A read is repeated until its result has been passed in.
    pub fn step(&mut self) -> ReplayStep {
        self.lanes.retain(|lane| !lane.read.is_empty() || lane.next.offset < lane.until);
        if !self.lanes.iter().any(|lane| lane.is_delayed)
            && let Some(next) = self.delayed.pop_front()
        {
            let until = next.offset.next();
            self.lanes.push(Lane { next, until, is_delayed: true, read: VecDeque::new() });
        }
        if let Some(lane) = self.lanes.iter().find(|lane| lane.read.is_empty()) {
            let share = READ_AHEAD_MAX.get().div_ceil(self.lanes.len());
            let left = (lane.until.0 - lane.next.offset.0) as usize;
            return ReplayStep::Read(lane.next.clone(), share.min(left));
        }
        let heads = self.lanes.iter().enumerate().filter_map(|(index, lane)| lane.head(index));
        let Some(index) = self.order.next_lane(heads) else { return ReplayStep::Done };
        let lane = &mut self.lanes[index];
        let record = lane.read.pop_front().expect("every lane has a message");
        let position = LogPosition { offset: record.header().offset, ..lane.next.clone() };
        ReplayStep::Deliver(position, record)
    }

    /// Takes the result of the latest [`ReplayStep::Read`]: the wanted messages below `next`.
    pub fn on_read(&mut self, mut records: Vec<Record>, next: Offset) {
        let Some(lane) = self.lanes.iter_mut().find(|lane| lane.read.is_empty()) else { return };
        records.retain(|record| {
            let header = record.header();
            let is_delayed = header.timing.due > WallTime(0);
            (lane.next.offset..lane.until).contains(&header.offset) && is_delayed == lane.is_delayed
        });
        lane.read = records.into();
        lane.next.offset = lane.next.offset.max(next);
    }

    /// Gives up a partition whose topic was deleted.
    pub fn on_deleted(&mut self, partition: PartitionId) {
        self.lanes.retain(|lane| lane.next.partition != partition);
        self.delayed.retain(|position| position.partition != partition);
    }
}

impl Lane {
    fn head(&self, lane: usize) -> Option<Head<'_>> {
        let header = self.read.front()?.header();
        Some(Head {
            lane,
            topic: (!self.is_delayed).then_some(&self.next.topic),
            partition: self.next.number,
            offset: header.offset,
            time: header.time.max(header.timing.due),
        })
    }
}
