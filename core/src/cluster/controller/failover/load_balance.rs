//! Balancing by load: moves leaders and replicas of busy partitions off the nodes that carry more
//! than their share of bytes per second. `docs/internals/design/balancing.md` has the rules.
//!
//! Each step sums the partitions' `demand` into two loads per node, and `node_loads` searches for
//! moves that even them out. The *replicated* load is corrected by moving replicas, and the *led*
//! load by transferring leadership. A transfer leaves the replicated load unchanged, so the two
//! loads cannot drive each other. Only a step without either kind of move lets leaders follow their
//! clients (`client_zones`).
//!
//! Balancing by count would undo these moves, so the busy partitions are *pinned*, which exempts
//! them from it (rule B5). A step first stores its pins in the metadata, and starts its moves once
//! they have committed. Pins expire, so that a node that joins after the traffic has ended can
//! still get those partitions (rule B7).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::FailoverAction;
use super::client_zones::ClientZones;
use super::demand::{Demand, LOAD_STALE_AFTER};
use super::election::{Elector, Preference};
use super::node_loads::{Hysteresis, Movable, NodeLoads};
use crate::cluster::load::{LoadMoves, LoadReport};
use crate::cluster::metadata::{PINS_MAX, Partition, Pins, View};
use crate::cluster::placement::{Candidates, Move};
use crate::ids::{ChangeIndex, DiskId, PartitionId};
use crate::level::OLDEST_LEVEL;
use crate::time::Time;

/// The maximum number of leadership transfers in one step.
pub const LOAD_LEADER_MOVES_MAX: usize = 8;
/// The number of partitions with an incomplete or surplus replica at which load starts no further
/// replica moves.
pub const LOAD_REPLICA_MOVES_MAX: usize = 4;
/// The minimum time between two leadership transfers of a partition.
pub const LOAD_LEADER_COOLDOWN: Duration = Duration::from_secs(60);
/// The minimum time between two replica moves of a partition.
pub const LOAD_REPLICA_COOLDOWN: Duration = Duration::from_secs(120);
/// The time without any report after which all pins are released.
pub const UNPIN_UNREPORTED_AFTER: Duration = Duration::from_secs(3_600);
/// The time for which a partition stays pinned after it was last busy. It outlasts a daily cycle.
pub const UNPIN_IDLE_AFTER: Duration = Duration::from_secs(25 * 3_600);
/// The time of reports below the minimum demand after which all pins are released, if the nodes or
/// the controller have changed.
const UNPIN_QUIET_AFTER: Duration = Duration::from_secs(60);
/// The time after such a change from which demand shows that the pins are still in use.
const PINS_CONFIRMED_AFTER: Duration = Duration::from_secs(300);
/// The interval between steps.
const STEP_INTERVAL: Duration = Duration::from_secs(2);
/// The time for which planned moves wait for their pins to commit.
const STAGED_WAIT: Duration = Duration::from_secs(5);
/// A partition is busy if its demand is at least a node's mean demand divided by this.
const BUSY_DIVISOR: u64 = 500;
/// A partition is light if its demand is at most a node's mean led load divided by this.
const LIGHT_DIVISOR: u64 = 10;

/// The nodes that may get more load.
pub(super) struct Targets<'a> {
    pub(super) may_lead: &'a dyn Fn(DiskId) -> bool,
    pub(super) may_hold: &'a dyn Fn(DiskId) -> bool,
}

/// The moves of one step.
#[derive(Debug, Default)]
struct Step {
    leaders: Vec<Move>,
    /// The moves of each partition's replicas.
    replicas: Vec<Vec<Move>>,
}

/// A step that waits for its pins to commit.
#[derive(Debug)]
struct StagedStep {
    step: Step,
    pins: Pins,
    deadline: Time,
}

/// The state of balancing by load.
#[derive(Debug, Default)]
pub(super) struct LoadBalancer {
    demand: Demand,
    pub(super) clients: ClientZones,
    next_step_at: Time,
    /// The time of this controller's first step, or of its last step with usable reports.
    active_at: Option<Time>,
    /// Whether an operator has asked for a rebalance since the last step.
    is_requested: bool,
    /// The time at which the nodes or the controller changed, until demand confirms the pins.
    changed_at: Option<Time>,
    led: Hysteresis,
    replicated: Hysteresis,
    /// The end of the cooldown of each recently moved partition. The limits per step bound both.
    leader_cooldowns: BTreeMap<PartitionId, Time>,
    replica_cooldowns: BTreeMap<PartitionId, Time>,
    /// The last time at which each pinned partition was busy, as far as this controller knows.
    busy_at: BTreeMap<PartitionId, Time>,
    staged: Option<StagedStep>,
    started: LoadMoves,
}

