//! The context that a shard passes to a partition for one input: the time, the effect list, and the
//! resources that all partitions of the shard share. These include the reads in flight, so the
//! state that a fetch or pull keeps during a read is defined here too.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::activity::ActivityMeter;
use super::command::{CommandResponse, CursorPosition};
use super::dead_letter_gate::DeadLetterGate;
use super::delivery::{
    DELIVERY_BYTES_MAX, DeadLetter, InputTime, OffsetRange, PullOrigin, Reservation,
};
use super::event::{RemoteRead, ShardEffect};
use super::expansions::{Expansions, KeptPacks, PageRequest};
use super::handler_errors::HandlerErrors;
use super::log::{Isolation, PublishRequest, Record, Segment};
use super::options::ShardOptions;
use super::range_calls::RangeCalls;
use super::read_ahead::ReadAhead;
use super::replication::{Action, SourcePolicy, TransferSlots};
use super::request::{AckToken, ReplyTo, Response};
use super::status::{AdaptiveCounters, Counters, QueueCounters};
use crate::cluster::ClusterClock;
use crate::cluster::metadata::View;
use crate::cluster::subscription::Filter;
use crate::error::Refused;
use crate::ids::{
    ChangeIndex, DiskId, EntryIndex, MessageId, Offset, PartitionId, ReadId, RequestId,
    SubscriptionId, TopicName,
};
use crate::small_limits::Limit;
use crate::state_machine::DiskSpace;
use crate::time::{Now, Time, WallTime};
use crate::zoo::is_planted;

/// The maximum number of disk reads in flight per shard. Reads from the object store have as many
/// slots of their own, so that a slow store does not hold up the disk's readers.
pub(super) const READS_MAX: Limit<usize> = Limit::new(256, "shard-reads", &[2, 4, 16]);

/// A read in flight.
#[derive(Debug)]
pub(crate) struct PendingRead {
    pub(crate) partition: PartitionId,
    pub(crate) purpose: ReadPurpose,
    /// Whether the read goes to the object store instead of the disk.
    pub(crate) is_remote: bool,
    /// Set if the read goes to a block of survivors.
    pub(crate) block: Option<BlockRead>,
    /// Set if the read is for messages, which are then selected from the packs that it returns.
    pub(crate) page: Option<PageRequest>,
}

/// A read or seek in the block of survivors that this entry holds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BlockRead {
    pub(crate) index: EntryIndex,
    pub(crate) wanted: RemoteRead,
}

/// The purpose of a read, which determines how its result is handled.
#[derive(Clone, Debug)]
pub(crate) enum ReadPurpose {
    /// A fetch: a read without a subscription.
    Fetch(Fetch),
    /// A seek by time for the start of a fetch. If all messages are older, the fetch starts at its
    /// own `from`.
    FetchSeek(Fetch, WallTime),
    /// A pull of a subscription.
    Pull(Box<PendingPull>),
    /// A seek by time for the start of a subscription, identified by its id and the metadata change
    /// that created it. If all messages are older, the subscription starts at the given offset.
    CursorSeek(SubscriptionId, ChangeIndex, Offset, WallTime),
    /// A message to be dead-lettered.
    DeadLetter(DeadLetter),
    /// Delayed messages from this offset on, which a trim preserves by copying ("carrying") them
    /// into the partition's state.
    Carry(Offset),
    /// A page of messages from this offset on, for a round of local compaction.
    Compaction(Offset),
    /// Messages for the read-ahead stream with this id.
    Ahead(u64),
    /// The oldest unacknowledged message of a cursor, for its time.
    Position(Box<PendingPosition>),
    /// The first retained message, which is at this offset, for the index of its entry.
    FirstMessage(Offset),
    /// Entries for a backup.
    Backup(ReplyTo, std::ops::RangeInclusive<EntryIndex>),
    /// Entries for a follower.
    Entries {
        /// The follower.
        to: DiskId,
        /// The first entry.
        from: EntryIndex,
    },
}

impl ReadPurpose {
    pub(crate) fn kept_packs(&self) -> KeptPacks {
        if let Self::Fetch(fetch) = self { fetch.packs } else { KeptPacks::None }
    }
}

