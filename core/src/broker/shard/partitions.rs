//! The partitions that a shard hosts, and their timers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::broker::context::{Context, ShardResources};
use crate::broker::log::Replica;
use crate::broker::partition::Partition;
use crate::broker::replication::message::ReplicaMessage;
use crate::broker::replication::{NodeBoot, Replication, Thresholds};
use crate::cluster::metadata;
use crate::cluster::metadata::View;
use crate::ids::{DiskId, Epoch, PartitionId};
use crate::small_limits::Limit;
use crate::time::Time;

/// The size of the range of write numbers that a partition gets when it is opened. The numbers
/// wrap only after so many other partitions were opened that no old write is still in flight.
const WRITES_PER_PARTITION: u64 = 1 << 40;
/// The maximum number of partitions with a buffered early message.
const EARLY_MESSAGES_MAX: Limit<usize> = Limit::new(4_096, "early-messages", &[1]);
/// The number of partitions that keep the capacity to which a burst has grown their queues. Busy
/// partitions reuse it, but after a catch-up every partition has some.
const PARTITIONS_WITH_SPARE_QUEUES: usize = 16;

/// A leader's message for a partition that is not in the view yet, and its sender.
type EarlyMessage = (NodeBoot, ReplicaMessage);

/// The open partitions of a shard, and state for partitions that no view has listed yet.
#[derive(Debug, Default)]
pub struct Partitions {
    /// The open partitions. Boxed, so that half-full B-tree nodes stay small.
    open: BTreeMap<PartitionId, Box<Partition>>,
    /// Replicas recovered from disk that no view has listed yet.
    recovered: BTreeMap<PartitionId, (Replica, Epoch)>,
    /// The number of partitions opened in this boot.
    opened_count: u64,
    early_messages: BTreeMap<PartitionId, EarlyMessage>,
    timers: PartitionTimers,
    /// The partitions that keep spare capacity in their queues, oldest first.
    with_spare_queues: VecDeque<PartitionId>,
    /// The partitions that the last input touched, for invariant checkers.
    touched: Vec<PartitionId>,
    /// The approximate bytes that were appended since the last round of checkpoints.
    pub(super) replay_bytes: usize,
    /// The value of `replay_bytes` at which a round is due; `None` for the default.
    pub(super) round_bytes: Option<usize>,
    /// An upper bound on the ids in all dedup windows. Only an exact count lowers it.
    pub(super) window_ids: usize,
}

impl Partitions {
    pub(super) fn new(replicas: Vec<(Replica, Epoch)>) -> Self {
        let recovered =
            replicas.into_iter().map(|(replica, epoch)| (replica.id(), (replica, epoch))).collect();
        Self { recovered, ..Self::default() }
    }

    /// Returns the approximate bytes that each replica has on disk.
    #[must_use]
    pub fn replica_sizes(&self) -> Vec<(PartitionId, u64)> {
        self.iter().map(|(id, one)| (id, one.log.replica.local_bytes())).collect()
    }

    pub(super) fn contains(&self, id: PartitionId) -> bool {
        self.open.contains_key(&id)
    }

    /// Whether publishes to a partition need not wait for its followers (rule L7).
    pub(super) fn has_room(&self, id: PartitionId, resources: &ShardResources) -> bool {
        self.get(id).is_none_or(|partition| !partition.awaits_followers(resources))
    }

    pub(super) fn get(&self, id: PartitionId) -> Option<&Partition> {
        self.open.get(&id).map(Box::as_ref)
    }