/// The pins of the latest view, which are parsed only when the view changes.
#[derive(Debug, Default)]
pub(super) struct CachedPins {
    version: Option<ChangeIndex>,
    pub(super) pins: Pins,
}

impl CachedPins {
    /// Follows a view. Returns whether the pins have changed.
    pub(super) fn update(&mut self, view: &View) -> bool {
        if self.version.replace(view.version) == Some(view.version) {
            return false;
        }
        std::mem::replace(&mut self.pins, Pins::of(view)) != self.pins
    }
}

impl LoadBalancer {
    /// Returns the state for a new Raft term, in which only the counters are kept.
    pub(super) fn for_next_term(&self) -> Self {
        Self { started: self.started, ..Self::default() }
    }

    pub(super) fn report(&mut self, report: &LoadReport, nodes: usize, now: Time) {
        self.demand.record(report, nodes, now);
    }

    /// Returns the demand of the active partitions in bytes per second, if it is known.
    pub(super) fn rates(&self, now: Time) -> Option<&BTreeMap<PartitionId, u64>> {
        self.demand.rates(now)
    }

    pub(super) fn started(&self) -> LoadMoves {
        self.started
    }

    /// Handles a change of the nodes. A new controller's first view counts as one.
    pub(super) fn on_nodes_changed(&mut self, now: Time) {
        self.changed_at = Some(now);
        self.reset();
    }

    /// Returns whether a step can start, because its pins have committed in time.
    pub(super) fn has_committed_step(&self, pins: &Pins, now: Time) -> bool {
        self.staged.as_ref().is_some_and(|staged| now < staged.deadline && staged.pins == *pins)
    }

    /// Forgets what was concluded about the nodes.
    fn reset(&mut self) {
        (self.led, self.replicated, self.staged) = Default::default();
    }

    /// Notes an operator's request for a rebalance.
    pub(super) fn expedite(&mut self) {
        self.is_requested = true;
    }

    /// Notes replica moves that start now. A pinned partition whose leader's replica moves gets a
    /// new leader once the copies are complete, and that one is not to be moved again soon.
    pub(super) fn on_replica_moves(&mut self, elector: &Elector<'_>, moves: &[Move], now: Time) {
        for Move { partition, from, .. } in moves {
            let is_leader = elector.view.partitions[partition].leader == *from;
            if is_leader && elector.pins.contains(*partition) {
                self.leader_cooldowns.insert(*partition, now + LOAD_REPLICA_COOLDOWN);
            }
        }
    }

    /// Runs a step if one is due, and returns the moves to start now.
    pub(super) fn plan(
        &mut self,
        elector: &Elector<'_>,
        targets: &Targets<'_>,
        now: Time,
        out: &mut Vec<FailoverAction>,
    ) -> BTreeMap<PartitionId, Preference> {
        let view = elector.view;
        if let Some(staged) = self.staged.take().filter(|staged| now < staged.deadline) {
            if staged.pins == *elector.pins {
                return self.start(staged.step, elector, targets, now);
            }
            self.staged = Some(staged);
            return BTreeMap::new();
        }
        if now < self.next_step_at || view.level < OLDEST_LEVEL {
            return BTreeMap::new();
        }
        self.next_step_at = now + STEP_INTERVAL;
        self.leader_cooldowns.retain(|_, until| *until > now);
        self.replica_cooldowns.retain(|_, until| *until > now);
        let busy = self.demand.rates(now).map(|rates| busy_partitions(view, rates));
        let mut pins = self.retained_pins(elector, busy.as_deref(), now);
        let is_draining = view.nodes.values().any(|node| node.leaving.is_some());
        let step = match busy {
            Some(busy) if !is_draining => {
                let step = self.choose_moves(elector, targets, &busy, now);
                pin(&mut pins, &busy, &step);
                step
            }
            Some(_) | None => {
                self.reset();
                Step::default()
            }
        };
        if pins == *elector.pins {
            return self.start(step, elector, targets, now);
        }
        out.push(FailoverAction::Decide(pins.change_from(elector.pins)));
        self.staged = Some(StagedStep { step, pins, deadline: now + STAGED_WAIT });
        BTreeMap::new()
    }

