//! Reads of several partitions that this node leads or follows, with one wait and a limit on bytes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, future, stream};
use sprawl_core::broker::command::CommandResponse;
use sprawl_core::broker::log::{Isolation, LogBounds, Record};
use sprawl_core::broker::request::{LocalRequest, LogRead, LogWatch};
use sprawl_core::cluster::access::Action;
use sprawl_core::error::Refused;
use sprawl_core::ids::{NUMBER_MAX, Offset, PartitionId, ShardId, TopicName};
use sprawl_core::small_limits::Limit;
use sprawl_core::time::WallTime;
use sprawl_core::zoo::is_planted;
use sprawl_server_service::access::budget::BudgetShare;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::quotas::FETCH_RATE_SECONDS;
use sprawl_server_service::{Caller, Page, ServiceError, WAIT_MAX, response};
use tokio::time::{Instant, sleep_until};

use crate::Kafka;

/// The maximum size of the entries that one fetch returns, in bytes. The first one may exceed it.
pub(crate) const FETCH_BYTES_MAX: Limit<usize> =
    Limit::new(16 << 20, "kafka-fetch-bytes", &[1_000, 4_000]);

/// The maximum number of partitions that one fetch reads at once.
const CONCURRENT_READS_MAX: usize = 4;
/// The time between two watches of a partition that this node does not serve.
const UNSERVED_PAUSE: Duration = Duration::from_millis(10);

/// The size of a page of a search by time, in bytes.
const SEARCH_PAGE_BYTES: Limit<usize> =
    Limit::new(512 << 10, "kafka-search-page-bytes", &[500, 4_000]);

/// The time after which a search by time gives up.
const SEARCH_WAIT_MAX: Duration = Duration::from_secs(20);

/// A consumer's position in a partition.
pub(crate) struct LogPosition {
    pub(crate) topic: TopicName,
    pub(crate) partition: u32,
    pub(crate) offset: Offset,
    /// The maximum bytes to return from this partition.
    pub(crate) bytes_max: usize,
}

/// The limits of a fetch.
#[derive(Clone, Copy)]
pub(crate) struct FetchLimits {
    /// A number that identifies the consumer's connection on this node.
    pub(crate) reader: u64,
    pub(crate) isolation: Isolation,
    /// Whether this node's in-sync followers serve the consumer, because it is in their zone.
    pub(crate) accepts_follower: bool,
    /// Whether the consumer can decompress every batch that a producer may have sent.
    pub(crate) keeps_packs: bool,
    /// The bytes at which the wait ends.
    pub(crate) bytes_min: usize,
    pub(crate) bytes_max: usize,
    pub(crate) wait: Duration,
}

/// The messages that a fetch has read from one partition.
pub(crate) struct PartitionRead {
    pub(crate) id: PartitionId,
    pub(crate) bounds: LogBounds,
    pub(crate) records: Vec<Record>,
    /// The offset at which to continue. The consumer sees no other message below it.
    pub(crate) next: Offset,
}

/// The reason why a fetch has no result for a partition.
pub(crate) enum ReadError {
    /// The offset is below the start of the log or beyond its end.
    OutOfRange(LogBounds),
    /// The consumer should read from the broker with this id.
    Redirected(i32),
    Failed(ServiceError),
}

/// The results of a fetch, in the order of its positions.
pub(crate) struct FetchOutcome {
    pub(crate) partitions: Vec<Result<PartitionRead, ReadError>>,
    /// The time until a consume quota allows the next read; zero if none held this one back.
    pub(crate) throttle: Duration,
}

/// The progress of a fetch in one partition.
struct Progress {
    read: PartitionRead,
    /// The bytes and messages that the partition may still add.
    room: (usize, usize),
}

/// The consumer for which the bounds of partitions are watched. See [`FetchLimits`] for the fields.
#[derive(Clone, Copy)]
struct Watcher {
    reader: u64,
    isolation: Isolation,
    accepts_follower: bool,
}

type Slot = Result<Progress, ReadError>;

/// The bounds of some partitions, each with its position in a request.
type WatchedBounds = Vec<(usize, Result<LogBounds, ServiceError>)>;