/// The partition and message that a dead letter was created from.
#[derive(Clone, Debug)]
pub(crate) struct DeadLetterSource {
    pub(crate) partition: PartitionId,
    pub(crate) dead_letter: DeadLetter,
}

/// The dead letters that a shard is publishing.
#[derive(Debug, Default)]
pub(crate) struct DeadLetters {
    /// Dead letters that partitions have created and the shard has not routed yet.
    queued: VecDeque<(DeadLetterSource, PublishRequest)>,
    in_flight: BTreeMap<RequestId, DeadLetterSource>,
    /// Partitions that wait until fewer dead letters are pending.
    deferred: BTreeSet<PartitionId>,
}

impl DeadLetters {
    /// Returns the number of dead letters that are not routed yet.
    pub(crate) fn queued(&self) -> usize {
        self.queued.len()
    }

    /// Returns the number of dead letters that are queued or in flight.
    pub(crate) fn pending(&self) -> usize {
        self.queued.len() + self.in_flight.len()
    }

    pub(crate) fn push(&mut self, source: DeadLetterSource, message: PublishRequest) {
        self.queued.push_back((source, message));
    }

    /// Marks the oldest queued dead letter as in flight, and returns it with its request id.
    pub(crate) fn start_next(
        &mut self,
        allocate_id: impl FnOnce() -> RequestId,
    ) -> Option<(RequestId, PublishRequest)> {
        let (source, message) = self.queued.pop_front()?;
        let id = allocate_id();
        self.in_flight.insert(id, source);
        Some((id, message))
    }

    /// Removes a dead letter whose publish has ended, and returns its source.
    pub(crate) fn finish(&mut self, id: RequestId) -> Option<DeadLetterSource> {
        self.in_flight.remove(&id)
    }

    /// Records that a partition has dead letters beyond the shard's limit.
    pub(crate) fn defer(&mut self, partition: PartitionId) {
        self.deferred.insert(partition);
    }

    pub(crate) fn pop_deferred(&mut self) -> Option<PartitionId> {
        self.deferred.pop_first()
    }
}

/// The memory accounting of a shard, in bytes, and the eviction order of its cache.
#[derive(Debug, Default)]
pub(crate) struct MemoryBudget {
    pub(crate) in_flight: usize,
    /// Total bytes submitted to the disk since the shard started.
    pub(crate) submitted: u64,
    pub(crate) cached: usize,
    /// Bytes of uncommitted entries. They are cached and cannot be evicted.
    pub(crate) uncommitted: usize,
    /// The partition of each cached entry, oldest first. It also holds stale items for entries that
    /// are no longer cached, until it grows to `evictions_max`.
    pub(crate) evictions: VecDeque<PartitionId>,
    pub(crate) evictions_max: usize,
}

/// Identifies a read of entries for a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ScanKey {
    pub(crate) partition: PartitionId,
    pub(crate) to: DiskId,
    /// A read for backfill or repair is deferred separately from the replication read.
    pub(crate) is_backfill: bool,
}

