//! Reads a task's inputs, and keeps their positions in its table (rule J6).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::input_order::InputOrder;
use super::input_share::InputShare;
use super::journal::{Journal, LimitExceeded};
use super::port::{Outgoing, Purpose, Retry, TopicPartition};
use super::table::Section;
use crate::broker::log::Record;
use crate::broker::origin_headers::is_for_other;
use crate::broker::request::{FetchFrom, Response};
use crate::cluster::metadata::{Partition, View};
use crate::cluster::subscription::Filter;
use crate::ids::{Offset, PartitionId};
use crate::key_order::KeyOrder;
use crate::time::{Time, WallTime};
use crate::wire;
use crate::zoo::is_planted;

/// The maximum number of partitions that a task consumes by default. Each buffers one page.
pub const INPUTS_MAX: usize = 64;
/// The time for which a fetch waits for a message.
const FETCH_WAIT: Duration = Duration::from_secs(10);
/// The same for a task that reads in bulk. Each empty response shows that the input is quiet.
const BULK_FETCH_WAIT: Duration = Duration::from_secs(1);
/// The interval at which a position is stored that has only passed unwanted messages.
const SKIP_STORE_INTERVAL: Duration = Duration::from_secs(5);

/// The partitions that a task consumes.
#[derive(Debug, Default)]
pub(super) struct Inputs {
    all: BTreeMap<TopicPartition, Input>,
    /// The limit that the task has set in place of [`INPUTS_MAX`].
    pub(super) limit: Option<usize>,
    /// A partition that did not fit within that limit.
    left_out: Option<TopicPartition>,
    /// The filters for all fetches, with their version.
    filters: Option<(u64, Arc<[Filter]>)>,
    pub(super) order: InputOrder,
    /// The offsets below which other tasks are done with the partitions that they read.
    pub(super) foreign: BTreeMap<TopicPartition, Offset>,
    /// The number of calls of [`Self::reset`]. The responses to earlier fetches are void.
    pub(super) resets: u64,
}

#[derive(Debug, Default)]
struct Input {
    /// The partition that `next` belongs to; `None` before the first page.
    partition: Option<PartitionId>,
    /// The offset at which the next fetch starts.
    next: Offset,
    page: VecDeque<Record>,
    /// The fetched messages after `page`, which wait for earlier messages of their keys.
    held: VecDeque<Record>,
    /// The time at which the newest taken message was stored.
    taken_time: WallTime,
    /// The time of the latest fetch, unless it failed.
    fetched_at: Option<Time>,
    /// The number of offsets that were trimmed before the first message of `page`.
    lost: u64,
    retry: Retry,
    share: InputShare,
    /// Whether the stored position belongs to an earlier partition of the same name.
    is_recreated: bool,
    /// The partition's first retained offset and its end at the latest fetch.
    start: Offset,
    end: Offset,
    /// Whether the latest fetch reached the last readable message.
    is_drained: bool,
    /// The times of the first and the last of the fetches since a message was last found.
    quiet: Option<(Time, Time)>,
    /// The time from which fetches have stopped at an open transaction.
    blocked_since: Option<Time>,
    /// The version of the filters of the fetch in flight.
    filtered_by: Option<u64>,
    /// Whether the next fetch has no filters, so that it counts however often they change.
    is_refetching: bool,
    /// The time from which a position that has only passed unwanted messages is stored.
    skip_store_at: Time,
    /// Whether the stored position may precede a redriven copy that the task has passed.
    has_passed_copy: bool,
}

/// The state of an input, for a task that reads in bulk.
#[derive(Clone, Copy, Debug)]
pub struct InputStatus<'a> {
    /// The fetched messages that the task has not taken.
    pub page: &'a VecDeque<Record>,
    /// The first message after the page, if it waits for earlier messages of its key (rule V10).
    pub held: Option<&'a Record>,
    /// The number of offsets before the page that were trimmed before the task read them.
    pub lost: u64,
    /// Whether the partition has replaced one that the task had read. It is read from its start.
    pub is_recreated: bool,
    /// The offset of the next message to take.
    pub offset: Offset,
    /// The partition's end at the latest fetch.
    pub end: Offset,
    /// Whether more messages follow the page, or no fetch has succeeded yet.
    pub has_more: bool,
    /// The time for which fetches have shown that no message arrives.
    pub quiet_for: Option<Duration>,
    /// The time for which an open transaction has kept the next messages from being read.
    pub blocked_for: Option<Duration>,
    /// Whether fetches keep failing.
    pub is_unreadable: bool,
}

