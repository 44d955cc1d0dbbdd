//! Rebalancing: moves replicas to nodes that have fewer, and then leadership to nodes that lead
//! fewer partitions.
//!
//! A move starts by adding a replica. Once that is in sync, the replica on the most loaded node is
//! dropped (`Elector::replicas_to_keep`). A move therefore needs no state of its own, and the next
//! controller continues it. One that knows the partitions' sizes starts many more moves at a time,
//! and remembers their sources (rule B10).
//!
//! Moves by count are deliberately not recorded in the metadata. Any view shows which replica is
//! surplus, whereas a recorded move would have to be cancelled whenever a node fails or the topic
//! changes. The price is an occasional wasted copy.
//!
//! With copysets, a partition moves to another set as a whole: it gets all missing replicas of that
//! set at once. The next controller takes the set with the latest replicas for the target.
//!
//! Balancing by load runs when there is nothing to do here. The partitions that it has pinned are
//! neither counted nor moved, except off full disks, out of crowded zones and into copysets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::copy_budget::{CopyBudget, STEP_MOVES_MAX};
use super::election::{Elector, Preference};
use super::leader_balance::LeaderBalancer;
use super::load_balance::{LoadBalancer, Targets};
use super::stored_bytes::StoredBytes;
use super::{FailoverAction, is_stable};
use crate::cluster::metadata::{IsrMember, Partition, REPLICATION_LEVEL, View};
use crate::cluster::placement;
use crate::cluster::placement::{Candidate, Candidates, Move, Placed, plan_moves};
use crate::ids::{ChangeIndex, DiskId, PartitionId};
use crate::time::{Time, WallTime};

/// The time for which the set of nodes must be stable before rebalancing starts.
pub const BALANCE_AFTER: Duration = Duration::from_secs(5);
/// The time for which leaderships must stay uneven, as after the deletion of a topic, before one
/// moves. New partitions often restore the balance, and a move can reorder a producer's retries.
const IMBALANCE_MIN: Duration = Duration::from_secs(15);
/// The interval between rebalancing steps.
pub const BALANCE_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of concurrent replica moves while the partitions' sizes are unknown, and of
/// leadership transfers in one step of a small cluster.
pub const MOVES_MAX: usize = 16;
/// How long a node gets no new leaderships after it reported a slow ISR member while leading, or
/// failed to respond during two elections in a row within this time.
pub const SLOW_NODE_COOLDOWN: Duration = Duration::from_secs(300);
/// The same after one missed response, which a short stall of a healthy node can cause.
const MISSED_RESPONSE_COOLDOWN: Duration = Duration::from_secs(10);

/// The time for which rebalancing adds no replicas to a node whose disk was full. The disk would
/// fill up again and shed them.
const FULL_DISK_COOLDOWN: Duration = Duration::from_secs(3_600);

/// The state of rebalancing.
#[derive(Debug, Default)]
pub(super) struct Balancer {
    /// The earliest time for the next move.
    not_before: Time,
    /// The time from which uneven leaderships have lasted long enough to be moved.
    transfers_from: Option<Time>,
    /// The time of the last step.
    last_step_at: Option<Time>,
    /// The metadata version at which there was nothing to move.
    balanced_at: Option<ChangeIndex>,
    /// The replica count of each node when planning last found no replica move that improves the
    /// balance.
    stuck: Vec<(DiskId, u64)>,
    /// Slow nodes, each with the time until which it gets no more leaderships.
    slow: BTreeMap<DiskId, Time>,
    /// The time of each node's recent missed response in an election.
    missed: BTreeMap<DiskId, Time>,
    /// Nodes whose disks are or were full, each with the time until which it gets no more replicas.
    full: BTreeMap<DiskId, Time>,
    /// Plans moves by bytes per second.
    pub(super) load: LoadBalancer,
    /// Plans moves by bytes on disk.
    pub(super) stored: StoredBytes,
}

impl Balancer {
    /// Returns the state for a new Raft term.
    pub(super) fn for_next_term(&self) -> Self {
        Self { load: self.load.for_next_term(), ..Self::default() }
    }

    /// Handles a change of the pins, which changes the counts.
    pub(super) fn on_pins_changed(&mut self) {
        self.stuck.clear();
    }

    /// Handles a change of the copysets, which may leave partitions outside them.
    pub(super) fn on_copysets_changed(&mut self) {
        self.stuck.clear();
        self.balanced_at = None;
    }

    /// Postpones rebalancing after the set of nodes has changed, so that failover goes first.
    pub(super) fn postpone(&mut self, now: Time) {
        self.not_before = now + BALANCE_AFTER;
        self.transfers_from = Some(now);
        self.stuck.clear();
        self.load.on_nodes_changed(now);
        self.stored.expedite();
    }

