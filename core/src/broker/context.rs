//! What a shard lends to the partition that it works on: time, where effects go, the budgets.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::delivery::{Burial, Moment};
use super::event::ShardEffect;
use super::log::{Record, Submission};
use super::options::ShardOptions;
use super::replication::{Duty, Images};
use super::request::{ReplyTo, Response};
use super::status::Counters;
use crate::broker::delivery::{DELIVERY_BYTES_MAX, Run};
use crate::cluster::ClusterClock;
use crate::cluster::metadata::View;
use crate::error::Refused;
use crate::ids::{
    ChangeIndex, DiskId, EntryIndex, MessageId, Offset, PartitionId, ReadId, RequestId,
    SubscriptionId,
};
use crate::state_machine::DiskSpace;
use crate::time::{Now, Time, WallTime};
use crate::zoo::{Bug, planted};

/// How many reads of the disk a shard has under way at most.
pub(super) const READS_MAX: usize = 256;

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

/// A reader that wants messages at or above its offset.
#[derive(Clone, Debug)]
pub(in crate::broker) struct Fetch {
    pub(in crate::broker) reply: ReplyTo,
    pub(in crate::broker) from: Offset,
    pub(in crate::broker) count_max: usize,
    /// The id of the message at `from`, when no other will do.
    pub(in crate::broker) only: Option<MessageId>,
    /// Until when it waits for the first one.
    pub(in crate::broker) until: Time,
}

/// Messages of a subscription on their way to a reader.
#[derive(Clone, Debug)]
pub(in crate::broker) struct Pulling {
    pub(in crate::broker) reply: ReplyTo,
    pub(super) subscription: SubscriptionId,
    /// All that is leased for it.
    pub(super) runs: Vec<Run>,
    /// How many of the runs were read.
    pub(super) runs_read: usize,
    /// How often the disk was asked.
    pub(crate) reads: usize,
    pub(super) records: Vec<Record>,
    /// Messages that gave way to newer ones of their keys.
    pub(crate) superseded: BTreeSet<Offset>,
    pub(crate) round: Round,
}

impl Pulling {
    /// How many bytes it may still bring.
    pub(super) fn room(&self) -> usize {
        DELIVERY_BYTES_MAX.saturating_sub(self.records.iter().map(Record::len).sum())
    }

    /// The next run is read; false when it is not whole, and so the last one: what is left of it
    /// is not overtaken by the next.
    pub(super) fn take(&mut self, records: Vec<Record>) -> bool {
        let whole = self.runs.get(self.runs_read).is_some_and(|run| run.count == records.len());
        self.runs_read += 1;
        self.records.extend(records);
        whole
    }

    /// The next run is read where messages may have given way to newer ones: those have that stand
    /// before one that was read.
    pub(super) fn take_sparse(&mut self, mut records: Vec<Record>) -> bool {
        let Some(run) = self.runs.get(self.runs_read).copied() else { return false };
        let there: BTreeSet<Offset> = records.iter().map(|one| one.header().offset).collect();
        let last = there.last().map_or(0, |last| last.0.min(run.from.0 + SUPERSEDED_MAX));
        let before = (run.from.0..last).map(Offset);
        self.superseded.extend(before.filter(|offset| !there.contains(offset)));
        records.retain(|one| run.holds(one.header().offset));
        self.runs_read += 1;
        self.records.extend(records);
        run.offsets().all(|offset| there.contains(&offset) || self.superseded.contains(&offset))
    }
}

/// How many messages one read finds at most to have given way to newer ones.
const SUPERSEDED_MAX: u64 = 10_000;

/// The factor by which a pull reads further ahead after a round without a wanted message.
const READ_AHEAD_GROWTH: usize = 8;

/// The limits of one round of a pull.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Round {
    /// The most messages to send.
    pub(crate) count_max: usize,
    /// The most messages to read.
    pub(crate) read_max: usize,
    /// No further round starts from this time on.
    pub(crate) until: Time,
}

impl Round {
    pub(crate) fn next(self) -> Self {
        Self { read_max: self.read_max.saturating_mul(READ_AHEAD_GROWTH), ..self }
    }
}
