//! What a shard lends to the partition that it works on: time, where effects go, the budgets.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use super::delivery::{Burial, Moment};
use super::partition::{ArchiveOptions, Fetch, Pulling};
use super::replica::{
    APPEND_BYTES_MAX, DUE_KEPT, Duty, IN_FLIGHT_BYTES_MAX, Images, Record, Submission, Thresholds,
};
use crate::cluster::ClusterClock;
use crate::cluster::creation::CreationPolicy;
use crate::cluster::metadata::View;
use crate::ids::{
    ChangeIndex, DiskId, EntryIndex, Offset, PartitionId, ReadId, RequestId, ShardId,
    SubscriptionId,
};
use crate::machine::{Counters, DiskSpace, Now, Refused, Response, ShardEffect, Time, WallTime};
use crate::zoo::{Bug, planted};

/// How many reads of the disk a shard has under way at most.
pub(super) const READS_MAX: usize = 256;

/// How much a shard takes on, and how often it stores states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardOptions {
    /// Bytes of entries kept in memory for readers.
    pub cache_bytes: usize,
    /// For how long they are kept there at most; none for as long as there is room.
    pub cache_age: Option<Duration>,
    /// Bytes of entries that the disk may have before it; publishes beyond wait for their turn.
    pub in_flight_bytes: usize,
    /// Bytes of publishes that may wait for their turn; those beyond are refused.
    pub waiting_bytes: usize,
    /// After how many committed entries a partition's state is stored with the next ones.
    pub checkpoint_entries: u64,
    /// From how many retained bytes on a new copy of a partition is given the state and what
    /// follows it, and what is older behind that.
    pub newest_first_bytes: u64,
    /// How many bytes of what is older such a copy asks for at a time.
    pub older_bytes: u32,
    /// How many of these bytes all copies of the shard take a second; none for as many as come.
    pub older_rate: Option<NonZeroU64>,
    /// For how long a delayed message stays at least from when it is due, where its topic retains
    /// messages for so long: [`DUE_KEPT`] at most.
    pub due_kept: Duration,
    /// How logs go to the object store; none where there is no such store.
    pub archive: Option<ArchiveOptions>,
    /// The limits on creating topics and subscriptions.
    pub creation: CreationPolicy,
}

impl ShardOptions {
    pub(super) fn thresholds(&self) -> Thresholds {
        let Self { checkpoint_entries, newest_first_bytes, older_bytes, older_rate, .. } = *self;
        Thresholds { checkpoint_entries, newest_first_bytes, older_bytes, older_rate }
    }
}

impl Default for ShardOptions {
    fn default() -> Self {
        Self {
            cache_bytes: 64 << 20,
            cache_age: None,
            in_flight_bytes: 64 << 20,
            waiting_bytes: 128 << 20,
            checkpoint_entries: 4_096,
            newest_first_bytes: IN_FLIGHT_BYTES_MAX as u64,
            older_bytes: APPEND_BYTES_MAX as u32,
            older_rate: NonZeroU64::new(64 << 20),
            due_kept: DUE_KEPT,
            archive: None,
            creation: CreationPolicy::default(),
        }
    }
}

/// Where an answer goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum ReplyTo {
    /// To a client's request.
    Client(RequestId),
    /// To a pull of this shard, which asks this shard too.
    Own(RequestId),
    /// To a dead letter that this shard has stored, under its name for it.
    Grave(RequestId),
    /// Nowhere: the node told something.
    Nobody,
    /// To one message of a batch of this shard, under its name for the batch.
    Item(RequestId, u32),
    /// To another shard, under its name for the request.
    Shard(ShardId, RequestId),
    /// To another node's request.
    Peer(RequestId),
    /// To a request of this shard that was handed to other nodes before and is served here now.
    Errand(RequestId),
    /// To a group of ordered publishes of this shard.
    Group(RequestId),
}

/// A read under way.
#[derive(Debug)]
pub(crate) struct Asked {
    pub(crate) partition: PartitionId,
    pub(crate) what: Reading,
    /// Whether the object store is asked, and not the disk.
    pub(crate) is_recalled: bool,
}