impl Kafka {
    /// Returns a new value for [`FetchLimits::reader`].
    pub(crate) fn new_reader(&self) -> u64 {
        self.service.random_number()
    }

    /// Reads until there are enough bytes, a partition fails, or the wait ends. `rack` is the
    /// consumer's zone, or empty. `share` grows before each read, and ends at the size of the
    /// result.
    pub(crate) async fn fetch_partitions(
        &self,
        caller: &Caller,
        positions: &[LogPosition],
        mut limits: FetchLimits,
        rack: &str,
        share: &mut BudgetShare,
    ) -> FetchOutcome {
        let began = Instant::now();
        let topics = positions.iter().map(|position| &position.topic);
        let allowed = self.service.quotas().fetch_bytes_max(caller, topics);
        limits.bytes_max = limits.bytes_max.min(allowed);
        let mut throttle = Duration::ZERO;
        let start = |position| self.start_read(caller, position, limits, rack, &mut throttle);
        let mut slots: Vec<Slot> = positions.iter().map(start).collect();
        share_message_rate(&mut slots);
        // A consumer that is held back must be able to fetch again as soon as its quota allows.
        let wait_max = if throttle.is_zero() { WAIT_MAX } else { throttle.min(WAIT_MAX) };
        let deadline = began + limits.wait.min(wait_max);
        let FetchLimits { reader, isolation, accepts_follower, .. } = limits;
        let watcher = Watcher { reader, isolation, accepts_follower };
        let mut bytes = 0;
        let mut wait = Duration::ZERO;
        loop {
            self.update_bounds(&mut slots, watcher, wait, deadline).await;
            let is_full = self.fill_slots(&mut slots, limits, &mut bytes, share).await;
            // A fetch that waits holds only what it has read.
            share.resize(bytes);
            wait = deadline.saturating_duration_since(Instant::now());
            let is_enough = is_full || bytes >= limits.bytes_min || slots.iter().any(Slot::is_err);
            if is_enough || wait.is_zero() || self.service.shutdown_token().is_cancelled() {
                break;
            }
        }
        if self.service.memory().check_for_response(std::iter::once(bytes)).is_err() {
            // An error would make the client look for other leaders. Its next fetch waits instead.
            for (slot, position) in slots.iter_mut().zip(positions) {
                let Ok(progress) = slot else { continue };
                progress.read.records.clear();
                if !is_planted("withheld-fetch-skips-records") {
                    progress.read.next = position.offset;
                }
            }
        }
        let finish = |(slot, position): (Slot, &LogPosition)| {
            let slot = slot.map_err(|error| self.return_to_leader(position, limits, error));
            let read = slot?.read;
            let topic = &position.topic;
            if !read.records.is_empty() {
                // The permission may have been revoked during the wait.
                let need = Need::Topics(Action::Consume, topic.as_str());
                self.service.access().authorize(caller, need).map_err(ReadError::Failed)?;
                self.service
                    .quotas()
                    .charge_consumed(caller, read.records.iter().map(|record| (topic, record)));
                self.service.monitoring().count_fetched(read.id, &read.records);
                self.service.trace_reads("kafka", (topic, position.partition), &read.records);
            }
            Ok(read)
        };
        FetchOutcome {
            partitions: slots.into_iter().zip(positions).map(finish).collect(),
            throttle: throttle_left(throttle, began.elapsed()),
        }
    }

    /// Waits until one of the partitions has messages beyond its offset, and then moves the
    /// offsets to the ends that are known.
    pub(super) async fn await_appends(
        &self,
        reader: u64,
        ends: &mut BTreeMap<PartitionId, Offset>,
        wait: Duration,
    ) {
        let slots = ends.iter().map(|(&id, &next)| {
            let bounds = LogBounds { start: next, stable: next, end: next };
            Ok(Progress {
                read: PartitionRead { id, bounds, records: Vec::new(), next },
                room: (1, 1),
            })
        });
        let mut slots: Vec<Slot> = slots.collect();
        let watcher =
            Watcher { reader, isolation: Isolation::ReadCommitted, accepts_follower: false };
        self.update_bounds(&mut slots, watcher, wait, Instant::now() + wait).await;
        // A watch of a partition that is not served ends at once. A caller that may not read now,
        // such as for lack of memory, does not meet that error, and would watch again at once.
        if slots.iter().any(|slot| matches!(slot, Err(ReadError::Failed(_)))) {
            sleep_until(Instant::now() + wait.min(UNSERVED_PAUSE)).await;
        }
        for (end, slot) in ends.values_mut().zip(slots) {
            if let Ok(Progress { read: PartitionRead { bounds, .. }, .. })
            | Err(ReadError::OutOfRange(bounds)) = slot
            {
                *end = bounds.stable.max(bounds.start);
            }
        }
    }

