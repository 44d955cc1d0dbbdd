//! Adapts the copysets of one kind to the current nodes.
//!
//! The sets are placed much like partitions: across zones, and so that each node is in its share of
//! them. With equal nodes in equal zones, that is all. Otherwise rounding puts some nodes into more
//! sets than others. Uneven numbers of partitions in the sets make up for a part of that, and a few
//! more sets for the rest.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::copysets::Copyset;
use super::set_loads::SetLoads;
use super::{Candidates, WeightedLoad};

/// The number of sets with which one tries to exchange a member.
const EXCHANGE_PARTNERS_MAX: usize = 32;
/// The number of imagined partitions in each set when the balance is estimated.
const PARTITIONS_PER_SET: u64 = 256;
/// The number of times that all sets pass imagined partitions on before the balance is judged.
const EVENING_ROUNDS: usize = 8;
/// A set is added if its nodes would otherwise be this far below the others, in percent.
const SHORTFALL_PERCENT_MAX: u64 = 4;

/// The sets of one kind while they change. A node is its index in the candidates.
pub(super) struct CopysetPlanner<'a> {
    nodes: &'a Candidates,
    /// A number for the zone of each node.
    zones: Vec<usize>,
    size: usize,
    sets: Vec<Vec<usize>>,
    /// Whether each set differs from the former one, so that it may hold no data yet.
    is_changed: Vec<bool>,
    /// The sets that each node is in.
    sets_of: Vec<Vec<usize>>,
    /// The former sets that are still complete, but were too many.
    spare: Vec<Vec<usize>>,
}

impl<'a> CopysetPlanner<'a> {
    /// Starts from the former sets, without the members that are no longer among `nodes`.
    pub(super) fn new(nodes: &'a Candidates, size: usize, former: &[Copyset]) -> Self {
        let mut numbers = BTreeMap::new();
        let zones = nodes.nodes().iter().map(|node| {
            let next = numbers.len();
            *numbers.entry(node.zone.as_str()).or_insert(next)
        });
        let mut planner = Self {
            nodes,
            zones: zones.collect(),
            size,
            sets: Vec::new(),
            is_changed: Vec::new(),
            sets_of: Vec::new(),
            spare: Vec::new(),
        };
        let survivors = |set: &Copyset| -> Vec<usize> {
            set.iter().filter_map(|disk| nodes.index_of(*disk)).take(size).collect()
        };
        planner.sets = former.iter().map(survivors).filter(|set| !set.is_empty()).collect();
        planner
    }

    /// Makes `count` complete sets that span the zones, and share the nodes evenly.
    pub(super) fn resized(mut self, count: usize) -> Self {
        self.drop_sets_beyond(count);
        self.sets.resize(count, Vec::new());
        self.is_changed = vec![false; count];
        self.sets_of = vec![Vec::new(); self.zones.len()];
        for (set, members) in self.sets.iter().enumerate() {
            members.iter().for_each(|node| self.sets_of[*node].push(set));
        }
        for set in 0..count {
            while self.sets[set].len() < self.size {
                let best = self.best_member(&self.sets[set]);
                self.add(set, best);
            }
            self.spread_over_zones(set);
        }
        while self.even_out_memberships() {}
        for set in 0..count {
            while self.is_changed[set] && self.exchange_familiar_member(set) {}
        }
        self
    }

    /// Adds sets of the least loaded nodes, until the sets allow nearly the same balance as any
    /// placement would.
    pub(super) fn with_sets_for_balance(mut self) -> Self {
        let memberships = |node: usize| self.sets_of[node].len() as u64 * PARTITIONS_PER_SET;
        let mut loads = SetLoads::new(self.nodes, memberships);
        let mut counts = vec![PARTITIONS_PER_SET; self.sets.len()];
        let total: u64 = counts.iter().sum();
        let tolerance = loads.mean_level() * self.size as u64 * SHORTFALL_PERCENT_MAX / 100;
        // A perfect balance never takes more sets than there are nodes.
        for _ in 0..self.zones.len() {
            (0..EVENING_ROUNDS).for_each(|_| even_out_counts(&self.sets, &mut counts, &mut loads));
            let weighted = self.sets.iter().zip(&counts);
            let sum =
                weighted.map(|(set, count)| u128::from(loads.of_set(set)) * u128::from(*count));
            let usual = (sum.sum::<u128>() / u128::from(total)) as u64;
            let is_wanted = |set: &Vec<usize>| loads.of_set(set) + tolerance < usual;

            // A former set still has its partitions, so it costs no copies.
            let spare = self.spare.iter().filter(|set| self.is_spread(set));
            let spare = spare.min_by_key(|set| loads.of_set(set)).cloned().filter(is_wanted);
            let Some(set) = spare.or_else(|| Some(self.lightest_set(&loads)).filter(is_wanted))
            else {
                break;
            };
            self.sets.push(set);
            counts.push(0);
        }
        let mut counts = counts.into_iter();
        self.sets.retain(|_| counts.next() != Some(0));
        self
    }

