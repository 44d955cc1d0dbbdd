//! Cluster bootstrap: decides which of several empty nodes creates the cluster. At most one does,
//! and only after all of its seeds have reported that they have no cluster either.
//!
//! A node's *set* is the disk ids of its seeds plus its own. A node bootstraps when every member of
//! the set has responded, during this boot, that it has no cluster and has the same set, and the
//! node's own id is the lowest. If two nodes with overlapping sets both bootstrapped, they would
//! have the same set and so the same lowest id. The seed layouts "each lists all", "each lists the
//! others" and "all list the first" therefore each create exactly one cluster.
//!
//! A node that has ever belonged to a cluster never bootstraps.

use core::net::SocketAddr;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{ClusterId, DiskId};
use crate::zoo::{Bug, planted};

/// The maximum number of seeds of a node.
pub const SEEDS_MAX: usize = 64;

/// The number of rounds in which seeds are queried before a forced bootstrap (`--found`) goes ahead
/// without them. An unresponsive seed may belong to a cluster and only be slow.
const TOLD_AFTER: u32 = 5;

/// The request that a node without a cluster sends to its seeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeedQuestion {
    /// The sender.
    pub disk: DiskId,
}

/// A seed's response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeedAnswer {
    /// The responding node.
    pub disk: DiskId,
    /// The seed's cluster, if it has one.
    pub cluster: Option<ClusterId>,
    /// The seed's set, if it has no cluster and all of its own seeds have responded.
    pub set: Option<BTreeSet<DiskId>>,
}

/// The next step for a node without a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Bootstrap a new cluster.
    Found,
    /// Join the cluster of this seed.
    Join(SocketAddr),
    /// Query the seeds again.
    Wait(Waiting),
}

/// The reason why a node can neither bootstrap nor join yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// These seeds have not responded.
    Silent(Vec<SocketAddr>),
    /// This seed has a different set, or is still waiting for its own seeds.
    Differs(SocketAddr),
    /// This seed has a lower disk id, so this node does not bootstrap.
    Lower(SocketAddr),
    /// A seed name has not resolved to an address yet.
    Unresolved,
}

/// The bootstrap state of a node without a cluster.
#[derive(Clone, Debug)]
pub struct Founding {
    me: DiskId,
    seeds: BTreeSet<SocketAddr>,
    /// The latest response of each seed during this boot. Bounded by the number of seeds.
    answers: BTreeMap<SocketAddr, SeedAnswer>,
    /// The seed through which joining last failed.
    turned_away: Option<SocketAddr>,
    /// Whether the operator forces the bootstrap despite unresponsive seeds.
    is_told: bool,
    /// The number of completed query rounds.
    rounds: u32,
    /// Whether a seed name has no address. It counts as an unresponsive seed.
    has_unresolved: bool,
}

impl Founding {
    /// Creates the state of an empty node. With `is_forced` the node bootstraps even if seeds stay
    /// unresponsive.
    #[must_use]
    pub fn new(me: DiskId, seeds: BTreeSet<SocketAddr>, is_told: bool) -> Self {
        let (answers, has_unresolved) = (BTreeMap::new(), false);
        Self { me, seeds, answers, turned_away: None, is_told, rounds: 0, has_unresolved }
    }

    /// Replaces the seeds after their names were resolved again.
    pub fn set_seeds(&mut self, seeds: BTreeSet<SocketAddr>, has_unresolved: bool) {
        self.answers.retain(|seed, _| seeds.contains(seed));
        (self.seeds, self.has_unresolved) = (seeds, has_unresolved);
    }

