//! Leader balancing: transfers leadership to replicas on nodes that lead fewer partitions.
//!
//! The most and the least loaded node may have no partition in common. Leadership then moves along
//! a chain: one partition from the first node to a second, another from the second to a third, so
//! that the nodes in between keep their count. A breadth-first search finds the shortest chain.

use std::collections::{BTreeMap, BTreeSet};

use super::balance::MOVES_MAX;
use super::election::{Elector, Preference};
use crate::cluster::metadata::Partition;
use crate::cluster::placement::{Candidates, WeightedLoad};
use crate::ids::{DiskId, PartitionId};

/// One step may transfer one in this many of the cluster's partitions. A restarted node so gets its
/// leaderships back in the same time however many partitions there are.
const PARTITIONS_PER_TRANSFER: usize = 25;

/// The transfer of one partition's leadership.
#[derive(Clone, Copy, Debug)]
struct Transfer {
    partition: PartitionId,
    from: DiskId,
    to: DiskId,
}

/// Plans the leadership transfers of one rebalancing step.
pub(super) struct LeaderBalancer<'a> {
    elector: &'a Elector<'a>,
    /// Whether a node may get more leaderships.
    may_take: &'a dyn Fn(DiskId) -> bool,
    /// The number of partitions that each node leads, including the planned transfers.
    loads: BTreeMap<DiskId, WeightedLoad>,
    led: BTreeMap<DiskId, Vec<&'a Partition>>,
    preferences: BTreeMap<PartitionId, Preference>,
}

impl<'a> LeaderBalancer<'a> {
    pub(super) fn of(
        elector: &'a Elector<'a>,
        candidates: &Candidates,
        may_take: &'a dyn Fn(DiskId) -> bool,
    ) -> Self {
        let loads =
            crate::cluster::metadata::unpinned_leads(elector.view, candidates, elector.pins);
        let mut led: BTreeMap<DiskId, Vec<&Partition>> = BTreeMap::new();
        let unpinned =
            elector.view.partitions.values().filter(|one| !elector.pins.contains(one.id));
        for partition in unpinned.filter(|one| !elector.is_unhealthy(one)) {
            led.entry(partition.leader).or_default().push(partition);
        }
        Self { elector, may_take, loads, led, preferences: BTreeMap::new() }
    }

    /// Returns the transfers of one step; none if the balance cannot improve.
    pub(super) fn plan(mut self) -> BTreeMap<PartitionId, Preference> {
        let limit = self.elector.view.partitions.len() / PARTITIONS_PER_TRANSFER;
        if limit > MOVES_MAX {
            self.plan_direct_transfers(limit);
        }
        while let Some(transfers) = self.next_chain()
            && self.preferences.len() + transfers.len() <= MOVES_MAX
        {
            transfers.into_iter().for_each(|transfer| self.add(transfer));
        }
        self.preferences
    }

    /// Plans up to `limit` transfers from nodes above the mean load to nodes below it. This takes
    /// one pass over the partitions, where each chain takes a pass of its own.
    fn plan_direct_transfers(&mut self, limit: usize) {
        let held: u128 = self.loads.values().map(|load| u128::from(load.held)).sum();
        let weight: u128 = self.loads.values().map(|load| u128::from(load.weight)).sum();
        let share = |load: &WeightedLoad| held * u128::from(load.weight) / weight.max(1);
        let transfers: Vec<Transfer> =
            self.loads.keys().flat_map(|from| self.transfers_from(*from)).collect();
        for transfer in transfers {
            if self.preferences.len() == limit {
                break;
            }
            let source = &self.loads[&transfer.from];
            let target = &self.loads[&transfer.to];
            if u128::from(source.held) > share(source)
                && u128::from(target.held) < share(target)
                && !self.preferences.contains_key(&transfer.partition)
            {
                self.add(transfer);
            }
        }
    }

    fn add(&mut self, Transfer { partition, from, to }: Transfer) {
        self.loads.entry(from).and_modify(|load| load.held -= 1);
        self.loads.entry(to).and_modify(|load| load.held += 1);
        self.preferences
            .insert(partition, Preference { leader: Some(to), ..Preference::default() });
    }

    /// Returns the next chain of leadership transfers, starting at the most loaded node that can
    /// shed a leadership.
    fn next_chain(&self) -> Option<Vec<Transfer>> {
        let least = self.loads.iter().filter(|(disk, _)| (self.may_take)(**disk));
        let least = *least.map(|(_, load)| load).min_by(|a, b| a.compare(b))?;
        let mut sources: Vec<_> = self.loads.iter().map(|(disk, load)| (*disk, *load)).collect();
        sources.retain(|(_, source_load)| source_load.may_give_to(&least));
        sources.sort_by(|(a, one), (b, other)| other.compare(one).then(a.cmp(b)));
        let mut dead_ends = BTreeSet::new();
        sources.into_iter().find_map(|(from, load)| self.shortest_chain(from, load, &mut dead_ends))
    }

    /// Returns the shortest chain of transfers from `first` to a less loaded node. Ties go to the
    /// least loaded destination.
    ///
    /// `dead_ends` has the nodes that failed searches from more loaded nodes reached. A search
    /// from one of them would fail too, after another pass over all partitions.
    fn shortest_chain(
        &self,
        first: DiskId,
        source_load: WeightedLoad,
        dead_ends: &mut BTreeSet<DiskId>,
    ) -> Option<Vec<Transfer>> {
        if dead_ends.contains(&first) {
            return None;
        }
        let mut predecessors = BTreeMap::new();
        let mut reached = vec![first];
        while !reached.is_empty() {
            let mut next = Vec::new();
            for transfer in reached.into_iter().flat_map(|from| self.transfers_from(from)) {
                if transfer.to != first && !predecessors.contains_key(&transfer.to) {
                    predecessors.insert(transfer.to, transfer);
                    next.push(transfer.to);
                }
            }
            let accepts = |disk: &&DiskId| source_load.may_give_to(&self.loads[disk]);
            let order = |a: &&DiskId, b: &&DiskId| {
                self.loads[a].compare(&self.loads[b]).then_with(|| a.cmp(b))
            };
            if let Some(last) = next.iter().filter(accepts).min_by(order) {
                let to = |disk: &DiskId| predecessors.get(disk).copied();
                return Some(
                    std::iter::successors(to(last), |transfer| to(&transfer.from)).collect(),
                );
            }
            reached = next;
        }
        dead_ends.extend(predecessors.into_keys());
        None
    }

    /// Returns all possible transfers away from a node.
    fn transfers_from(&self, from: DiskId) -> impl Iterator<Item = Transfer> {
        let free = self.led.get(&from).into_iter().flatten();
        let free = free.filter(|partition| !self.preferences.contains_key(&partition.id));
        free.flat_map(move |partition| {
            let accepts = |to: &DiskId| {
                let may = self.loads.contains_key(to) && (self.may_take)(*to);
                *to != from && may && self.elector.is_in_sync(partition, *to)
            };
            let targets = partition.replicas.iter().copied().filter(accepts);
            let transfers = targets.map(|to| Transfer { partition: partition.id, from, to });
            transfers.collect::<Vec<_>>()
        })
    }
}