    pub(super) fn finish(self) -> Vec<Copyset> {
        let disk = |node: &usize| self.nodes.nodes()[*node].disk;
        self.sets.iter().map(|set| set.iter().map(disk).collect()).collect()
    }

    /// Drops the sets whose members are in the most others, and then those that lost the most.
    fn drop_sets_beyond(&mut self, count: usize) {
        let mut loads = SetLoads::new(self.nodes, |_| 0);
        self.sets.iter().for_each(|set| loads.transfer(&[], set, 1));
        while self.sets.len() > count {
            let redundancy =
                |set: &[usize]| (loads.of_set(set) / set.len() as u64, Reverse(set.len()));
            let worst = (0..self.sets.len()).max_by_key(|set| redundancy(&self.sets[*set]));
            let dropped = self.sets.remove(worst.expect("there is a set"));
            loads.transfer(&dropped, &[], 1);
            if dropped.len() == self.size {
                self.spare.push(dropped);
            }
        }
    }

    /// Returns the node that best completes these members: by its zone, by its number of sets, and
    /// then by how few sets it already shares with them.
    fn best_member(&self, members: &[usize]) -> usize {
        let others = (0..self.zones.len()).filter(|node| !members.contains(node));
        let with_one_more =
            |node| WeightedLoad { held: self.load(node).held + 1, ..self.load(node) };
        let best = others.min_by(|&a, &b| {
            let by_zone = self.crowding(members, a).cmp(&self.crowding(members, b));
            by_zone
                .then_with(|| with_one_more(a).compare(&with_one_more(b)))
                .then_with(|| self.familiarity(members, a).cmp(&self.familiarity(members, b)))
        });
        best.expect("a set is smaller than the cluster")
    }

    /// Replaces members that share a zone while another zone has fewer.
    fn spread_over_zones(&mut self, set: usize) {
        while let Some(crowded) = self.needlessly_crowded(&self.sets[set]) {
            self.remove(set, crowded);
            let best = self.best_member(&self.sets[set]);
            self.add(set, best);
        }
    }

    fn is_spread(&self, members: &[usize]) -> bool {
        self.needlessly_crowded(members).is_none()
    }

    /// Returns the member to replace first, if a node outside the set is in a less used zone.
    fn needlessly_crowded(&self, members: &[usize]) -> Option<usize> {
        let crowded = members.iter().copied().max_by(|&a, &b| {
            let by_zone = self.crowding(members, a).cmp(&self.crowding(members, b));
            by_zone.then_with(|| self.load(a).compare(&self.load(b)))
        })?;
        let crowding = self.crowding(members, crowded);
        let mut others = (0..self.zones.len()).filter(|node| !members.contains(node));
        (crowding > 0 && others.any(|node| self.crowding(members, node) < crowding))
            .then_some(crowded)
    }

    /// Gives each node one membership of a node that has more. Returns whether any has moved.
    fn even_out_memberships(&mut self) -> bool {
        let mut order: Vec<usize> = (0..self.zones.len()).collect();
        order.sort_by(|a, b| self.load(*a).compare(&self.load(*b)));
        let mut has_moved = false;
        for &to in &order {
            let richer = order.iter().rev().copied();
            let richer = richer.filter(|from| self.load(*from).may_give_to(&self.load(to)));
            let options =
                richer.flat_map(|from| self.sets_of[from].iter().map(move |set| (from, *set)));
            let best = options.filter(|&(from, set)| self.fits(set, from, to)).min_by(|a, b| {
                let cost =
                    |set: usize| (self.familiarity(&self.sets[set], to), !self.is_changed[set]);
                self.load(b.0).compare(&self.load(a.0)).then_with(|| cost(a.1).cmp(&cost(b.1)))
            });
            if let Some((from, set)) = best {
                self.remove(set, from);
                self.add(set, to);
                has_moved = true;
            }
        }
        has_moved
    }