    /// Returns the first retained offset of a partition that this node leads. Unlike the end, it is
    /// also available from a leader in doubt, whose messages can still be read (rule R11).
    pub(crate) async fn log_start(
        &self,
        caller: &Caller,
        topic: &TopicName,
        number: u32,
    ) -> Result<Offset, ServiceError> {
        self.service.access().authorize(caller, Need::DescribeTopic(topic.as_str()))?;
        Ok(self.bounds_at(topic, number, Offset(0)).await?.start)
    }

    /// Returns the bounds of a partition that this node leads.
    pub(crate) async fn log_bounds(
        &self,
        caller: &Caller,
        topic: &TopicName,
        number: u32,
    ) -> Result<LogBounds, ServiceError> {
        self.service.access().authorize(caller, Need::DescribeTopic(topic.as_str()))?;
        self.bounds_of(topic, number).await
    }

    pub(super) async fn bounds_of(
        &self,
        topic: &TopicName,
        number: u32,
    ) -> Result<LogBounds, ServiceError> {
        self.bounds_at(topic, number, Offset(NUMBER_MAX)).await
    }

    /// Returns the bounds that a reader at `offset` gets.
    async fn bounds_at(
        &self,
        topic: &TopicName,
        number: u32,
        offset: Offset,
    ) -> Result<LogBounds, ServiceError> {
        let id = self.led_partition(&self.service.view(), topic, number)?.id;
        let watcher = Watcher {
            reader: self.new_reader(),
            isolation: Isolation::ReadUncommitted,
            accepts_follower: false,
        };
        let found = self.watch(vec![(0, (id, offset))], watcher, Duration::ZERO);
        found.await.pop().map_or(Err(Refused::NotReady.into()), |(_, bounds)| bounds)
    }

    /// Finds the first message whose timestamp is `at` or later, and returns its offset and
    /// timestamp.
    pub(crate) async fn find_by_timestamp(
        &self,
        caller: &Caller,
        topic: &TopicName,
        number: u32,
        at: WallTime,
        isolation: Isolation,
    ) -> Result<Option<(Offset, WallTime)>, ServiceError> {
        self.service.access().authorize(caller, Need::DescribeTopic(topic.as_str()))?;
        let id = self.led_partition(&self.service.view(), topic, number)?.id;
        let deadline = Instant::now() + SEARCH_WAIT_MAX;
        let mut from = Offset(0);
        while Instant::now() < deadline {
            let bytes_max = SEARCH_PAGE_BYTES.get();
            let read = LogRead {
                from,
                created_since: Some(at),
                isolation,
                bytes_max,
                keeps_packs: false,
                accepts_follower: false,
            };
            let page = self.read_log(LocalRequest::Read(id, read)).await?;
            for record in &page.records {
                let created = record.message()?.and_then(|message| message.created);
                let timestamp = created.unwrap_or(record.header().time);
                if timestamp >= at {
                    return Ok(Some((record.header().offset, timestamp)));
                }
            }
            if page.next <= from || page.next >= page.end {
                return Ok(None);
            }
            from = page.next;
        }
        Err(ServiceError::timed_out())
    }