    /// Lets rebalancing start immediately, skipping `BALANCE_AFTER` and the full-disk cooldowns.
    pub(super) fn expedite(&mut self) {
        self.not_before = Time(0);
        self.balanced_at = None;
        self.transfers_from = Some(Time(0));
        self.stuck.clear();
        self.full.clear();
        self.load.expedite();
        self.stored.expedite();
    }

    /// Excludes a slow node from new leaderships for `SLOW_NODE_COOLDOWN`.
    pub(super) fn mark_slow(&mut self, disk: DiskId, now: Time) {
        self.slow.insert(disk, now + SLOW_NODE_COOLDOWN);
    }

    /// Excludes a node that missed an election's deadline from new leaderships: briefly the first
    /// time, and as a slow node if it does so again.
    pub(super) fn mark_unresponsive(&mut self, disk: DiskId, now: Time) {
        self.missed.retain(|_, at| now.since(*at) < SLOW_NODE_COOLDOWN);
        let is_repeated = *self.missed.entry(disk).or_insert(now) < now;
        let cooldown = if is_repeated { SLOW_NODE_COOLDOWN } else { MISSED_RESPONSE_COOLDOWN };
        let until = self.slow.entry(disk).or_insert(now);
        *until = (*until).max(now + cooldown);
    }

    /// Forgets a node's missed response, because it has responded to a later election.
    pub(super) fn mark_responsive(&mut self, disk: DiskId) {
        self.missed.remove(&disk);
    }

    /// Plans one rebalancing step, and returns the replica moves or leadership transfers to start
    /// now.
    pub(super) fn plan(
        &mut self,
        elector: &Elector<'_>,
        now: Time,
        time: WallTime,
        out: &mut Vec<FailoverAction>,
    ) -> BTreeMap<PartitionId, Preference> {
        let view = elector.view;
        if self.last_step_at.is_some_and(|at| now < at + BALANCE_INTERVAL) {
            return BTreeMap::new();
        }
        let cooldowns = (self.slow.len(), self.full.len());
        self.slow.retain(|disk, until| *until > now && view.nodes.contains_key(disk));
        self.full.retain(|disk, until| *until > now && view.nodes.contains_key(disk));
        if (self.slow.len(), self.full.len()) != cooldowns {
            self.balanced_at = None;
            self.stuck = Vec::new();
        }
        let full = view.nodes.iter().filter(|(_, node)| node.is_full);
        self.full.extend(full.map(|(disk, _)| (*disk, now + FULL_DISK_COOLDOWN)));
        let transfers = self.move_leaders_off_full_disks(elector);
        if !transfers.is_empty() {
            self.last_step_at = Some(now);
            return transfers;
        }
        if now < self.not_before {
            return BTreeMap::new();
        }
        if self.balanced_at == Some(view.version) {
            let preferences = self.plan_by_stored_bytes(elector, now);
            if !preferences.is_empty() {
                return preferences;
            }
            return self.plan_by_load(elector, now, out);
        }
        self.last_step_at = Some(now);
        if view.level < REPLICATION_LEVEL || !is_stable(view, time) {
            return BTreeMap::new();
        }
        // New pins change the counts. Their step goes first, or it would expire meanwhile.
        if self.load.has_committed_step(elector.pins, now) {
            return self.plan_by_load(elector, now, out);
        }
        let candidates = Candidates::of(view);
        let mut preferences = self.plan_replica_moves(elector, &candidates, now);
        if preferences.is_empty() {
            preferences = self.plan_by_stored_bytes(elector, now);
        }
        if preferences.is_empty() {
            let may_take = |disk| self.may_lead(disk, view);
            preferences = LeaderBalancer::of(elector, &candidates, &may_take).plan();
            if preferences.is_empty() {
                // An excluded node has waited long enough by the time that it may lead again.
                self.transfers_from =
                    (!view.nodes.keys().all(|disk| may_take(*disk))).then_some(now);
            } else if now < *self.transfers_from.get_or_insert(now + IMBALANCE_MIN) {
                return BTreeMap::new();
            }
        }
        self.balanced_at = preferences.is_empty().then_some(view.version);
        if preferences.is_empty() { self.plan_by_load(elector, now, out) } else { preferences }
    }

    fn plan_by_stored_bytes(
        &mut self,
        elector: &Elector<'_>,
        now: Time,
    ) -> BTreeMap<PartitionId, Preference> {
        let was_full = |disk| self.full.contains_key(&disk);
        with_fixed_sources(self.stored.plan(elector, &was_full, self.load.rates(now), now))
    }