    /// Returns the seeds to query.
    pub fn seeds(&self) -> impl Iterator<Item = SocketAddr> + '_ {
        self.seeds.iter().copied()
    }

    /// Returns the request to send to the seeds.
    #[must_use]
    pub fn question(&self) -> SeedQuestion {
        SeedQuestion { disk: self.me }
    }

    /// Returns the response to other nodes' requests. A forced node reports no set, so that no
    /// other node bootstraps on the strength of its agreement.
    #[must_use]
    pub fn answer(&self) -> SeedAnswer {
        let set = self.set().filter(|_| !self.is_told);
        SeedAnswer { disk: self.me, cluster: None, set }
    }

    /// Records the end of a round: all seeds were queried and had time to respond.
    pub fn asked(&mut self) {
        self.rounds = self.rounds.saturating_add(1);
    }

    /// Records a seed's response. Responses from other addresses are ignored.
    pub fn answered(&mut self, seed: SocketAddr, answer: SeedAnswer) {
        if self.seeds.contains(&seed) {
            self.answers.insert(seed, answer);
        }
    }

    /// Records that joining through `seed` failed: it is down, has left, or does not know the
    /// leader. The next attempt uses the next seed that has a cluster.
    pub fn turned_away(&mut self, seed: SocketAddr) {
        self.turned_away = Some(seed);
    }

    /// The disk ids of the seeds and of this node; `None` until all seeds have responded.
    fn set(&self) -> Option<BTreeSet<DiskId>> {
        if self.has_unresolved {
            return None;
        }
        let silence =
            |seed: &&SocketAddr| !planted(Bug::FoundsInSilence) || self.answers.contains_key(seed);
        let counted = self.seeds.iter().filter(silence);
        let behind = counted.map(|seed| self.answers.get(seed).map(|said| said.disk));
        behind.chain([Some(self.me)]).collect()
    }

    /// Decides the next step from the responses so far.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let belongs = |(_, answer): &(&SocketAddr, &SeedAnswer)| answer.cluster.is_some();
        let mut members = self.answers.iter().filter(belongs).map(|(seed, _)| *seed);
        let next = members.clone().find(|seed| Some(*seed) > self.turned_away);
        if let Some(seed) = next.or_else(|| members.next()) {
            return Verdict::Join(seed);
        }
        if self.is_told && self.rounds >= TOLD_AFTER {
            return Verdict::Found;
        }
        if self.has_unresolved {
            return Verdict::Wait(Waiting::Unresolved);
        }
        let Some(set) = self.set() else {
            let silent = self.seeds.iter().filter(|seed| !self.answers.contains_key(seed));
            return Verdict::Wait(Waiting::Silent(silent.copied().collect()));
        };
        // A node that lists itself as a seed ignores its own response.
        let others = || self.answers.iter().filter(|(_, answer)| answer.disk != self.me);
        if let Some((&seed, _)) = others().find(|(_, answer)| answer.set.as_ref() != Some(&set)) {
            return Verdict::Wait(Waiting::Differs(seed));
        }
        match others().find(|(_, answer)| answer.disk < self.me) {
            Some((&seed, _)) => Verdict::Wait(Waiting::Lower(seed)),
            None => Verdict::Found,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::FileFailurePersistence;

    use super::*;

    const REGRESSIONS: &str =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../proptest-regressions/founding.txt");

    fn address(number: usize) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, number as u8], 7_946))
    }

    /// Nodes that query each other, one request at a time.
    struct World {
        nodes: Vec<Node>,
        clusters: usize,
    }

    struct Node {
        disk: DiskId,
        founding: Founding,
        cluster: Option<ClusterId>,
    }

    impl World {
        fn new(disks: &[u128], seeds: impl Fn(usize) -> Vec<usize>) -> Self {
            let node = |(at, disk): (usize, &u128)| {
                let disk = DiskId(*disk);
                let seeds = seeds(at).into_iter().map(address).collect();
                Node { disk, founding: Founding::new(disk, seeds, false), cluster: None }
            };
            Self { nodes: disks.iter().enumerate().map(node).collect(), clusters: 0 }
        }

        /// Node `at` queries `seed` and acts on the resulting decision.
        fn ask(&mut self, at: usize, seed: usize) {
            let asked = &self.nodes[seed];
            let answer = match asked.cluster {
                Some(_) => SeedAnswer { disk: asked.disk, cluster: asked.cluster, set: None },
                None => asked.founding.answer(),
            };
            let node = &mut self.nodes[at];
            if node.cluster.is_some() {
                return;
            }
            node.founding.answered(address(seed), answer.clone());
            match node.founding.verdict() {
                Verdict::Found => {
                    self.clusters += 1;
                    node.cluster = Some(ClusterId(self.clusters as u128));
                }
                Verdict::Join(_) => node.cluster = answer.cluster.or(node.cluster),
                Verdict::Wait(_) => {}
            }
        }

        /// Has every node query all its seeds, for enough rounds to converge.
        fn settle(&mut self) {
            for _ in 0..2 * self.nodes.len() + 2 {
                for at in 0..self.nodes.len() {
                    for seed in 0..self.nodes.len() {
                        if self.nodes[at].founding.seeds.contains(&address(seed)) {
                            self.ask(at, seed);
                        }
                    }
                }
            }
        }
    }

    /// The seed list of node `at` in each of the common layouts.
    fn listed(style: usize, at: usize, count: usize) -> Vec<usize> {
        match style {
            0 => (0..count).collect(),
            1 => (0..count).filter(|other| *other != at).collect(),
            _ => vec![0],
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            failure_persistence: Some(Box::new(FileFailurePersistence::Direct(REGRESSIONS))),
            ..ProptestConfig::default()
        })]

        #[test]
        fn exactly_one_cluster_is_founded_in_whatever_order_they_ask(
            disks in prop::collection::btree_set(1_u128..1_000, 2..7),
            style in 0_usize..3,
            order in prop::collection::vec((0_usize..7, 0_usize..7), 0..200),
            rotate in 0_usize..7,
        ) {
            let mut disks: Vec<u128> = disks.into_iter().collect();
            let count = disks.len();
            disks.rotate_left(rotate % count);
            let mut world = World::new(&disks, |at| listed(style, at, count));
            for (at, seed) in order {
                let (at, seed) = (at % count, seed % count);
                if listed(style, at, count).contains(&seed) {
                    world.ask(at, seed);
                    prop_assert!(world.clusters <= 1);
                }
            }
            world.settle();
            prop_assert_eq!(world.clusters, 1);
            let first = world.nodes[0].cluster;
            prop_assert!(world.nodes.iter().all(|node| node.cluster == first));
        }

        #[test]
        fn nodes_that_know_of_each_other_never_found_two(
            lists in prop::collection::vec(prop::collection::btree_set(0_usize..5, 1..5), 5),
            order in prop::collection::vec((0_usize..5, 0_usize..5), 0..300),
        ) {
            // The seed lists are arbitrary. Two nodes may both bootstrap only if neither lists the
            // other.
            let mut world = World::new(&[3, 1, 4, 2, 5], |at| lists[at].iter().copied().collect());
            let mut founders: Vec<usize> = Vec::new();
            for (at, seed) in order {
                let before = world.clusters;
                if lists[at].contains(&seed) {
                    world.ask(at, seed);
                }
                if world.clusters > before {
                    for other in &founders {
                        prop_assert!(!lists[at].contains(other) && !lists[*other].contains(&at));
                    }
                    founders.push(at);
                }
            }
        }
    }

    #[test]
    fn a_silent_seed_stops_the_founding_and_is_named() {
        let seeds = [address(1), address(2)];
        let mut founding = Founding::new(DiskId(1), seeds.into(), false);
        let set = Some(BTreeSet::from([DiskId(1), DiskId(2)]));
        founding.answered(seeds[0], SeedAnswer { disk: DiskId(2), cluster: None, set });
        assert_eq!(founding.verdict(), Verdict::Wait(Waiting::Silent(vec![seeds[1]])));
        let mut told = Founding { is_told: true, ..founding.clone() };
        for _ in 0..TOLD_AFTER {
            assert_eq!(told.verdict(), founding.verdict(), "the seed may only be slow");
            told.asked();
        }
        assert_eq!(told.verdict(), Verdict::Found);
        let cluster = Some(ClusterId(1));
        founding.answered(seeds[1], SeedAnswer { disk: DiskId(3), cluster, set: None });
        assert_eq!(founding.verdict(), Verdict::Join(seeds[1]));
    }

    #[test]
    fn who_is_turned_away_asks_the_next_one() {
        let seeds: BTreeSet<_> = [1, 2, 3].map(address).into();
        let mut founding = Founding::new(DiskId(9), seeds, false);
        for (number, cluster) in [(1, Some(ClusterId(7))), (2, None), (3, Some(ClusterId(7)))] {
            let answer = SeedAnswer { disk: DiskId(number), cluster, set: None };
            founding.answered(address(number as usize), answer);
        }
        for expected in [1, 3, 1, 3] {
            assert_eq!(founding.verdict(), Verdict::Join(address(expected)));
            founding.turned_away(address(expected));
        }
    }

    #[test]
    fn unresolved_name_blocks_bootstrap_but_not_joining() {
        let mut founding = Founding::new(DiskId(1), BTreeSet::new(), false);
        founding.set_seeds(BTreeSet::new(), true);
        assert_eq!(founding.verdict(), Verdict::Wait(Waiting::Unresolved));
        assert_eq!(founding.answer().set, None);
        founding.set_seeds([address(2)].into(), true);
        let cluster = Some(ClusterId(7));
        founding.answered(address(2), SeedAnswer { disk: DiskId(2), cluster, set: None });
        assert_eq!(founding.verdict(), Verdict::Join(address(2)));
        founding.set_seeds([address(3)].into(), false);
        assert_eq!(founding.verdict(), Verdict::Wait(Waiting::Silent(vec![address(3)])));
    }

    #[test]
    fn a_node_without_seeds_founds() {
        assert_eq!(Founding::new(DiskId(1), BTreeSet::new(), false).verdict(), Verdict::Found);
    }
}
