//! What is moved though nothing has failed: copies to nodes that hold fewer, and then the lead to
//! nodes that lead fewer.
//!
//! A copy is moved by placing another one: when that counts, whoever holds the most for its size,
//! of those who have one, gives up its own ([`Judge::kept`]). So a move needs no state of its own,
//! and whoever leads the metadata next goes on with it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::is_away;
use super::leads::Leads;
use super::ruling::{Judge, Wish};
use crate::cluster::metadata::{Member, Partition, REPLICATION_LEVEL, View};
use crate::cluster::placement;
use crate::cluster::placement::{Candidate, Candidates, moves};
use crate::ids::{ChangeIndex, DiskId, PartitionId};
use crate::time::{Time, WallTime};

/// For how long nodes neither come nor go before anything is moved.
pub const BALANCE_AFTER: Duration = Duration::from_secs(5);
/// How long it is from one look to the next.
pub const BALANCE_INTERVAL: Duration = Duration::from_secs(1);
/// How many copies are on their way at a time, and how often the lead changes in one step, at most.
pub const MOVES_MAX: usize = 16;
/// For how long a node is not given the lead of a partition that complained while it led, or that
/// was asked whether it could lead and was silent.
pub const SLOW_REST: Duration = Duration::from_secs(300);

/// For how long a node whose disk was full is given no copies for the sake of balance: it would be
/// full again, and give them up again.
const FULL_REST: Duration = Duration::from_secs(3_600);

/// What is known of the balance.
#[derive(Debug, Default)]
pub(super) struct Balance {
    /// Nothing is moved before then.
    at: Time,
    /// When it was last looked at.
    looked: Option<Time>,
    /// The metadata by which there was nothing to move.
    even: Option<ChangeIndex>,
    /// How many copies the nodes had when all was as even as it can be.
    stuck: Vec<(DiskId, u64)>,
    /// Nodes that are not given the lead of more partitions before then.
    slow: BTreeMap<DiskId, Time>,
    /// Nodes whose disks are or were full, and are not given more copies before then.
    full: BTreeMap<DiskId, Time>,
}

impl Balance {
    /// Nodes come or go: what that leads to comes first.
    pub(super) fn wait(&mut self, now: Time) {
        self.at = now + BALANCE_AFTER;
        self.stuck.clear();
    }

    /// Looks at the next occasion.
    pub(super) fn hurry(&mut self) {
        (self.at, self.even) = (Time(0), None);
        self.stuck.clear();
        self.full.clear();
    }

    /// A node is slow, or silent: others lead better for a while.
    pub(super) fn is_slow(&mut self, disk: DiskId, now: Time) {
        self.slow.insert(disk, now + SLOW_REST);
    }

    /// What is to be moved now.
    pub(super) fn plan(
        &mut self,
        judge: &Judge<'_>,
        (now, time): (Time, WallTime),
    ) -> BTreeMap<PartitionId, Wish> {
        let view = judge.view;
        if self.looked.is_some_and(|at| now < at + BALANCE_INTERVAL) {
            return BTreeMap::new();
        }
        let resting = (self.slow.len(), self.full.len());
        self.slow.retain(|disk, until| *until > now && view.nodes.contains_key(disk));
        self.full.retain(|disk, until| *until > now && view.nodes.contains_key(disk));
        if (self.slow.len(), self.full.len()) != resting {
            (self.even, self.stuck) = (None, Vec::new());
        }
        let full = view.nodes.iter().filter(|(_, node)| node.is_full);
        self.full.extend(full.map(|(disk, _)| (*disk, now + FULL_REST)));
        let relieved = self.relieve(judge);
        if !relieved.is_empty() {
            self.looked = Some(now);
            return relieved;
        }
        if now < self.at || self.even == Some(view.version) {
            return BTreeMap::new();
        }
        self.looked = Some(now);
        if view.level < REPLICATION_LEVEL || !is_calm(view, time) {
            return BTreeMap::new();
        }
        let places = Candidates::of(view);
        let mut wishes = self.copies(judge, &places);
        if wishes.is_empty() {
            let may_take = |disk| self.may_lead(disk, view);
            wishes = Leads::of(judge, &places, &may_take).plan();
        }
        self.even = wishes.is_empty().then_some(view.version);
        wishes
    }

    /// Whether a node is given the lead of more partitions.
    fn may_lead(&self, disk: DiskId, view: &View) -> bool {
        !self.slow.contains_key(&disk) && !view.is_full(disk)
    }