    /// Finds the first message with the highest timestamp, by bisection over the index of times.
    pub(crate) async fn find_max_timestamp(
        &self,
        caller: &Caller,
        topic: &TopicName,
        number: u32,
        isolation: Isolation,
    ) -> Result<Option<(Offset, WallTime)>, ServiceError> {
        let mut highest = None;
        let mut times = 0..NUMBER_MAX + 1;
        while !times.is_empty() {
            let at = WallTime(times.start.midpoint(times.end));
            match self.find_by_timestamp(caller, topic, number, at, isolation).await? {
                Some((offset, time)) => {
                    highest = Some((offset, time));
                    times.start = time.0 + 1;
                }
                None => times.end = at.0,
            }
        }
        Ok(highest)
    }

    fn start_read(
        &self,
        caller: &Caller,
        position: &LogPosition,
        limits: FetchLimits,
        rack: &str,
        throttle: &mut Duration,
    ) -> Slot {
        let LogPosition { topic, partition, offset, bytes_max } = position;
        self.service.access().authorize(caller, Need::Topics(Action::Consume, topic.as_str()))?;
        let view = self.service.view();
        let found = match view.partition_number(topic, *partition) {
            Some(found) if limits.accepts_follower && !topic.is_internal() => found,
            Some(_) | None => self.led_partition(&view, topic, *partition)?,
        };
        if !limits.accepts_follower
            && let Some(follower) = self.preferred_follower(&view, found, limits.reader, rack)
        {
            return Err(ReadError::Redirected(follower));
        }
        let count_max =
            self.service.quotas().fetch_allowance(caller, topic, usize::MAX).unwrap_or_else(
                |error| {
                    *throttle = error.retry_after().unwrap_or_default().max(*throttle);
                    0
                },
            );
        let bounds = LogBounds { start: *offset, stable: *offset, end: *offset };
        let read = PartitionRead { id: found.id, bounds, records: Vec::new(), next: *offset };
        Ok(Progress { read, room: ((*bytes_max).max(1), count_max) })
    }

    /// Turns the refusal of a follower into a redirect to the leader. Clients stay with a follower
    /// after an error that only makes them refresh their metadata.
    fn return_to_leader(
        &self,
        position: &LogPosition,
        limits: FetchLimits,
        error: ReadError,
    ) -> ReadError {
        let is_refused = matches!(
            error,
            ReadError::Failed(ServiceError::Refused(Refused::NotReady | Refused::Damaged(_)))
        );
        let view = self.service.view();
        if is_refused
            && limits.accepts_follower
            && let Some(partition) = view.partition_number(&position.topic, position.partition)
            && let Some(leader) = self.remote_leader(&view, partition)
        {
            return ReadError::Redirected(leader);
        }
        error
    }

    /// Gets the bounds of all partitions, or with a `wait`, of those in the first shard that has
    /// something to read.
    async fn update_bounds(
        &self,
        slots: &mut [Slot],
        watcher: Watcher,
        wait: Duration,
        deadline: Instant,
    ) {
        let mut by_shard: BTreeMap<ShardId, Vec<_>> = BTreeMap::new();
        for (at, slot) in slots.iter().enumerate() {
            if let Some(one) = slot.as_ref().ok().filter(|one| wait.is_zero() || one.has_room()) {
                let watched =
                    by_shard.entry(self.service.node().shard_of(one.read.id)).or_default();
                watched.push((at, (one.read.id, one.read.next)));
            }
        }
        let watches = by_shard.into_values().map(|all| Box::pin(self.watch(all, watcher, wait)));
        let watches: Vec<_> = watches.collect();
        let found: WatchedBounds = if wait.is_zero() {
            future::join_all(watches).await.into_iter().flatten().collect()
        } else {
            let has_watches = !watches.is_empty();
            tokio::select! {
                biased;
                () = self.service.shutting_down() => Vec::new(),
                (first, ..) = async { future::select_all(watches).await }, if has_watches => first,
                () = sleep_until(deadline), if !has_watches => Vec::new(),
            }
        };
        for (at, bounds) in found {
            apply_bounds(&mut slots[at], bounds);
        }
    }