    /// Returns the stored pins without finished moves and without released partitions (rule B7).
    /// `busy` is `None` if there are no usable reports.
    fn retained_pins(
        &mut self,
        elector: &Elector<'_>,
        busy: Option<&[Movable<'_>]>,
        now: Time,
    ) -> Pins {
        let view = elector.view;
        let mut pins = elector.pins.clone();
        let active_at = if busy.is_some() { now } else { self.active_at.unwrap_or(now) };
        self.active_at = Some(active_at);
        let reported_at = self.demand.reported_at().unwrap_or(active_at);
        let is_requested = std::mem::take(&mut self.is_requested);
        self.changed_at =
            self.changed_at.filter(|at| busy.is_none() || now.since(*at) < PINS_CONFIRMED_AFTER);
        if now.since(reported_at) >= UNPIN_UNREPORTED_AFTER
            || self.changed_at.is_some_and(|at| self.demand.quiet_after(at) >= UNPIN_QUIET_AFTER)
            || is_requested && now.since(active_at) >= LOAD_STALE_AFTER
        {
            pins.partitions.clear();
        }
        self.busy_at.retain(|id, _| pins.contains(*id));
        let busy = busy.into_iter().flatten().map(|(partition, _)| partition.id);
        self.busy_at.extend(busy.filter(|id| pins.contains(*id)).map(|id| (id, now)));
        pins.partitions.retain(|id| {
            let busy_at = *self.busy_at.entry(*id).or_insert(now);
            view.partitions.contains_key(id) && now.since(busy_at) < UNPIN_IDLE_AFTER
        });
        pins.moves.retain(|id, (from, to)| {
            let Some(partition) = view.partitions.get(id) else { return false };
            // The change that adds the target of a recent move may not have committed yet.
            partition.replicas.contains(from)
                && (partition.replicas.contains(to) || self.replica_cooldowns.contains_key(id))
        });
        pins
    }

    /// Plans the moves of one step. A partition gets at most one.
    fn choose_moves(
        &mut self,
        elector: &Elector<'_>,
        targets: &Targets<'_>,
        busy: &[Movable<'_>],
        now: Time,
    ) -> Step {
        let view = elector.view;
        let candidates = Candidates::unpinned(elector.view, elector.pins);
        let mut led = NodeLoads::new(&candidates);
        let mut replicated = NodeLoads::new(&candidates);
        for (id, &bytes) in self.demand.rates(now).into_iter().flatten() {
            let partition = view.partitions.get(id).filter(|one| elector.has_leader(one));
            let Some(partition) = partition else { continue };
            led.add(partition.leader, bytes);
            // A replica that is being moved counts at its target.
            for disk in elector.replicas_to_keep(partition, &candidates) {
                replicated.add(disk, bytes);
            }
        }
        let leaders = self.led.update(&led, targets.may_lead, now);
        let holders = self.replicated.update(&replicated, targets.may_hold, now);
        let follows_clients = self.clients.take_due(now);
        if leaders.is_empty() && holders.is_empty() && !follows_clients {
            return Step::default();
        }
        let is_settled = |(one, _): &Movable<'_>| {
            !elector.is_unhealthy(one) && !one.replicas.iter().any(|disk| view.nodes.is_full(*disk))
        };
        let mut movable: Vec<Movable<'_>> = busy.iter().copied().filter(is_settled).collect();
        let is_copying = |one: &Partition| elector.has_leader(one) && elector.is_unhealthy(one);
        let copying = view.partitions.values().filter(|one| is_copying(one));
        let limit = LOAD_REPLICA_MOVES_MAX - copying.take(LOAD_REPLICA_MOVES_MAX).count();
        let rates = self.demand.rates(now);
        let light_max = led.mean() / LIGHT_DIVISOR;
        let new_holders = |one: &Partition, from| {
            if self.replica_cooldowns.contains_key(&one.id) {
                return Vec::new();
            }
            // The leader stays where it is, unless it has the only replica, or leaves a copyset
            // with too little traffic to upset the led load.
            let has_sets = !elector.copysets.of(elector.kind(one)).is_empty();
            let is_light = rates.and_then(|rates| rates.get(&one.id)) <= Some(&light_max);
            let may_move_leader = one.replicas.len() == 1
                || has_sets && is_light && !self.leader_cooldowns.contains_key(&one.id);
            replica_options(elector, &candidates, targets, one, from, may_move_leader)
        };
        let replicas = replicated.shed(&holders, &mut movable, &new_holders, limit);
        let new_leaders = |one: &Partition, from| -> Vec<DiskId> {
            if one.leader != from || self.leader_cooldowns.contains_key(&one.id) {
                return Vec::new();
            }
            one.replicas
                .iter()
                .copied()
                .filter(|to| *to != from && (targets.may_lead)(*to))
                .collect()
        };
        let transfers = |one: &Partition, from| {
            let options = new_leaders(one, from).into_iter();
            options.map(|to| vec![Move { partition: one.id, from, to }]).collect()
        };
        let mut leaders =
            led.shed(&leaders, &mut movable, &transfers, LOAD_LEADER_MOVES_MAX).concat();
        if follows_clients && leaders.is_empty() && replicas.is_empty() {
            leaders =
                self.clients.plan(view, &mut led, &movable, &new_leaders, LOAD_LEADER_MOVES_MAX);
        }
        Step { leaders, replicas }
    }

    /// Starts the moves of a step that are still possible.
    fn start(
        &mut self,
        step: Step,
        elector: &Elector<'_>,
        targets: &Targets<'_>,
        now: Time,
    ) -> BTreeMap<PartitionId, Preference> {
        self.next_step_at = now + STEP_INTERVAL;
        let is_possible = |planned: &Move| {
            let partition = elector.view.partitions.get(&planned.partition);
            partition.is_some_and(|one| {
                !elector.is_unhealthy(one) && one.replicas.contains(&planned.from)
            })
        };
        let mut preferences = BTreeMap::new();
        for Move { partition, to, .. } in step.leaders.into_iter().filter(is_possible) {
            if (targets.may_lead)(to) {
                self.started.leaders += 1;
                self.leader_cooldowns.insert(partition, now + LOAD_LEADER_COOLDOWN);
                preferences
                    .insert(partition, Preference { leader: Some(to), ..Default::default() });
            }
        }
        for moves in step.replicas {
            if !moves.iter().all(|step| is_possible(step) && (targets.may_hold)(step.to)) {
                continue;
            }
            let id = moves[0].partition;
            self.started.replicas += 1;
            self.replica_cooldowns.insert(id, now + LOAD_REPLICA_COOLDOWN);
            self.on_replica_moves(elector, &moves, now);
            preferences.insert(id, Preference::moving(moves));
        }
        preferences
    }
}

/// Returns the partitions that are worth moving, busiest first, and at most [`PINS_MAX`].
fn busy_partitions<'a>(view: &'a View, rates: &BTreeMap<PartitionId, u64>) -> Vec<Movable<'a>> {
    let least = rates.values().sum::<u64>() / view.nodes.len().max(1) as u64 / BUSY_DIVISOR;
    let busy = rates.iter().filter(|(_, bytes)| **bytes >= least);
    let mut busy: Vec<Movable<'a>> =
        busy.filter_map(|(id, bytes)| Some((&**view.partitions.get(id)?, *bytes))).collect();
    busy.sort_by_key(|(_, bytes)| Reverse(*bytes));
    busy.truncate(PINS_MAX);
    busy
}

