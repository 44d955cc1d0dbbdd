//! The loads of nodes, for comparing whole sets of them.
//!
//! Moving a partition changes several nodes at once, so no single pair of nodes decides whether the
//! move helps. The measure is the sum of all nodes' squared loads, divided by their weights. It is
//! lowest when the loads are even, and every move has to lower it, so no placement recurs.

use super::Candidates;

/// The level of one replica on a node of weight 1.
const SCALE: u64 = 1 << 32;

/// The *level* of each node: its load divided by its weight. A node is its index in the candidates.
pub(super) struct SetLoads {
    /// The level of one replica on each node.
    units: Vec<u64>,
    levels: Vec<u64>,
}

impl SetLoads {
    /// Takes the weights from the candidates, and the loads from `held`.
    pub(super) fn new(candidates: &Candidates, held: impl Fn(usize) -> u64) -> Self {
        let weights = candidates.nodes().iter().map(|node| u64::from(node.weight.max(1)));
        let units: Vec<u64> = weights.map(|weight| SCALE / weight).collect();
        let levels = units.iter().enumerate().map(|(node, unit)| unit * held(node)).collect();
        Self { units, levels }
    }

    pub(super) fn level(&self, node: usize) -> u64 {
        self.levels[node]
    }

    /// Returns a node's level with one more replica.
    pub(super) fn next_level(&self, node: usize) -> u64 {
        self.levels[node] + self.units[node]
    }

    pub(super) fn mean_level(&self) -> u64 {
        self.levels.iter().sum::<u64>() / self.levels.len().max(1) as u64
    }

    /// Returns the sum of the members' levels.
    pub(super) fn of_set(&self, set: &[usize]) -> u64 {
        set.iter().map(|node| self.levels[*node]).sum()
    }

    /// Returns by how much the nodes that a partition would leave are above those that it would
    /// join, after it has joined them. The move helps if this is not zero.
    pub(super) fn gain(&self, from: &[usize], to: &[usize]) -> u64 {
        let leaving: u64 = without(from, to).map(|node| self.level(node)).sum();
        leaving.saturating_sub(without(to, from).map(|node| self.next_level(node)).sum())
    }

    /// Returns the number of partitions whose move would make two sets even.
    pub(super) fn evening_count(&self, from: &[usize], to: &[usize]) -> u64 {
        let changing = without(from, to).chain(without(to, from));
        let step: u64 = changing.map(|node| self.units[node]).sum();
        self.of_set(from).saturating_sub(self.of_set(to)) / step.max(1)
    }

    /// Moves `count` partitions from some nodes to others.
    pub(super) fn transfer(&mut self, from: &[usize], to: &[usize], count: u64) {
        to.iter().for_each(|node| self.levels[*node] += self.units[*node] * count);
        from.iter().for_each(|node| self.levels[*node] -= self.units[*node] * count);
    }
}

/// Returns the members of `set` that are not in `other`.
pub(super) fn without<'a, T: Copy + PartialEq>(
    set: &'a [T],
    other: &'a [T],
) -> impl Iterator<Item = T> + 'a {
    set.iter().copied().filter(|member| !other.contains(member))
}