impl Inputs {
    /// Whether every stored position can be decoded.
    pub(super) fn is_decodable(journal: &Journal) -> bool {
        journal.staged.scan(Section::Input.key(&[])).all(|(key, row)| {
            TopicPartition::decode(&key[1..]).is_some() && decode_position(row).is_some()
        })
    }

    /// Adds an input at its stored position, unless the task already consumes it.
    pub(super) fn add(
        &mut self,
        name: TopicPartition,
        start: Option<(PartitionId, Offset)>,
        journal: &Journal,
    ) -> Result<(), LimitExceeded> {
        if self.all.contains_key(&name) {
            return Ok(());
        }
        if self.all.len() >= self.limit.unwrap_or(INPUTS_MAX) {
            self.left_out = self.limit.map(|_| name);
            return Err(LimitExceeded::Inputs);
        }
        let row = journal.staged.get(&Section::Input.key(&name.encode()));
        let start = start.map(|(partition, offset)| (Some(partition), offset));
        let (partition, next) =
            row.and_then(|row| decode_position(row)).or(start).unwrap_or_default();
        self.all.insert(name, Input { partition, next, ..Input::default() });
        Ok(())
    }

    /// Stops consuming all inputs. Unless `keeps_positions` is set, also deletes their positions.
    pub(super) fn reset(&mut self, keeps_positions: bool, journal: &mut Journal) {
        self.all.clear();
        self.foreign.clear();
        self.left_out = None;
        self.resets += 1;
        if keeps_positions {
            return;
        }
        let rows = journal.staged.scan(Section::Input.key(&[]));
        let keys: Vec<_> = rows.map(|(key, _)| key.clone()).collect();
        keys.into_iter().for_each(|key| journal.write(key, None));
    }

    /// Whether an input has fetched messages that wait at a barrier.
    pub(super) fn is_held(&self, name: &TopicPartition) -> bool {
        self.all.get(name).is_some_and(|input| !input.held.is_empty())
    }

    /// A time before which no unread message of an input was stored.
    pub(super) fn time(&self, name: &TopicPartition) -> Option<WallTime> {
        let input = self.all.get(name)?;
        let next = input.page.front().or(input.held.front());
        Some(next.map_or(input.taken_time, |record| record.header().time))
    }

    /// Whether a recent fetch has shown that the task has had all messages of an input.
    pub(super) fn is_caught_up(&self, name: &TopicPartition, now: Time) -> bool {
        self.all.get(name).is_some_and(|input| {
            input.offset() >= input.end
                && input.fetched_at.is_some_and(|at| now.since(at) <= 3 * BULK_FETCH_WAIT)
        })
    }

    /// Passes on the fetched messages that no barrier holds back. Returns whether there were any.
    pub(super) fn release(&mut self, view: &View) -> bool {
        self.order.follow(view);
        let mut limits = Vec::new();
        for (name, input) in self.all.iter().filter(|(_, input)| !input.held.is_empty()) {
            let done_below = |number| {
                let donor = TopicPartition { topic: name.topic.clone(), number };
                let own = self.all.get(&donor).map(Input::offset);
                own.or_else(|| self.foreign.get(&donor).copied()).unwrap_or(KeyOrder::UNLIMITED)
            };
            limits.push(self.order.limit(name, input.end, view, done_below));
        }
        let mut has_released = false;
        for (input, limit) in self.all.values_mut().filter(|it| !it.held.is_empty()).zip(limits) {
            let count = input.held.partition_point(|record| record.header().offset < limit);
            input.page.extend(input.held.drain(..count));
            has_released |= count > 0;
        }
        has_released
    }

    pub(super) fn filter(&mut self, version: u64, filters: &Arc<[Filter]>) {
        self.filters.take_if(|(known, _)| *known != version);
        self.filters.get_or_insert_with(|| (version, filters.clone()));
    }

    /// An input's partition, and the offset below which the task has had all of its messages.
    pub(super) fn position(&self, name: &TopicPartition) -> Option<(PartitionId, Offset)> {
        let input = self.all.get(name)?;
        Some((input.partition?, input.offset()))
    }