/// The state that all partitions of a shard share.
#[derive(Debug, Default)]
pub(crate) struct ShardResources {
    pub(crate) options: ShardOptions,
    pub(crate) disk: DiskSpace,
    /// Whether a full disk still has room for the records of consumers (rule X2).
    pub(crate) has_reserve: bool,
    /// Whether the disk will soon count as full.
    pub(crate) is_nearly_full: bool,
    /// The last contact with the controller, while the node has lost it (rule R11).
    pub(crate) controller_lost_at: Option<Time>,
    pub(crate) budget: MemoryBudget,
    pub(crate) counters: Counters,
    /// Set once the shard is first sampled.
    pub(crate) activity: Option<ActivityMeter>,
    /// The adaptive counters, except those that `transfer_slots` keeps.
    pub(crate) adaptive_counters: AdaptiveCounters,
    pub(crate) read_ahead: ReadAhead,
    pub(crate) expansions: Expansions,
    pub(crate) reads: BTreeMap<ReadId, PendingRead>,
    pub(crate) responses: VecDeque<(ReplyTo, Response)>,
    /// Settle requests that no longer wait for a leader handover, each with whether it succeeded
    /// (`false` if the outcome is unknown).
    pub(crate) settlements: VecDeque<(RequestId, bool)>,
    /// Pulls whose disk reads found nothing to deliver. They go on to the shard's other partitions.
    pub(in crate::broker) fruitless_pulls: VecDeque<FruitlessPull>,
    next_read: ReadId,
    /// The number of object store operations started so far, which is also the id of the latest.
    archive_operations: u64,
    /// A counting semaphore: each state upload in flight holds one clone.
    pub(crate) state_uploads: Arc<()>,
    /// A counting semaphore for the large compactions in the object store.
    pub(crate) large_compactions: Arc<()>,
    /// Counting semaphores for the small and the large rounds of local compaction.
    pub(crate) compaction_rounds: [Arc<()>; 2],
    /// The tickets of the large rounds that wait for a permit, oldest first. A partition leaves the
    /// queue by dropping its ticket.
    pub(crate) waiting_large_rounds: VecDeque<Weak<()>>,
    /// The earliest time for the next upload of a partial segment: one for normal uploads, and one
    /// for urgent uploads that free disk space.
    next_upload_slots: [Time; 2],
    /// Seeks for the start of a subscription that wait for a free read slot. Bounded by the number
    /// of cursors, because each seek creates one.
    pub(crate) deferred_seeks: BTreeSet<(PartitionId, SubscriptionId)>,
    /// Reads for followers that wait for a free read slot. Each follower has at most one for
    /// replication and one for backfill.
    deferred_scans: BTreeMap<ScanKey, (EntryIndex, usize)>,
    /// A reusable buffer for the actions that a call into replication returns.
    pub(crate) actions: Vec<Action>,
    /// The slots for the snapshots that the shard's partitions send and receive.
    pub(crate) transfer_slots: TransferSlots,
    /// The latest cluster metadata.
    pub(crate) view: Arc<View>,
    pub(crate) dead_letters: DeadLetters,
    pub(crate) dead_letter_gate: DeadLetterGate,
    pub(crate) handler_errors: HandlerErrors,
    pub(crate) queue_counters: QueueCounters,
    pub(crate) range_calls: RangeCalls,
    pub(crate) clock: ClusterClock,
}

impl ShardResources {
    /// Whether the entries that wait only for followers, summed over all partitions, exceed the
    /// cache size by more than `reserve` bytes.
    pub(crate) fn is_replication_backlog_full(&self, reserve: usize) -> bool {
        let MemoryBudget { in_flight, uncommitted, .. } = self.budget;
        uncommitted - in_flight > self.options.cache_bytes.saturating_add(reserve)
    }

    pub(crate) fn new(options: ShardOptions, origin: Now) -> Self {
        let mut resources = Self { options, clock: ClusterClock::new(origin), ..Self::default() };
        if let Some(lag_min) = options.adaptive.near_source_lag {
            resources.transfer_slots.sources = SourcePolicy::near(lag_min);
        }
        resources
    }

    /// The state of the disk for the records of consumers.
    pub(crate) fn space_for_records(&self) -> DiskSpace {
        if self.has_reserve { DiskSpace::Free } else { self.disk }
    }

    /// The state of the disk for the messages of a topic. Those of the coordinators that consumers
    /// need count as records.
    pub(crate) fn space_for(&self, topic: &TopicName) -> DiskSpace {
        match self.disk {
            DiskSpace::Full if topic.is_of_coordinator() => self.space_for_records(),
            DiskSpace::Full | DiskSpace::Free => self.disk,
        }
    }

    /// Returns all counters of the adaptive behaviours.
    pub(crate) fn adaptive_status(&self) -> AdaptiveCounters {
        let sources = &self.transfer_slots.sources;
        AdaptiveCounters {
            near_backfill_bytes: sources.backfill_bytes,
            near_catch_up_bytes: sources.catch_up_bytes,
            source_fallbacks: sources.fallbacks,
            ..self.adaptive_counters
        }
    }