    /// The lead of all that full nodes lead, who refuse what is published there, where members with
    /// room are enough to go on.
    fn relieve(&self, judge: &Judge<'_>) -> BTreeMap<PartitionId, Wish> {
        let view = judge.view;
        if !view.nodes.values().any(|node| node.is_full) {
            return BTreeMap::new();
        }
        let all = || view.partitions.values();
        let mut leads: BTreeMap<DiskId, usize> = BTreeMap::new();
        all().for_each(|partition| *leads.entry(partition.leader).or_default() += 1);
        let led = all().filter(|one| view.is_full(one.leader));
        let wishes = led.filter_map(|partition| {
            let has_room = |member: &&Member| !view.is_full(member.disk);
            let roomy: Vec<Member> = partition.in_sync.iter().filter(has_room).copied().collect();
            let may = |disk: &DiskId| self.may_lead(*disk, view) && judge.counts(partition, *disk);
            let others = roomy.iter().map(|member| member.disk).filter(may);
            let next = others.min_by_key(|disk| leads.get(disk).copied().unwrap_or_default())?;
            let is_enough = view.is_enough(&roomy, partition.min_in_sync);
            let wish = Wish { leader: Some(next), ..Wish::default() };
            is_enough.then(|| {
                *leads.entry(next).or_default() += 1;
                (partition.id, wish)
            })
        });
        wishes.collect()
    }

    /// Copies for zones that lack one, and for nodes that hold fewer than others, as many as may be
    /// under way.
    fn copies(&mut self, judge: &Judge<'_>, places: &Candidates) -> BTreeMap<PartitionId, Wish> {
        let view = judge.view;
        let comes = |partition: &&Arc<Partition>| {
            let is_whole = |disk| partition.member(disk).is_some_and(|one| one.is_electable());
            let comes =
                |disk: &DiskId| judge.stays(*disk) && !is_whole(*disk) && !view.is_full(*disk);
            // Of what nobody leads no copy is made.
            judge.is_led(partition) && partition.replicas.iter().any(comes)
        };
        let moving = view.partitions.values().filter(comes).take(MOVES_MAX).count();
        if moving == MOVES_MAX {
            return BTreeMap::new();
        }
        let replaced = replace(judge, places.clone(), MOVES_MAX - moving);
        if !replaced.is_empty() {
            return replaced;
        }
        let has_room = |node: &&Candidate| !self.full.contains_key(&node.disk);
        let places = Candidates::new(places.nodes().iter().filter(has_room).cloned().collect());
        let held = places.nodes().iter().map(|node| (node.disk, node.held));
        let is_even = placement::are_even(places.nodes().iter().map(Candidate::fill));
        if is_even && !places.have_zones() || held.clone().eq(self.stuck.iter().copied()) {
            return BTreeMap::new();
        }
        // What stands on disks that were full is not evened out.
        let owners = view.partitions.values().map(|partition| {
            let mut kept = judge.kept(partition, &places);
            kept.retain(|disk| !self.full.contains_key(disk));
            (partition.id, Judge::key(partition), kept)
        });
        let owners: Vec<_> = owners.collect();
        // A zone that seems to lack a copy may have one there.
        let rests = |one: &Partition| one.replicas.iter().any(|disk| self.full.contains_key(disk));
        let is_well =
            |id| view.partitions.get(&id).is_some_and(|one| !judge.is_unwell(one) && !rests(one));
        let moves = moves(&places, &owners, &is_well, MOVES_MAX - moving);
        if moves.is_empty() && moving == 0 {
            self.stuck = held.collect();
        }
        let wish = |to| Wish { holder: Some(to), ..Wish::default() };
        moves.into_iter().map(|step| (step.partition, wish(step.to))).collect()
    }

    /// How many nodes are remembered for one reason or the other.
    pub(super) fn resting(&self) -> usize {
        self.slow.len().max(self.full.len())
    }
}

/// Who is to hold what a full disk keeps a replica from taking: it gives its copy up when the other
/// one counts. So many at most.
fn replace(judge: &Judge<'_>, mut places: Candidates, most: usize) -> BTreeMap<PartitionId, Wish> {
    let view = judge.view;
    if !view.nodes.values().any(|node| node.is_full) {
        return BTreeMap::new();
    }
    let is_stuck = |partition: &&Arc<Partition>| {
        // Who leaves waits for the others, and whoever is down has been for long.
        let staying = || partition.replicas.iter().filter(|disk| judge.stays(**disk));
        let counts = |disk: &DiskId| judge.counts(partition, *disk);
        let mut lacking = staying().filter(|disk| !counts(disk)).peekable();
        staying().count() <= view.replicas_wanted(&partition.config)
            && lacking.peek().is_some()
            && lacking.all(|disk| view.is_full(*disk))
    };
    let stuck = view.partitions.values().filter(is_stuck);
    let wishes = stuck.filter_map(|partition| {
        let chosen = places.choose_beside(Judge::key(partition), &partition.replicas, 1);
        let holder = chosen.into_iter().find(|disk| !view.is_full(*disk))?;
        Some((partition.id, Wish { holder: Some(holder), ..Wish::default() }))
    });
    wishes.take(most).collect()
}

/// Whether nobody is down who may be back soon.
fn is_calm(view: &View, time: WallTime) -> bool {
    view.nodes.values().filter_map(|node| node.down).all(|since| is_away(since, time))
}