    pub(super) fn positions(
        &self,
    ) -> impl Iterator<Item = (&TopicPartition, (PartitionId, Offset))> {
        self.all.keys().filter_map(|name| Some((name, self.position(name)?)))
    }

    pub(super) fn start_of(&self, partition: &Partition) -> Option<Offset> {
        let name = TopicPartition { topic: partition.topic.clone(), number: partition.number };
        self.all.get(&name).filter(|it| it.partition == Some(partition.id)).map(|it| it.start)
    }

    pub(super) fn status(&self, name: &TopicPartition, now: Time) -> Option<InputStatus<'_>> {
        let input = self.all.get(name)?;
        Some(InputStatus {
            page: &input.page,
            held: input.held.front(),
            lost: input.lost,
            is_recreated: input.is_recreated && input.partition.is_some(),
            offset: input.offset(),
            end: input.end,
            has_more: !input.is_drained || !input.held.is_empty(),
            quiet_for: input
                .quiet
                .filter(|(_, last)| now.since(*last) <= 3 * BULK_FETCH_WAIT)
                .map(|(first, last)| last.since(first)),
            blocked_for: input.blocked_since.map(|since| now.since(since)),
            is_unreadable: input.retry.is_stuck(now),
        })
    }

    /// Drops the first messages of an input's page, and stages the position after them. With a
    /// count of 0, it stages only the start of a re-created partition, or the end of a gap.
    pub(super) fn skip(&mut self, name: &TopicPartition, count: usize, journal: &mut Journal) {
        let position = self.position(name);
        let Some(input) = self.all.get_mut(name) else { return };
        if count == 0 {
            if let Some((_, start)) = position
                && (input.is_recreated || input.lost > 0)
            {
                input.lost = 0;
                input.store_position(name, start, journal);
            }
            return;
        }
        if is_planted("job-position-not-stored") {
            return drop(input.page.drain(..count));
        }
        input.page.drain(..count - 1);
        self.take(name, journal);
    }

    /// The inputs that have a buffered message.
    pub(super) fn ready(&self) -> impl Iterator<Item = &TopicPartition> {
        self.all.iter().filter(|(_, input)| !input.page.is_empty()).map(|(name, _)| name)
    }

    /// Takes an input's next message, and stages the position after it. Also returns the number of
    /// offsets that were lost before it.
    pub(super) fn take(
        &mut self,
        name: &TopicPartition,
        journal: &mut Journal,
    ) -> Option<(Record, u64)> {
        let input = self.all.get_mut(name)?;
        let record = input.page.pop_front()?;
        input.taken_time = record.header().time;
        input.store_position(name, record.header().offset.next(), journal);
        Some((record, std::mem::take(&mut input.lost)))
    }

    /// Fetches the next page of each input whose buffer is empty.
    pub(super) fn poll(&mut self, view: &View, now: Time, is_bulk: bool, outgoing: &mut Outgoing) {
        self.order.poll(now, outgoing);
        let inputs = self.all.len();
        for (name, input) in &mut self.all {
            if input.is_empty() && input.retry.try_begin(now) {
                // The position in a replaced partition may be the end of the new one.
                let is_replaced =
                    input.partition.is_some_and(|id| !view.partitions.contains_key(&id));
                let wait = match is_bulk {
                    _ if is_replaced => Duration::ZERO,
                    true if input.is_drained => BULK_FETCH_WAIT,
                    true => Duration::ZERO,
                    false => FETCH_WAIT,
                };
                let filters = if input.is_refetching { None } else { self.filters.as_ref() };
                input.filtered_by = filters.map(|it| it.0);
                input.is_refetching = false;
                let from = match filters {
                    Some((_, filters)) => FetchFrom::matching(input.next, filters.clone()),
                    None => FetchFrom::offset(input.next),
                };
                let from = KeyOrder::guard(view, &name.topic, from);
                let count_max = input.share.messages(inputs);
                let request = name.fetch(from, count_max, wait);
                outgoing.push((Purpose::Input(name.clone(), self.resets), request));
            }
        }
    }

    pub(super) fn on_response(
        &mut self,
        name: &TopicPartition,
        response: Response,
        view: &View,
        now: Time,
        journal: &mut Journal,
    ) {
        let inputs = self.all.len();
        let Some(input) = self.all.get_mut(name) else { return };
        let Response::Fetched { of, records, next, start, end, .. } = response else {
            input.quiet = None;
            input.blocked_since = None;
            input.fetched_at = None;
            return input.retry.on_failure(now);
        };
        let version = self.filters.as_ref().map(|(version, _)| *version);
        if input.filtered_by.is_some_and(|asked| Some(asked) != version) {
            input.is_refetching = true;
            return input.retry.on_success();
        }
        if input.partition.is_some_and(|known| known != of) {
            self.order.forget();
            // Only a restore keeps the offsets under a new partition id.
            match view.partitions.get(&of) {
                None => return input.retry.on_failure(now),
                Some(partition) if partition.origin.is_none() => {
                    let is_recreated = input.is_recreated || input.next > Offset(0);
                    *input = Input { is_recreated, ..Input::default() };
                    return;
                }
                Some(_) => {}
            }
        }
        // A trim during the fetch can move the partition's start past messages of the page.
        let first = records.first().map_or(next, |record| record.header().offset).min(start);
        if input.partition.replace(of).is_some() {
            input.lost += first.0.saturating_sub(input.next.0);
        } else if !input.is_recreated {
            // Without a position, the next leader could not tell what was trimmed since. That of a
            // replaced partition stays until the task has accepted the new one.
            input.store_position(name, first, journal);
        }
        // An open transaction keeps the readable messages short of the end.
        input.is_drained = next >= end || records.is_empty() && next == input.next;
        let is_blocked = input.is_drained && next < end;
        input.blocked_since = is_blocked.then(|| input.blocked_since.unwrap_or(now));
        let is_quiet = records.is_empty() && next >= end;
        input.quiet = is_quiet.then(|| (input.quiet.map_or(now, |(first, _)| first), now));
        input.share.on_page(records.len(), records.iter().map(Record::len).sum(), inputs);
        input.next = next;
        input.start = start;
        input.end = end;
        let fetched = records.len();
        input.held = records.into();
        input.held.retain(|record| !is_for_other(record, None));
        input.has_passed_copy |= input.held.len() < fetched;
        input.fetched_at = Some(now);
        input.retry.on_success();
        if input.filtered_by.is_some() && input.is_empty() && input.skip_store_at <= now {
            input.skip_store_at = now + SKIP_STORE_INTERVAL;
            input.store_position(name, next, journal);
        }
        // Otherwise, the next leader would take the trim of the copy for a loss of input.
        if input.has_passed_copy && input.is_empty() && input.lost == 0 && !input.is_recreated {
            input.has_passed_copy = false;
            input.store_position(name, next, journal);
        }
    }

    /// An existing input whose fetches keep failing, or that was left out.
    pub(super) fn stuck(&self, view: &View, now: Time) -> Option<&TopicPartition> {
        let fetches = self.all.iter().map(|(name, input)| (name, &input.retry));
        let stuck = fetches.chain(self.order.retries()).filter(|(_, retry)| retry.is_stuck(now));
        let exists = |it: &&TopicPartition| view.partition_number(&it.topic, it.number).is_some();
        let mut names = stuck.map(|(name, _)| name).chain(self.left_out.iter().filter(exists));
        names.find(|name| view.topics.contains_key(&name.topic))
    }

    /// The time of the next fetch.
    pub(super) fn wakeup(&self) -> Option<Time> {
        let idle = self.all.values().filter(|input| input.is_empty()).map(|input| &input.retry);
        idle.chain(self.order.retries().map(|(_, retry)| retry)).filter_map(Retry::wakeup).min()
    }
}

impl Input {
    /// The offset below which the task has had all messages.
    fn offset(&self) -> Offset {
        self.page.front().or(self.held.front()).map_or(self.next, |record| record.header().offset)
    }

    fn is_empty(&self) -> bool {
        self.page.is_empty() && self.held.is_empty()
    }

    fn store_position(&mut self, name: &TopicPartition, next: Offset, journal: &mut Journal) {
        let position = wire::encode(&(self.partition, next));
        journal.write(Section::Input.key(&name.encode()), Some(position.into()));
        self.is_recreated = false;
    }
}

fn decode_position(row: &[u8]) -> Option<(Option<PartitionId>, Offset)> {
    wire::decode(row).ok()
}