    /// Plans moves by load, in a stable cluster (rule B4).
    fn plan_by_load(
        &mut self,
        elector: &Elector<'_>,
        now: Time,
        out: &mut Vec<FailoverAction>,
    ) -> BTreeMap<PartitionId, Preference> {
        let may_lead = |disk| !self.slow.contains_key(&disk) && !elector.view.nodes.is_full(disk);
        let may_hold = |disk| !self.full.contains_key(&disk);
        self.load.plan(elector, &Targets { may_lead: &may_lead, may_hold: &may_hold }, now, out)
    }

    /// Returns whether a node may get more leaderships.
    fn may_lead(&self, disk: DiskId, view: &View) -> bool {
        !self.slow.contains_key(&disk) && !view.nodes.is_full(disk)
    }

    /// Moves leadership off nodes with full disks, because they reject publishes. A partition's
    /// leadership moves only if its ISR members with free space meet the minimum ISR.
    fn move_leaders_off_full_disks(
        &self,
        elector: &Elector<'_>,
    ) -> BTreeMap<PartitionId, Preference> {
        let view = elector.view;
        if !view.nodes.values().any(|node| node.is_full) {
            return BTreeMap::new();
        }
        let all = || view.partitions.values();
        let mut leads: BTreeMap<DiskId, usize> = BTreeMap::new();
        all().for_each(|partition| *leads.entry(partition.leader).or_default() += 1);
        let led = all().filter(|one| view.nodes.is_full(one.leader));
        let preferences = led.filter_map(|partition| {
            let has_space = |member: &&IsrMember| !view.nodes.is_full(member.disk);
            let with_space: Vec<IsrMember> =
                partition.in_sync.iter().filter(has_space).copied().collect();
            let is_eligible =
                |disk: &DiskId| self.may_lead(*disk, view) && elector.is_in_sync(partition, *disk);
            let others = with_space.iter().map(|member| member.disk).filter(is_eligible);
            let next = others.min_by_key(|disk| leads.get(disk).copied().unwrap_or_default())?;
            let is_enough = view.nodes.is_enough(&with_space, partition.min_in_sync);
            let preference = Preference { leader: Some(next), ..Preference::default() };
            is_enough.then(|| {
                *leads.entry(next).or_default() += 1;
                (partition.id, preference)
            })
        });
        preferences.collect()
    }

    /// Plans moves into copysets, into zones that have no replica of a partition and to underloaded
    /// nodes, up to the limit on concurrent moves.
    fn plan_replica_moves(
        &mut self,
        elector: &Elector<'_>,
        candidates: &Candidates,
        now: Time,
    ) -> BTreeMap<PartitionId, Preference> {
        let view = elector.view;
        let is_incoming = |one: &&Arc<Partition>| elector.incoming_replicas(one).next().is_some();
        let moving = view.partitions.values().filter(is_incoming).take(MOVES_MAX).count();
        let sizes = self.stored.sizes(now);
        let limit = if sizes.is_some() { STEP_MOVES_MAX.get() } else { MOVES_MAX - moving };
        if limit == 0 {
            return BTreeMap::new();
        }
        let replaced = replace_full_replicas(elector, candidates.clone(), MOVES_MAX - moving);
        if !replaced.is_empty() {
            return replaced;
        }
        let has_space = |node: &&Candidate| !self.full.contains_key(&node.disk);
        let held = candidates.nodes().iter().filter(has_space).map(|node| (node.disk, node.held));
        let unpinned = Candidates::unpinned(view, elector.pins);
        let all_nodes = candidates;
        let candidates =
            Candidates::new(unpinned.nodes().iter().filter(has_space).cloned().collect());
        let is_even = placement::are_even(candidates.nodes().iter().map(Candidate::fill));
        let is_done = is_even && !all_nodes.have_zones() && elector.copysets.is_empty();
        if is_done || held.clone().eq(self.stuck.iter().copied()) {
            return BTreeMap::new();
        }
        let partitions = self.counted_partitions(elector, &candidates);
        let mut moves = plan_moves(&candidates, elector.copysets, &partitions, limit);
        if moves.is_empty() && !self.full.is_empty() {
            moves = self.spread_beside_full_disks(elector, all_nodes.clone(), limit);
        }
        // A partition can move once it has dropped a dead replica, which changes no count.
        let has_surplus =
            |one: &Arc<Partition>| one.replicas.len() > view.replicas_wanted(&one.config);
        if moves.is_empty() && moving == 0 && !view.partitions.values().any(has_surplus) {
            self.stuck = held.collect();
        }
        if let Some(sizes) = sizes {
            let mut budget = CopyBudget::new(elector, sizes, self.load.rates(now));
            moves.retain(|moves| budget.try_start(moves));
        }
        if sizes.is_some() || !elector.copysets.is_empty() {
            self.load.on_replica_moves(elector, &moves.concat(), now);
            return with_fixed_sources(moves);
        }
        moves.concat().iter().map(|step| (step.partition, Preference::adding(step.to))).collect()
    }