    async fn watch(
        &self,
        watched: Vec<(usize, (PartitionId, Offset))>,
        watcher: Watcher,
        wait: Duration,
    ) -> WatchedBounds {
        let Watcher { reader, isolation, accepts_follower } = watcher;
        let (places, positions): (Vec<usize>, Vec<_>) = watched.into_iter().unzip();
        let request =
            LocalRequest::Watch(LogWatch { reader, positions, isolation, wait, accepts_follower });
        let not_served = || ServiceError::from(Refused::NotReady);
        let error = match response::command(self.service.submit_local(request, wait).await) {
            Ok(CommandResponse::Bounds(all)) => {
                let all = all.into_iter().map(|bounds| bounds.ok_or_else(not_served));
                return places.into_iter().zip(all).collect();
            }
            other => other.err().unwrap_or_else(not_served),
        };
        places.into_iter().map(|at| (at, Err(error.clone()))).collect()
    }

    /// Reads a page of each partition that has messages, in order. `bytes` is the total so far.
    /// Returns whether a limit on bytes was reached.
    async fn fill_slots(
        &self,
        slots: &mut [Slot],
        limits: FetchLimits,
        bytes: &mut usize,
        share: &mut BudgetShare,
    ) -> bool {
        let isolation = limits.isolation;
        let mut total_max = limits.bytes_max.min(FETCH_BYTES_MAX.get());
        let mut concurrent_reads = CONCURRENT_READS_MAX;
        let readable = slots.iter().flatten().filter(|one| one.is_readable(isolation));
        let largest = readable.clone().map(|one| one.room.0).fold(1, usize::max);
        let wanted = readable.map(|one| one.room.0).fold(0, usize::saturating_add);
        let wanted = wanted.min(total_max.saturating_sub(*bytes));
        let granted = share.grow_up_to(wanted);
        if granted < wanted {
            total_max = *bytes + granted;
            // The reads in flight must fit into what was granted for all.
            concurrent_reads = (granted / largest).clamp(1, CONCURRENT_READS_MAX);
        }
        let mut reads = Vec::new();
        for (at, slot) in slots.iter().enumerate() {
            if let Ok(one @ Progress { read: read @ PartitionRead { id, .. }, room }) = slot
                && one.is_readable(isolation)
            {
                let read = LogRead {
                    from: read.next,
                    created_since: None,
                    isolation,
                    bytes_max: room.0.min(total_max),
                    keeps_packs: limits.keeps_packs,
                    accepts_follower: limits.accepts_follower,
                };
                reads.push((at, LocalRequest::Read(*id, read)));
            }
        }
        // Only a read shows that an offset is beyond the end. Such reads return no bytes, and go
        // first, so that a response that other partitions fill still has their errors.
        let is_within = |one: &Progress| one.read.next <= one.read.bounds.end;
        reads.sort_by_key(|(at, _)| slots[*at].as_ref().is_ok_and(is_within));
        let reads = stream::iter(reads).map(|(at, read)| self.read_slot(at, read));
        let mut pages = reads.buffered(concurrent_reads);
        let mut is_full = false;
        while let Some((at, page)) = pages.next().await {
            let Ok(progress) = &mut slots[at] else { continue };
            match page.map_err(ReadError::from).and_then(|it| progress.add(it, bytes, total_max)) {
                Ok(is_complete) => is_full |= !is_complete,
                Err(error) => slots[at] = Err(error),
            }
            if *bytes >= total_max.max(1) {
                return true;
            }
        }
        is_full
    }

    async fn read_slot(
        &self,
        at: usize,
        read: LocalRequest,
    ) -> (usize, Result<Page, ServiceError>) {
        (at, self.read_log(read).await)
    }

    async fn read_log(&self, read: LocalRequest) -> Result<Page, ServiceError> {
        response::fetched(self.service.submit_local(read, Duration::ZERO).await)
    }
}

impl Progress {
    fn has_room(&self) -> bool {
        self.room.0 > 0 && self.room.1 > 0
    }

    fn is_readable(&self, isolation: Isolation) -> bool {
        self.has_room() && !self.read.bounds.is_caught_up(self.read.next, isolation)
    }