    /// Exchanges a member with another set, so that fewer pairs of nodes share several sets. A
    /// failed node's work then spreads over more nodes. Returns whether it found such an exchange.
    fn exchange_familiar_member(&mut self, set: usize) -> bool {
        let count = self.sets.len();
        let partners = (1..count).map(|step| (set + step) % count).take(EXCHANGE_PARTNERS_MAX);
        for ours in self.sets[set].clone() {
            // It shares this very set with each other member.
            if self.familiarity(&self.sets[set], ours) < self.size {
                continue;
            }
            for other in partners.clone() {
                for theirs in self.sets[other].clone() {
                    if self.try_exchange([set, other], [ours, theirs]) {
                        return true;
                    }
                }
            }
        }
        false
    }

    /// Exchanges a member of each of two sets, if that fits their zones and makes them less alike.
    fn try_exchange(&mut self, sets: [usize; 2], members: [usize; 2]) -> bool {
        let [ours, theirs] = members;
        if !self.fits(sets[0], ours, theirs) || !self.fits(sets[1], theirs, ours) {
            return false;
        }
        let was_changed = self.is_changed[sets[1]];
        self.remove(sets[0], ours);
        self.remove(sets[1], theirs);
        let familiarity = |planner: &Self, nodes: [usize; 2]| {
            let with = |at: usize| planner.familiarity(&planner.sets[sets[at]], nodes[at]);
            with(0) + with(1)
        };
        let is_better = familiarity(self, [theirs, ours]) < familiarity(self, members);
        let [first, second] = if is_better { [theirs, ours] } else { members };
        self.add(sets[0], first);
        self.add(sets[1], second);
        self.is_changed[sets[1]] = was_changed || is_better;
        is_better
    }

    /// Returns the least loaded nodes that span the zones.
    fn lightest_set(&self, loads: &SetLoads) -> Vec<usize> {
        let mut members = Vec::new();
        for _ in 0..self.size {
            let others = (0..self.zones.len()).filter(|node| !members.contains(node));
            let best =
                others.min_by_key(|node| (self.crowding(&members, *node), loads.level(*node)));
            members.extend(best);
        }
        members
    }

    /// Returns whether `to` can take the place of `from` in a set without crowding a zone.
    fn fits(&self, set: usize, from: usize, to: usize) -> bool {
        let members = &self.sets[set];
        !members.contains(&to)
            && (self.zones[from] == self.zones[to]
                || self.crowding(members, to) <= self.crowding(members, from))
    }

    /// Returns the number of other members in the zone of `node`.
    fn crowding(&self, members: &[usize], node: usize) -> usize {
        let is_neighbour =
            |other: &&usize| **other != node && self.zones[**other] == self.zones[node];
        members.iter().filter(is_neighbour).count()
    }

    /// Returns how often `node` is in a set with one of the other members.
    fn familiarity(&self, members: &[usize], node: usize) -> usize {
        let mates = self.sets_of[node].iter().flat_map(|set| &self.sets[*set]);
        mates.filter(|mate| **mate != node && members.contains(mate)).count()
    }

    /// Returns the number of a node's sets, and its weight.
    fn load(&self, node: usize) -> WeightedLoad {
        WeightedLoad {
            held: self.sets_of[node].len() as u64,
            weight: self.nodes.nodes()[node].weight,
        }
    }

    fn add(&mut self, set: usize, node: usize) {
        self.sets[set].push(node);
        self.sets_of[node].push(set);
        self.is_changed[set] = true;
    }

    fn remove(&mut self, set: usize, node: usize) {
        self.sets[set].retain(|member| *member != node);
        self.sets_of[node].retain(|other| *other != set);
    }
}

/// Pairs the most loaded sets with the least loaded ones, and makes each pair even. `counts` has
/// the number of partitions in each set.
fn even_out_counts(sets: &[Vec<usize>], counts: &mut [u64], loads: &mut SetLoads) {
    let mut order: Vec<usize> = (0..sets.len()).collect();
    order.sort_by_cached_key(|set| loads.of_set(&sets[*set]));
    let sources: Vec<usize> = order.iter().rev().copied().filter(|set| counts[*set] > 0).collect();
    for (from, to) in sources.into_iter().zip(order) {
        let count = loads.evening_count(&sets[from], &sets[to]).min(counts[from]);
        loads.transfer(&sets[from], &sets[to], count);
        counts[from] -= count;
        counts[to] += count;
    }
}