    /// Whether another read from the disk may start.
    pub(crate) fn has_disk_slot(&self) -> bool {
        let reads = self.reads.values().filter(|read| !read.is_remote).count();
        !READS_MAX.is_reached(reads)
    }

    /// Whether another read from the object store may start.
    fn has_remote_slot(&self) -> bool {
        let reads = self.reads.values().filter(|read| read.is_remote).count();
        !READS_MAX.is_reached(reads)
    }

    /// Removes and returns the next deferred seek, if a read slot is free.
    pub(crate) fn next_deferred_seek(&mut self) -> Option<(PartitionId, SubscriptionId)> {
        if !self.deferred_seeks.is_empty() && self.has_disk_slot() {
            self.deferred_seeks.pop_first()
        } else {
            None
        }
    }

    /// Reserves the next upload slot for a partial segment. Slots are `interval` apart. Urgent
    /// uploads have their own sequence of slots.
    pub(crate) fn reserve_upload_slot(
        &mut self,
        is_urgent: bool,
        now: Time,
        interval: Duration,
    ) -> Time {
        let next = &mut self.next_upload_slots[usize::from(is_urgent)];
        let slot = now.max(*next);
        *next = slot + interval;
        slot
    }

    pub(crate) fn context<'a>(
        &'a mut self,
        now: Now,
        effects: &'a mut Vec<ShardEffect>,
    ) -> Context<'a> {
        let cluster_time = self.clock.at(now);
        Context { now, cluster_time, resources: self, effects }
    }
}

/// The time, effect list and shard resources for handling one input.
pub(crate) struct Context<'a> {
    pub(crate) now: Now,
    /// The shard's estimate of cluster time at `now`.
    pub(crate) cluster_time: WallTime,
    pub(crate) effects: &'a mut Vec<ShardEffect>,
    pub(crate) resources: &'a mut ShardResources,
}

impl Context<'_> {
    pub(crate) fn respond(&mut self, reply: ReplyTo, response: Response) {
        let hides_unknown =
            matches!(response, Response::Unknown) && is_planted("doubt-taken-for-refusal");
        let response = if hides_unknown { Response::Refused(Refused::NotReady) } else { response };
        self.resources.responses.push_back((reply, response));
    }

    pub(crate) fn refuse(&mut self, reply: ReplyTo, refused: Refused) {
        self.respond(reply, Response::Refused(refused));
    }

    pub(crate) fn counters(&mut self) -> &mut Counters {
        &mut self.resources.counters
    }

    /// Updates the activity meter, if the shard is being sampled.
    pub(crate) fn meter(&mut self, update: impl FnOnce(&mut ActivityMeter)) {
        if let Some(meter) = &mut self.resources.activity {
            update(meter);
        }
    }

    /// The monotonic time and cluster time of the input.
    pub(crate) fn input_time(&self) -> InputTime {
        InputTime { time: self.now.since_start, cluster: self.cluster_time }
    }

    /// The time that message TTLs are checked against.
    pub(crate) fn ttl_time(&self) -> WallTime {
        if is_planted("ttl-by-the-wall-clock") { self.now.wall } else { self.cluster_time }
    }

    /// Whether the disk has free space for new entries.
    pub(crate) fn may_write(&self) -> bool {
        self.resources.disk == DiskSpace::Free
    }

    /// Whether the disk has room for acknowledgements and the other records of consumers.
    pub(crate) fn may_record(&self) -> bool {
        self.resources.space_for_records() == DiskSpace::Free
    }

    pub(crate) fn may_append_to(&self, topic: &TopicName) -> bool {
        self.resources.space_for(topic) == DiskSpace::Free
    }

    /// Allocates the id of an object store operation.
    pub(crate) fn next_archive_id(&mut self) -> u64 {
        self.resources.archive_operations += 1;
        self.resources.archive_operations
    }

    /// Registers a read from the disk and returns its id. Returns the purpose as the error if no
    /// slot is free.
    pub(crate) fn register_read(
        &mut self,
        partition: PartitionId,
        purpose: ReadPurpose,
    ) -> Result<ReadId, ReadPurpose> {
        self.register_read_from(None, partition, purpose)
    }

    /// Like `register_read`, but for the object store if an archived segment is given.
    pub(crate) fn register_read_from(
        &mut self,
        segment: Option<&Segment>,
        partition: PartitionId,
        purpose: ReadPurpose,
    ) -> Result<ReadId, ReadPurpose> {
        let has_slot = match segment {
            Some(_) => self.resources.has_remote_slot(),
            None => self.resources.has_disk_slot(),
        };
        if !has_slot {
            return Err(purpose);
        }
        self.resources.next_read = self.resources.next_read.next();
        let pending = PendingRead { partition, purpose, is_remote: false, block: None, page: None };
        self.resources.reads.insert(self.resources.next_read, pending);
        Ok(self.resources.next_read)
    }

    /// Reads entries for a follower, now or when a read slot is free.
    pub(crate) fn scan(&mut self, key: ScanKey, from: EntryIndex, bytes_max: usize) {
        let ScanKey { partition, to, .. } = key;
        match self.register_read(partition, ReadPurpose::Entries { to, from }) {
            Ok(read) => {
                self.effects.push(ShardEffect::Scan { read, partition, from, bytes_max });
            }
            Err(_) => {
                self.resources.deferred_scans.insert(key, (from, bytes_max));
            }
        }
    }

    /// Starts deferred reads for followers while read slots are free.
    pub(crate) fn start_deferred_scans(&mut self) {
        while !self.resources.deferred_scans.is_empty()
            && self.resources.has_disk_slot()
            && let Some((key, (from, bytes_max))) = self.resources.deferred_scans.pop_first()
        {
            self.scan(key, from, bytes_max);
        }
    }

    /// Whether the disk is out of space and the limit on bytes in flight is reached.
    pub(crate) fn is_write_backlog_full(&self) -> bool {
        !self.may_write()
            && self.resources.budget.in_flight >= self.resources.options.in_flight_bytes
    }

    /// Charges a new entry to the memory budget.
    pub(crate) fn account(&mut self, partition: PartitionId, record: &Record) {
        let budget = &mut self.resources.budget;
        budget.in_flight += record.len();
        budget.submitted += record.len() as u64;
        budget.cached += record.footprint();
        budget.uncommitted += record.len();
        budget.evictions.push_back(partition);
    }
}