/// What a read of the disk is for.
#[derive(Clone, Debug)]
pub(crate) enum Reading {
    /// A reader without subscription.
    Fetch(Fetch),
    /// The search for where such a reader begins, by time: where it says, if all messages are
    /// older.
    FetchFrom(Fetch, WallTime),
    /// A subscription's messages.
    Pull(Box<Pulling>),
    /// The search for where a subscription of this birth begins, by time: here, if all messages are
    /// older.
    Begin(SubscriptionId, ChangeIndex, Offset, WallTime),
    /// A message that becomes a dead letter.
    Bury(Burial),
    /// Delayed messages from this offset on, which a trim carries along.
    Carry(Offset),
    /// Entries for a follower.
    Entries {
        /// Which one.
        to: DiskId,
        /// The first entry.
        from: EntryIndex,
    },
}

/// Where a dead letter comes from.
#[derive(Clone, Debug)]
pub(crate) struct Grave {
    pub(crate) partition: PartitionId,
    pub(crate) burial: Burial,
}

/// The dead letters that a shard is publishing.
#[derive(Debug, Default)]
pub(crate) struct DeadLetters {
    /// Dead letters that partitions have created and the shard has not routed yet.
    queued: VecDeque<(Grave, Submission)>,
    in_flight: BTreeMap<RequestId, Grave>,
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

    pub(crate) fn push(&mut self, source: Grave, message: Submission) {
        self.queued.push_back((source, message));
    }

    /// Marks the oldest queued dead letter as in flight, and returns it with its request id.
    pub(crate) fn start_next(
        &mut self,
        allocate_id: impl FnOnce() -> RequestId,
    ) -> Option<(RequestId, Submission)> {
        let (source, message) = self.queued.pop_front()?;
        let id = allocate_id();
        self.in_flight.insert(id, source);
        Some((id, message))
    }

    /// Removes a dead letter whose publish has ended, and returns its source.
    pub(crate) fn finish(&mut self, id: RequestId) -> Option<Grave> {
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

/// The budgets of a shard, in bytes, and who may be evicted next.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) in_flight: usize,
    /// All bytes that were ever in flight.
    pub(crate) entered: u64,
    pub(crate) cached: usize,
    /// What waits for its commit; it is in memory, and cannot be evicted.
    pub(crate) uncommitted: usize,
    /// The partition of each entry in memory, in the order in which they came; and of some that are
    /// there no more, until there are so many.
    pub(crate) evictions: VecDeque<PartitionId>,
    pub(crate) evictions_max: usize,
}

/// Where a shard keeps what it lends.
#[derive(Debug, Default)]
pub(crate) struct Bench {
    pub(crate) options: ShardOptions,
    pub(crate) disk: DiskSpace,
    pub(crate) ledger: Ledger,
    pub(crate) counters: Counters,
    pub(crate) reads: BTreeMap<ReadId, Asked>,
    pub(crate) answers: VecDeque<(ReplyTo, Response)>,
    /// Settle requests that a handover has stopped holding, and whether each is confirmed.
    pub(crate) settlements: VecDeque<(RequestId, bool)>,
    next_read: ReadId,
    /// How much was wanted of the object store.
    works: u64,
    /// Held once for each state that is on its way there.
    pub(crate) keeps: Arc<()>,
    /// From when on the next object may be put there that is not full: where there is time, and
    /// where a disk needs room.
    next_small: [Time; 2],
    /// Where subscriptions are to begin, when too much is being read to look for it: as soon as a
    /// read is done. Each of them becomes a cursor, and so there are no more than of those.
    pub(crate) put_off: BTreeSet<(PartitionId, SubscriptionId)>,
    /// What is to be read for followers, when too much is being read: at most once for each.
    put_off_scans: BTreeMap<(PartitionId, DiskId, bool), (EntryIndex, usize)>,
    /// What a replication wants done, while it is asked.
    pub(crate) duties: Vec<Duty>,
    /// The images that its partitions send and collect.
    pub(crate) images: Images,
    /// The newest view.
    pub(crate) view: Arc<View>,
    pub(crate) dead_letters: DeadLetters,
    pub(crate) clock: ClusterClock,
}

impl Bench {
    pub(crate) fn new(options: ShardOptions, origin: Now) -> Self {
        Self { options, clock: ClusterClock::new(origin), ..Self::default() }
    }

    /// The next partition in which a subscription's beginning is looked for, when a read is free.
    pub(crate) fn next_put_off(&mut self) -> Option<(PartitionId, SubscriptionId)> {
        if self.reads.len() < READS_MAX { self.put_off.pop_first() } else { None }
    }

    /// When it is the turn of one more object that is not full: one after the other, so far apart.
    /// Those that are urgent wait for one another alone.
    pub(crate) fn turn(&mut self, is_urgent: bool, now: Time, pause: Duration) -> Time {
        let next = &mut self.next_small[usize::from(is_urgent)];
        let turn = now.max(*next);
        *next = turn + pause;
        turn
    }