/// If a step has moves, records them and pins all busy partitions: moving any of those by count
/// would upset the result. Older pins are kept as far as there is room.
fn pin(pins: &mut Pins, busy: &[Movable<'_>], step: &Step) {
    if step.leaders.is_empty() && step.replicas.is_empty() {
        return;
    }
    let mut partitions: BTreeSet<PartitionId> = busy.iter().map(|(one, _)| one.id).collect();
    let older = pins.partitions.difference(&partitions).take(PINS_MAX - partitions.len());
    partitions.extend(older.copied().collect::<Vec<_>>());
    pins.partitions = partitions;
    // The order of its replicas shows the rest of a move to another copyset.
    let firsts = step.replicas.iter().filter_map(|moves| moves.first());
    pins.moves.extend(firsts.map(|one| (one.partition, (one.from, one.to))));
}

/// Returns the ways to move a partition's replica off `from`: to the other copysets, or else to the
/// nodes that crowd no zone. A leader's replica moves only if `may_move_leader`.
fn replica_options(
    elector: &Elector<'_>,
    candidates: &Candidates,
    targets: &Targets<'_>,
    partition: &Partition,
    from: DiskId,
    may_move_leader: bool,
) -> Vec<Vec<Move>> {
    let replicas = &partition.replicas;
    if !replicas.contains(&from) {
        return Vec::new();
    }
    let is_allowed = |moves: &Vec<Move>| {
        let moves_leader = moves.iter().any(|step| step.from == partition.leader);
        let may_take = |step: &Move| {
            candidates.contains(step.to)
                && (targets.may_hold)(step.to)
                && (!moves_leader || (targets.may_lead)(step.to))
        };
        (may_move_leader || !moves_leader) && moves.iter().all(may_take)
    };
    let sets = elector.copysets.of(elector.kind(partition));
    if !sets.is_empty() {
        let others = sets.iter().filter(|set| !set.contains(&from));
        let options = others.map(|set| Move::between(partition.id, replicas, set));
        return options.filter(is_allowed).collect();
    }

    let zone = |disk: &DiskId| elector.view.nodes.get(disk).map(|node| node.zone.as_str());
    let others: Vec<_> = replicas.iter().filter(|disk| **disk != from).map(zone).collect();
    let crowding = |disk: &DiskId| others.iter().filter(|other| **other == zone(disk)).count();
    let most = crowding(&from);
    let nodes = candidates.nodes().iter().map(|node| node.disk);
    let fitting = nodes.filter(|to| !replicas.contains(to) && crowding(to) <= most);
    let options = fitting.map(|to| vec![Move { partition: partition.id, from, to }]);
    options.filter(is_allowed).collect()
}