/// A request for the messages at or above an offset, without a subscription.
#[derive(Clone, Debug)]
pub(in crate::broker) struct Fetch {
    pub(in crate::broker) reply: ReplyTo,
    pub(in crate::broker) from: Offset,
    pub(in crate::broker) count_max: usize,
    pub(in crate::broker) bytes_max: usize,
    pub(in crate::broker) isolation: Isolation,
    /// For a lookup by id: the id of the message at `from`. No other message is returned.
    pub(in crate::broker) only: Option<MessageId>,
    /// The deadline of the wait for the first message.
    pub(in crate::broker) until: Time,
    /// Whether an in-sync follower may serve it (rule R10).
    pub(in crate::broker) accepts_follower: bool,
    pub(in crate::broker) packs: KeptPacks,
    /// The filters of which a message must pass one, if the fetch has any.
    pub(in crate::broker) filters: Option<Arc<[Filter]>>,
    /// The number of partitions that the reader knows as possible donors, if it obeys barriers.
    pub(in crate::broker) donors: Option<u32>,
    /// Whether the reader is a Kafka consumer, which cannot pass the copies for others (rule S7b).
    pub(in crate::broker) is_kafka: bool,
}

impl Fetch {
    pub(in crate::broker) fn next_page(&self) -> PageRequest {
        let Self { from, count_max, bytes_max, packs, .. } = *self;
        PageRequest { from, count_max, bytes_max, packs }
    }
}

/// The response to a cursor command, in which the time of the oldest message is still an estimate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingPosition {
    /// The offset of the message whose time is read.
    pub(crate) first: Offset,
    pub(crate) reply: ReplyTo,
    pub(crate) position: CursorPosition,
}

impl PendingPosition {
    pub(crate) fn response(&self) -> Response {
        Response::Command(Box::new(CommandResponse::Cursor(self.position)))
    }
}

