//! Describes the links that faults have cut. A fault names its victims only by a random number.

use std::collections::{BTreeMap, BTreeSet};

/// The cut links between machines, each from a sender to a receiver.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CutLinks(pub(crate) BTreeSet<(usize, usize)>);

impl CutLinks {
    /// Returns the machines that have lost the most links: the isolated one, or the smaller side.
    pub(super) fn victims(&self) -> Vec<usize> {
        let mut counts = BTreeMap::<usize, usize>::new();
        for machine in self.0.iter().flat_map(|&(from, to)| [from, to]) {
            *counts.entry(machine).or_default() += 1;
        }
        let most = counts.values().max().copied();
        counts.into_iter().filter(|(_, count)| Some(*count) == most).map(|(one, _)| one).collect()
    }

    pub(crate) fn describe(&self) -> String {
        let link = |&(from, to): &(usize, usize)| match self.0.contains(&(to, from)) {
            true => (from < to).then(|| format!("{from}↔{to}")),
            false => Some(format!("{from}→{to}")),
        };
        match Vec::from_iter(self.0.iter().filter_map(link)).join(", ") {
            links if links.is_empty() => "no link is cut".to_owned(),
            links => format!("cut links: {links}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn isolated_machine_is_the_victim() {
        let cuts = CutLinks([(0, 1), (1, 0), (2, 1)].into());
        assert_eq!(cuts.describe(), "cut links: 0↔1, 2→1");
        assert_eq!(cuts.victims(), [1]);
        assert_eq!(CutLinks::default().describe(), "no link is cut");
    }
}