    /// Returns a partition for a change that does not affect its timer; see [`Self::update`].
    pub(super) fn get_mut(&mut self, id: PartitionId) -> Option<&mut Partition> {
        self.open.get_mut(&id).map(Box::as_mut)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (PartitionId, &Partition)> {
        self.open.iter().map(|(&id, partition)| (id, partition.as_ref()))
    }

    pub(super) fn ids(&self) -> Vec<PartitionId> {
        self.open.keys().copied().collect()
    }

    /// Opens a partition from its recovered replica, or an empty one, unless it is already open.
    pub(super) fn open(
        &mut self,
        metadata: &Arc<metadata::Partition>,
        node: NodeBoot,
        thresholds: Thresholds,
    ) {
        let id = metadata.id;
        self.open.entry(id).or_insert_with(|| {
            let empty = || (Replica::empty(id), Epoch(0));
            let (mut replica, accepted) = self.recovered.remove(&id).unwrap_or_else(empty);
            if metadata.origin.is_some() {
                replica.reject_rebuilt_state();
            }
            self.opened_count += 1;
            self.window_ids += replica.state.remembered_ids();
            let first_write = self.opened_count.wrapping_mul(WRITES_PER_PARTITION);
            let replication = Replication::new(node, &replica, accepted, thresholds, first_write);
            Box::new(Partition::new(metadata.clone(), replica, replication))
        });
    }

    /// Drops a recovered replica that belongs to the partition which a restore has replaced with
    /// this one, and returns whether there was one (rule BK5).
    pub(super) fn discard_replaced(&mut self, metadata: &metadata::Partition) -> bool {
        let origin = metadata.origin.filter(|origin| origin.is_in_backup());
        let is_replaced = origin.zip(self.recovered.get(&metadata.id)).is_some_and(
            |(origin, (replica, accepted))| {
                replica.damaged().is_none() && replica.last_epoch().max(*accepted) <= origin.epoch
            },
        );
        is_replaced && self.recovered.remove(&metadata.id).is_some()
    }

    /// Runs `work` on a partition, marks it as touched and arms its timer. Returns the result and
    /// the partition, or `None` if it is not open.
    pub(super) fn update<R>(
        &mut self,
        id: PartitionId,
        ctx: &mut Context<'_>,
        work: impl FnOnce(&mut Partition, &mut Context<'_>) -> R,
    ) -> Option<(R, &mut Partition)> {
        self.release_oldest_spare_queues();
        let partition = self.open.get_mut(&id)?.as_mut();
        if self.touched.last() != Some(&id) {
            self.touched.push(id);
        }
        ctx.meter(|meter| meter.on_changed(id));
        let log_version = partition.log.log_version();
        let before = partition.log.replica.bytes_since_checkpoint();
        let ids = partition.log.replica.state.remembered_ids();
        let result = work(partition, ctx);
        self.window_ids += partition.log.replica.state.remembered_ids().saturating_sub(ids);
        self.replay_bytes += partition.log.replica.bytes_since_checkpoint().saturating_sub(before);
        if partition.log.log_version() != log_version {
            ctx.resources.read_ahead.drop_outdated(partition.log.log_version());
        }
        let wakeup = partition.wakeup(
            ctx.now.since_start,
            ctx.resources.space_for_records(),
            &ctx.resources.clock,
        );
        self.timers.arm(id, &mut partition.timer, wakeup);
        if !partition.keeps_spare_queues && partition.log.replica.has_spare_queues() {
            partition.keeps_spare_queues = true;
            self.with_spare_queues.push_back(id);
        }
        Some((result, partition))
    }

    fn release_oldest_spare_queues(&mut self) {
        if self.with_spare_queues.len() > PARTITIONS_WITH_SPARE_QUEUES
            && let Some(id) = self.with_spare_queues.pop_front()
            && let Some(partition) = self.open.get_mut(&id)
        {
            partition.release_spare_queues();
        }
    }

    /// Returns a partition for a change outside any input, and makes its timer due.
    pub(super) fn wake(&mut self, id: PartitionId) -> Option<&mut Partition> {
        let partition = self.open.get_mut(&id)?;
        self.timers.arm(id, &mut partition.timer, Some(Time(0)));
        Some(partition)
    }

    /// Removes a partition and cancels its timer.
    pub(super) fn remove(&mut self, id: PartitionId) -> Option<Box<Partition>> {
        let partition = self.open.remove(&id)?;
        self.timers.cancel(id, partition.timer);
        Some(partition)
    }

    /// Removes the recovered replicas that `node` no longer hosts, and returns their ids. Such
    /// replicas are left on disk if a topic was deleted and the erase did not become durable.
    ///
    /// Keeps a partition that the view has never known, because the view is then incomplete.
    pub(super) fn take_orphans(&mut self, view: &View, node: DiskId) -> Vec<PartitionId> {
        let is_hosted = |metadata: &Arc<metadata::Partition>| metadata.replicas.contains(&node);
        let is_orphan = |id: &PartitionId| {
            view.partitions.has_known(*id) && !view.partitions.get(id).is_some_and(is_hosted)
        };
        self.recovered.extract_if(.., |id, _| is_orphan(id)).map(|(id, _)| id).collect()
    }

    /// Buffers a `Match` for a partition that is not open: its leader has seen a newer view.
    /// Drops all other messages.
    pub(super) fn buffer_early_message(
        &mut self,
        id: PartitionId,
        from: NodeBoot,
        message: ReplicaMessage,
    ) {
        if matches!(message, ReplicaMessage::Match { .. })
            && !EARLY_MESSAGES_MAX.is_reached(self.early_messages.len())
        {
            self.early_messages.insert(id, (from, message));
        }
    }

    pub(super) fn take_early_message(&mut self, id: PartitionId) -> Option<EarlyMessage> {
        self.early_messages.remove(&id)
    }

    /// Drops the early messages of deleted partitions.
    pub(super) fn prune_early_messages(&mut self, view: &View) {
        self.early_messages
            .retain(|id, _| !view.partitions.has_known(*id) || view.partitions.contains_key(id));
    }

    /// Returns the time of the earliest partition timer.
    pub(super) fn wakeup(&self) -> Option<Time> {
        self.timers.0.first().map(|&(at, _)| at)
    }

    /// Removes the timers that are due, and returns their partitions.
    pub(super) fn take_due(&mut self, now: Time) -> Vec<PartitionId> {
        self.timers.take_due(now)
    }

    pub(super) fn touched(&self) -> impl Iterator<Item = &Partition> {
        self.touched.iter().filter_map(|&id| self.get(id))
    }

    pub(super) fn mark_touched(&mut self, id: PartitionId) {
        self.touched.push(id);
    }

    pub(super) fn clear_touched(&mut self) {
        self.touched.clear();
    }
}

/// The wake-up times of partitions.
///
/// Every message postpones or cancels a partition's deadlines, so a timer only ever moves to an
/// earlier time. A timer that fires too early finds nothing due, and is armed again.
#[derive(Debug, Default)]
struct PartitionTimers(BTreeSet<(Time, PartitionId)>);

impl PartitionTimers {
    /// Ensures that a partition wakes no later than `at`. `armed` is its current timer.
    fn arm(&mut self, partition: PartitionId, armed: &mut Option<Time>, at: Option<Time>) {
        let Some(at) = at.filter(|&at| armed.is_none_or(|armed| at < armed)) else { return };
        self.cancel(partition, armed.replace(at));
        self.0.insert((at, partition));
    }

    fn cancel(&mut self, partition: PartitionId, armed: Option<Time>) {
        if let Some(at) = armed {
            self.0.remove(&(at, partition));
        }
    }

    fn take_due(&mut self, now: Time) -> Vec<PartitionId> {
        let later = self.0.split_off(&(Time(now.0 + 1), PartitionId(0)));
        std::mem::replace(&mut self.0, later).into_iter().map(|(_, id)| id).collect()
    }
}
