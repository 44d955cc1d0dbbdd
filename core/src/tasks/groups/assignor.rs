//! The sticky assignor: divides a group's partitions evenly, and moves as few as possible.

use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Assigns each partition to one member, given the partitions that each member has now. The result
/// has one sorted list per member, in the order of `current`.
///
/// The members' counts differ by at most one, and no assignment with that property moves fewer
/// partitions. Partitions are given up and handed out at even intervals, so that each topic tends
/// to be spread over the members too.
#[must_use]
pub fn assign<P: Copy + Ord>(partitions: &BTreeSet<P>, current: &[&[P]]) -> Vec<Vec<P>> {
    if current.is_empty() {
        return Vec::new();
    }
    let mut free = partitions.clone();
    let mut assigned: Vec<Vec<P>> = current
        .iter()
        .map(|owned| owned.iter().copied().filter(|partition| free.remove(partition)).collect())
        .collect();

    // The members that hold the most get the larger quota. The sort is stable: the earlier wins.
    let quota = partitions.len() / current.len();
    let larger = partitions.len() % current.len();
    let mut ranked: Vec<usize> = (0..current.len()).collect();
    ranked.sort_by_key(|&member| Reverse(assigned[member].len()));
    let mut short = Vec::new();
    for (rank, member) in ranked.into_iter().enumerate() {
        let quota = quota + usize::from(rank < larger);
        let owned = &mut assigned[member];
        if owned.len() > quota {
            free.extend(take_surplus(owned, quota));
        } else if owned.len() < quota {
            short.push((member, quota));
        }
    }
    while !short.is_empty() {
        short.retain(|&(member, quota)| {
            let partition = free.pop_first().expect("the quotas add up to the partition count");
            assigned[member].push(partition);
            assigned[member].len() < quota
        });
    }
    assigned.iter_mut().for_each(|owned| owned.sort_unstable());
    assigned
}

/// Shortens `owned` to `quota` evenly spaced partitions, and returns the others.
fn take_surplus<P>(owned: &mut Vec<P>, quota: usize) -> Vec<P> {
    let count = owned.len();
    let mut position = 0;
    let is_surplus = |_: &mut P| {
        position += 1;
        // This quotient rises from 0 to `quota` in even steps. A partition stays where it rises.
        position * quota / count == (position - 1) * quota / count
    };
    owned.extract_if(.., is_surplus).collect()
}