/// A pull whose reserved messages are being read.
#[derive(Clone, Debug)]
pub(in crate::broker) struct PendingPull {
    pub(in crate::broker) reply: ReplyTo,
    pub(super) subscription: SubscriptionId,
    pub(super) reservation: Reservation,
    /// The messages leased for this pull.
    pub(super) ranges: Vec<OffsetRange>,
    /// The number of `ranges` that have been read.
    pub(super) ranges_read: usize,
    /// The number of disk reads so far.
    pub(crate) reads: usize,
    pub(super) records: Vec<Record>,
    /// Messages that compaction replaced with newer ones of the same key.
    pub(crate) superseded: BTreeSet<Offset>,
    pub(crate) round: PullRound,
    /// The last token that a group member received from each partition.
    pub(super) received: Vec<AckToken>,
}

/// A pull for which one partition has read messages from the disk, but delivered none.
#[derive(Debug)]
pub(in crate::broker) struct FruitlessPull {
    pub(super) reply: ReplyTo,
    pub(super) partition: PartitionId,
    pub(super) subscription: SubscriptionId,
    pub(super) round: PullRound,
    pub(super) received: Vec<AckToken>,
}

impl PendingPull {
    /// The bytes that may still be added to the response.
    pub(super) fn remaining_bytes(&self) -> usize {
        let bytes = self.records.iter().map(Record::len).sum();
        DELIVERY_BYTES_MAX.applied_to(bytes).saturating_sub(bytes)
    }

    /// Adds the records of the next range. Returns `false` if the range is incomplete: the pull
    /// must then stop, so that later ranges do not overtake the rest of it.
    pub(super) fn add_range(&mut self, records: Vec<Record>) -> bool {
        let is_complete =
            self.ranges.get(self.ranges_read).is_some_and(|range| range.count == records.len());
        self.ranges_read += 1;
        self.records.extend(records);
        is_complete
    }

    /// Like `add_range`, for a compacted segment. An offset that is missing before the last record
    /// read counts as superseded.
    pub(super) fn add_sparse_range(&mut self, mut records: Vec<Record>) -> bool {
        let Some(range) = self.ranges.get(self.ranges_read).copied() else { return false };
        let present: BTreeSet<Offset> = records.iter().map(|one| one.header().offset).collect();
        // A small limit must still cover the range, or the pull would skip a part of it.
        let needed = (range.count as u64).min(SUPERSEDED_MAX.normal());
        let span = SUPERSEDED_MAX.get().max(needed);
        let last = present.last().map_or(0, |last| last.0.min(range.from.0 + span));
        let before = (range.from.0..last).map(Offset);
        self.superseded.extend(before.filter(|offset| !present.contains(offset)));
        records.retain(|one| range.contains(one.header().offset));
        self.ranges_read += 1;
        self.records.extend(records);
        range.offsets().all(|offset| present.contains(&offset) || self.superseded.contains(&offset))
    }
}

/// The maximum messages that one read marks as superseded by compaction.
const SUPERSEDED_MAX: Limit<u64> = Limit::new(10_000, "superseded-offsets", &[1, 16]);

/// The factor by which the read-ahead grows after a round without a deliverable message.
const READ_AHEAD_GROWTH: usize = 8;

/// The limits of one round of a pull.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PullRound {
    /// The most messages to send.
    pub(crate) count_max: usize,
    /// The most messages to read.
    pub(crate) read_max: usize,
    /// The time after which the pull starts no further round.
    pub(crate) until: Time,
    pub(crate) origin: PullOrigin,
}

impl PullRound {
    /// The longest time that a pull spends skipping messages in one shard. The shard then returns
    /// nothing, and the pull asks again if its deadline allows.
    const SCAN_TIMEOUT: Duration = Duration::from_secs(1);

    pub(crate) fn first(count_max: usize, origin: PullOrigin, now: Time) -> Self {
        Self { count_max, read_max: count_max, until: now + Self::SCAN_TIMEOUT, origin }
    }

    pub(crate) fn next(self) -> Self {
        Self { read_max: self.read_max.saturating_mul(READ_AHEAD_GROWTH), ..self }
    }
}