    /// Returns the partitions that count in the balance, with the replicas that they keep.
    fn counted_partitions(&self, elector: &Elector<'_>, candidates: &Candidates) -> Vec<Placed> {
        let was_full = |disk: &DiskId| self.full.contains_key(disk);
        let counted = elector.view.partitions.values().filter_map(|partition| {
            let mut kept = elector.replicas_to_keep(partition, candidates);
            // A pinned partition counts only while it has to move.
            let is_stray =
                || elector.copysets.excludes(elector.kind(partition), &partition.replicas);
            // Replicas on disks that were full are left out of the balance.
            kept.retain(|disk| !was_full(disk));
            // A zone that appears to lack a replica may have one on such a disk.
            let is_movable =
                !elector.is_unhealthy(partition) && !partition.replicas.iter().any(was_full);
            let is_counted = !elector.pins.contains(partition.id)
                || candidates.neglected(&kept).is_some()
                || is_movable && is_stray();
            is_counted.then(|| Placed { is_movable, ..elector.view.placed(partition, kept) })
        });
        counted.collect()
    }

    /// Plans up to `limit` moves out of crowded zones, for partitions with a replica on a disk that
    /// was full. The balance leaves them out, but they must still survive the loss of a zone.
    fn spread_beside_full_disks(
        &self,
        elector: &Elector<'_>,
        mut candidates: Candidates,
        limit: usize,
    ) -> Vec<Vec<Move>> {
        let view = elector.view;
        let was_full = |disk: &DiskId| self.full.contains_key(disk);
        let partitions = view.partitions.values().filter(|partition| {
            partition.replicas.iter().any(was_full)
                && partition.replicas.len() == view.replicas_wanted(&partition.config)
                && !elector.is_unhealthy(partition)
        });
        let moves = partitions.filter_map(|partition| {
            let (owners, others): (Vec<&Candidate>, Vec<&Candidate>) =
                candidates.nodes().iter().partition(|node| partition.replicas.contains(&node.disk));
            let zone_replicas =
                |node: &Candidate| owners.iter().filter(|owner| owner.zone == node.zone).count();
            let source =
                owners.iter().max_by_key(|node| (zone_replicas(node), was_full(&node.disk)))?;
            let target = others
                .iter()
                .filter(|node| !was_full(&node.disk))
                .filter(|node| zone_replicas(node) + 1 < zone_replicas(source))
                .min_by(|one, other| one.fill().compare(&other.fill()))?;
            let step = Move { partition: partition.id, from: source.disk, to: target.disk };
            candidates.take(step.to);
            Some(vec![step])
        });
        moves.take(limit).collect()
    }

    /// Returns the size of the larger of the two cooldown maps.
    pub(super) fn cooldown_len(&self) -> usize {
        self.slow.len().max(self.full.len())
    }
}

/// Converts the moves of each partition.
fn with_fixed_sources(moves: Vec<Vec<Move>>) -> BTreeMap<PartitionId, Preference> {
    moves.into_iter().map(|moves| (moves[0].partition, Preference::moving(moves))).collect()
}

/// Plans up to `limit` replacements for replicas that cannot catch up because their disk is full.
/// The old replica is dropped once the new one is in sync.
fn replace_full_replicas(
    elector: &Elector<'_>,
    mut candidates: Candidates,
    limit: usize,
) -> BTreeMap<PartitionId, Preference> {
    let view = elector.view;
    if !view.nodes.values().any(|node| node.is_full) {
        return BTreeMap::new();
    }
    let is_stuck = |partition: &&Arc<Partition>| {
        // Leaving nodes wait for the other replicas, and any node that is down here has been down
        // for long.
        let staying = || partition.replicas.iter().filter(|disk| elector.is_staying(**disk));
        let is_in_sync = |disk: &DiskId| elector.is_in_sync(partition, *disk);
        let mut lacking = staying().filter(|disk| !is_in_sync(disk)).peekable();
        staying().count() <= view.replicas_wanted(&partition.config)
            && lacking.peek().is_some()
            && lacking.all(|disk| view.nodes.is_full(*disk))
    };
    let stuck = view.partitions.values().filter(is_stuck);
    let preferences = stuck.filter_map(|partition| {
        let chosen = elector.choose_replicas(partition, 1, &mut candidates);
        let target = chosen.into_iter().find(|disk| !view.nodes.is_full(*disk))?;
        Some((partition.id, Preference::adding(target)))
    });
    preferences.take(limit).collect()
}