    /// Adds as much of a page as the limits allow, and returns whether that was all of it. The
    /// first message of a fetch may exceed them, so that its consumer makes progress. A message
    /// that does not fit `total_max` counts as filling it.
    fn add(&mut self, page: Page, total: &mut usize, total_max: usize) -> Result<bool, ReadError> {
        let Page { records, next, start, end, .. } = page;
        let read = &mut self.read;
        read.bounds.start = start;
        read.bounds.end = end;
        if read.next < start || next < read.next {
            return Err(ReadError::OutOfRange(read.bounds));
        }
        if next == read.next {
            // The offset is assigned but not committed. Watching it again would not wait.
            self.room = (0, 0);
            return Ok(true);
        }
        for record in records {
            let fits = record.len() <= self.room.0 && *total + record.len() <= total_max;
            if self.room.1 == 0 || !fits && *total > 0 {
                *total = if *total + record.len() > total_max { total_max } else { *total };
                self.room = (0, 0);
                return Ok(false);
            }
            *total += record.len();
            self.room.0 = self.room.0.saturating_sub(record.len());
            self.room.1 = self.room.1.saturating_sub(record.count() as usize);
            read.next = record.end();
            read.records.push(record);
        }
        read.next = next;
        Ok(self.has_room())
    }
}

/// Updates a partition's progress with the result of a watch.
fn apply_bounds(slot: &mut Slot, bounds: Result<LogBounds, ServiceError>) {
    match (slot, bounds) {
        (Ok(one), Ok(bounds)) if one.read.next >= bounds.start => one.read.bounds = bounds,
        (slot, Ok(bounds)) => *slot = Err(ReadError::OutOfRange(bounds)),
        // These records are committed, even if the leader is in doubt about later ones.
        // The next fetch gets the error.
        (Ok(one), Err(_)) if !one.read.records.is_empty() => one.room = (0, 0),
        (slot, Err(error)) => *slot = Err(error.into()),
    }
}

/// Lowers the messages that each partition may add, which are up to a second of the quota,
/// so that all together take no more than [`FETCH_RATE_SECONDS`] of it.
fn share_message_rate(slots: &mut [Slot]) {
    let parts = slots.len().div_ceil(FETCH_RATE_SECONDS);
    for progress in slots.iter_mut().flatten() {
        progress.room.1 = progress.room.1.div_ceil(parts);
    }
}

/// Returns the part of a throttle that the fetch has not waited for, because the client pauses for
/// the time that it is told. It is never zero for a throttled fetch, so that its metrics show it.
fn throttle_left(throttle: Duration, waited: Duration) -> Duration {
    throttle.saturating_sub(waited).max(throttle.min(Duration::from_millis(1)))
}

impl From<ServiceError> for ReadError {
    fn from(error: ServiceError) -> Self {
        Self::Failed(error)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use sprawl_core::broker::log::{Body, Header, Message, Timing};
    use sprawl_core::ids::{EntryIndex, Epoch};

    use super::*;

    const PARTITION: PartitionId = PartitionId(1);

    fn first_record() -> Record {
        let id = "a".parse().expect("a valid id");
        let header = Header {
            epoch: Epoch(1),
            index: EntryIndex(1),
            offset: Offset(0),
            time: WallTime(1),
            is_message: true,
            timing: Timing::default(),
        };
        Record::seal(PARTITION, header, &Body::Message(Message::published(id, Bytes::new())))
    }

    /// Returns the progress of a fetch that has read the whole log, and waits for more bytes.
    fn waiting_with(records: Vec<Record>) -> Progress {
        let next = Offset(records.len() as u64);
        let bounds = LogBounds { start: Offset(0), stable: next, end: next };
        Progress { read: PartitionRead { id: PARTITION, bounds, records, next }, room: (1_000, 10) }
    }

    #[test]
    fn leader_in_doubt_fails_only_a_fetch_without_records() {
        let mut slot: Slot = Ok(waiting_with(vec![first_record()]));
        apply_bounds(&mut slot, Err(Refused::NotReady.into()));
        let Ok(progress) = slot else { panic!("the fetch has lost its records") };
        assert_eq!(progress.read.records.len(), 1);
        assert!(!progress.has_room(), "another watch would fail at once");

        let mut slot: Slot = Ok(waiting_with(Vec::new()));
        apply_bounds(&mut slot, Err(Refused::NotReady.into()));
        assert!(matches!(slot, Err(ReadError::Failed(_))));
    }
}