    pub(crate) fn desk<'a>(&'a mut self, now: Now, effects: &'a mut Vec<ShardEffect>) -> Desk<'a> {
        let cluster_time = self.clock.at(now);
        Desk { now, cluster_time, bench: self, effects }
    }
}

/// Lent for one input.
pub(crate) struct Desk<'a> {
    pub(crate) now: Now,
    /// A lone node's cluster time: its wall clock at the start, and its monotone clock since.
    pub(crate) cluster_time: WallTime,
    pub(crate) effects: &'a mut Vec<ShardEffect>,
    pub(crate) bench: &'a mut Bench,
}

impl Desk<'_> {
    pub(crate) fn answer(&mut self, reply: ReplyTo, response: Response) {
        let is_doubt = matches!(response, Response::Unknown) && planted(Bug::DoubtTakenForRefusal);
        let response = if is_doubt { Response::Refused(Refused::NotReady) } else { response };
        self.bench.answers.push_back((reply, response));
    }

    pub(crate) fn refuse(&mut self, reply: ReplyTo, refused: Refused) {
        self.answer(reply, Response::Refused(refused));
    }

    pub(crate) fn counters(&mut self) -> &mut Counters {
        &mut self.bench.counters
    }

    /// The time of the input.
    pub(crate) fn moment(&self) -> Moment {
        Moment { time: self.now.since_start, cluster: self.cluster_time }
    }

    /// The time by which it is judged whether a message's time is over.
    pub(crate) fn ttl_time(&self) -> WallTime {
        if planted(Bug::TtlByTheWallClock) { self.now.wall } else { self.cluster_time }
    }

    /// Whether the disk takes what the node itself wants to note.
    pub(crate) fn may_write(&self) -> bool {
        self.bench.disk == DiskSpace::Free
    }

    /// The number of something that is wanted of the object store.
    pub(crate) fn number_work(&mut self) -> u64 {
        self.bench.works += 1;
        self.bench.works
    }

    /// Names a read and remembers what it is for, or hands it back: too many are under way.
    pub(crate) fn read(
        &mut self,
        partition: PartitionId,
        what: Reading,
    ) -> Result<ReadId, Reading> {
        if self.bench.reads.len() >= READS_MAX {
            return Err(what);
        }
        self.bench.next_read = self.bench.next_read.next();
        let asked = Asked { partition, what, is_recalled: false };
        self.bench.reads.insert(self.bench.next_read, asked);
        Ok(self.bench.next_read)
    }

    /// Has entries read for a follower, now or as soon as a read is done. Those that are older than
    /// its state come beside the others.
    pub(crate) fn scan(
        &mut self,
        place: (PartitionId, DiskId, bool),
        from: EntryIndex,
        bytes_max: usize,
    ) {
        let (partition, to, _) = place;
        match self.read(partition, Reading::Entries { to, from }) {
            Ok(read) => {
                self.effects.push(ShardEffect::Scan { read, partition, from, bytes_max });
            }
            Err(_) => {
                self.bench.put_off_scans.insert(place, (from, bytes_max));
            }
        }
    }

    /// A read is done: followers are read for whose turn it is.
    pub(crate) fn scan_put_off(&mut self) {
        while self.bench.reads.len() < READS_MAX
            && let Some((place, (from, bytes_max))) = self.bench.put_off_scans.pop_first()
        {
            self.scan(place, from, bytes_max);
        }
    }

    /// Whether the disk has no room, and as much waits for it as there may be.
    pub(crate) fn is_flooded(&self) -> bool {
        !self.may_write() && self.bench.ledger.in_flight >= self.bench.options.in_flight_bytes
    }

    /// Whether as much waits for replicas on other nodes, in all partitions together, as there is
    /// memory for entries.
    pub(crate) fn is_held_up(&self) -> bool {
        let Ledger { in_flight, uncommitted, .. } = self.bench.ledger;
        uncommitted - in_flight > self.bench.options.cache_bytes
    }

    /// Enters a new entry into the budgets.
    pub(crate) fn account(&mut self, partition: PartitionId, record: &Record) {
        let ledger = &mut self.bench.ledger;
        ledger.in_flight += record.len();
        ledger.entered += record.len() as u64;
        ledger.cached += record.footprint();
        ledger.uncommitted += record.len();
        ledger.evictions.push_back(partition);
    }
}
