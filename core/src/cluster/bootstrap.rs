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
use crate::zoo::is_planted;

/// The maximum number of seeds of a node.
pub const SEEDS_MAX: usize = 64;

/// The number of rounds in which seeds are queried before a forced bootstrap (`--found`) goes ahead
/// without them. An unresponsive seed may belong to a cluster and only be slow.
const FORCE_AFTER_ROUNDS: u32 = 5;

/// The request that a node without a cluster sends to its seeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeedRequest {
    /// The sender's disk id.
    pub disk: DiskId,
}

/// A seed's response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeedResponse {
    /// The responding seed's disk id.
    pub disk: DiskId,
    /// The seed's cluster, if it has one.
    pub cluster: Option<ClusterId>,
    /// The disk ids of the seed and of its own seeds. Present only if it has no cluster and all of
    /// its own seeds have responded.
    pub set: Option<BTreeSet<DiskId>>,
}

/// The next step for a node without a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapDecision {
    /// Bootstrap a new cluster.
    Found,
    /// Join the cluster of this seed.
    Join(SocketAddr),
    /// Query the seeds again.
    Wait(WaitReason),
}

/// The reason why a node can neither bootstrap nor join yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// These seeds have not responded.
    Silent(Vec<SocketAddr>),
    /// This seed reported a different set of seed disk ids than this node has, or is still waiting
    /// for its own seeds.
    Differs(SocketAddr),
    /// This seed has a lower disk id, so this node does not bootstrap.
    Lower(SocketAddr),
    /// A seed name has not resolved to an address yet.
    Unresolved,
}

/// The bootstrap state of a node without a cluster.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    me: DiskId,
    seeds: BTreeSet<SocketAddr>,
    /// The latest response of each seed during this boot. Bounded by the number of seeds.
    responses: BTreeMap<SocketAddr, SeedResponse>,
    /// The seed through which joining last failed.
    last_failed_join: Option<SocketAddr>,
    /// Whether the operator forces the bootstrap despite unresponsive seeds.
    is_forced: bool,
    /// The number of completed query rounds.
    rounds: u32,
    /// Whether a seed's host name has not resolved to an address. Such a seed counts as
    /// unresponsive.
    has_unresolved: bool,
}

impl Bootstrap {
    /// Creates the state of an empty node. With `is_forced` the node bootstraps even if seeds stay
    /// unresponsive.
    #[must_use]
    pub fn new(me: DiskId, seeds: BTreeSet<SocketAddr>, is_forced: bool) -> Self {
        Self {
            me,
            seeds,
            responses: BTreeMap::new(),
            last_failed_join: None,
            is_forced,
            rounds: 0,
            has_unresolved: false,
        }
    }

    /// Replaces the seeds after their names were resolved again.
    pub fn set_seeds(&mut self, seeds: BTreeSet<SocketAddr>, has_unresolved: bool) {
        self.responses.retain(|seed, _| seeds.contains(seed));
        self.seeds = seeds;
        self.has_unresolved = has_unresolved;
    }

    /// Returns the seeds to query.
    pub fn seeds(&self) -> impl Iterator<Item = SocketAddr> + '_ {
        self.seeds.iter().copied()
    }

    /// Returns the request to send to the seeds.
    #[must_use]
    pub fn question(&self) -> SeedRequest {
        SeedRequest { disk: self.me }
    }

    /// Returns this node's response to a [`SeedRequest`]. A node that is forced to bootstrap
    /// withholds its set of disk ids, so that no other node sees a matching set and bootstraps too.
    #[must_use]
    pub fn answer(&self) -> SeedResponse {
        let set = if self.is_forced { None } else { self.set() };
        SeedResponse { disk: self.me, cluster: None, set }
    }

    /// Records the end of a round: all seeds were queried and had time to respond.
    pub fn asked(&mut self) {
        self.rounds = self.rounds.saturating_add(1);
    }

    /// Records a seed's response. Responses from other addresses are ignored.
    pub fn answered(&mut self, seed: SocketAddr, response: SeedResponse) {
        if self.seeds.contains(&seed) {
            self.responses.insert(seed, response);
        }
    }

    /// Records that joining through `seed` failed: it is down, has left, or does not know the
    /// leader. The next attempt uses the next seed that has a cluster.
    pub fn turned_away(&mut self, seed: SocketAddr) {
        self.last_failed_join = Some(seed);
    }

    /// The disk ids of the seeds and of this node; `None` until all seeds have responded.
    fn set(&self) -> Option<BTreeSet<DiskId>> {
        if self.has_unresolved {
            return None;
        }
        let is_counted = |seed: &&SocketAddr| {
            !is_planted("founds-in-silence") || self.responses.contains_key(seed)
        };
        let counted = self.seeds.iter().filter(is_counted);
        let disks = counted.map(|seed| self.responses.get(seed).map(|response| response.disk));
        disks.chain([Some(self.me)]).collect()
    }

    /// Decides the next step from the responses so far.
    #[must_use]
    pub fn decision(&self) -> BootstrapDecision {
        let belongs = |(_, response): &(&SocketAddr, &SeedResponse)| response.cluster.is_some();
        let mut members = self.responses.iter().filter(belongs).map(|(seed, _)| *seed);
        let next = members.clone().find(|seed| Some(*seed) > self.last_failed_join);
        if let Some(seed) = next.or_else(|| members.next()) {
            return BootstrapDecision::Join(seed);
        }
        if self.is_forced && self.rounds >= FORCE_AFTER_ROUNDS {
            return BootstrapDecision::Found;
        }
        if self.has_unresolved {
            return BootstrapDecision::Wait(WaitReason::Unresolved);
        }
        let Some(set) = self.set() else {
            let silent = self.seeds.iter().filter(|seed| !self.responses.contains_key(seed));
            return BootstrapDecision::Wait(WaitReason::Silent(silent.copied().collect()));
        };
        // A node that lists itself as a seed ignores its own response.
        let others = || self.responses.iter().filter(|(_, response)| response.disk != self.me);
        if let Some((&seed, _)) = others().find(|(_, response)| response.set.as_ref() != Some(&set))
        {
            return BootstrapDecision::Wait(WaitReason::Differs(seed));
        }
        match others().find(|(_, response)| response.disk < self.me) {
            Some((&seed, _)) => BootstrapDecision::Wait(WaitReason::Lower(seed)),
            None => BootstrapDecision::Found,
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
    struct Harness {
        nodes: Vec<Node>,
        clusters: usize,
    }

    struct Node {
        disk: DiskId,
        bootstrap: Bootstrap,
        cluster: Option<ClusterId>,
    }

    impl Harness {
        fn new(disks: &[u128], seeds: impl Fn(usize) -> Vec<usize>) -> Self {
            let node = |(at, disk): (usize, &u128)| {
                let disk = DiskId(*disk);
                let seeds = seeds(at).into_iter().map(address).collect();
                Node { disk, bootstrap: Bootstrap::new(disk, seeds, false), cluster: None }
            };
            Self { nodes: disks.iter().enumerate().map(node).collect(), clusters: 0 }
        }

        /// Node `at` queries `seed` and acts on the resulting decision.
        fn query(&mut self, at: usize, seed: usize) {
            let target = &self.nodes[seed];
            let response = match target.cluster {
                Some(_) => SeedResponse { disk: target.disk, cluster: target.cluster, set: None },
                None => target.bootstrap.answer(),
            };
            let node = &mut self.nodes[at];
            if node.cluster.is_some() {
                return;
            }
            node.bootstrap.answered(address(seed), response.clone());
            match node.bootstrap.decision() {
                BootstrapDecision::Found => {
                    self.clusters += 1;
                    node.cluster = Some(ClusterId(self.clusters as u128));
                }
                BootstrapDecision::Join(_) => node.cluster = response.cluster.or(node.cluster),
                BootstrapDecision::Wait(_) => {}
            }
        }

        /// Has every node query all its seeds, for enough rounds to converge.
        fn converge(&mut self) {
            for _ in 0..2 * self.nodes.len() + 2 {
                for at in 0..self.nodes.len() {
                    for seed in 0..self.nodes.len() {
                        if self.nodes[at].bootstrap.seeds.contains(&address(seed)) {
                            self.query(at, seed);
                        }
                    }
                }
            }
        }
    }

    /// The seed list of node `at` in each of the common layouts.
    fn seed_list(style: usize, at: usize, count: usize) -> Vec<usize> {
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
        fn exactly_one_cluster_is_bootstrapped_in_any_query_order(
            disks in prop::collection::btree_set(1_u128..1_000, 2..7),
            style in 0_usize..3,
            order in prop::collection::vec((0_usize..7, 0_usize..7), 0..200),
            rotate in 0_usize..7,
        ) {
            let mut disks: Vec<u128> = disks.into_iter().collect();
            let count = disks.len();
            disks.rotate_left(rotate % count);
            let mut harness = Harness::new(&disks, |at| seed_list(style, at, count));
            for (at, seed) in order {
                let at = at % count;
                let seed = seed % count;
                if seed_list(style, at, count).contains(&seed) {
                    harness.query(at, seed);
                    prop_assert!(harness.clusters <= 1);
                }
            }
            harness.converge();
            prop_assert_eq!(harness.clusters, 1);
            let first = harness.nodes[0].cluster;
            prop_assert!(harness.nodes.iter().all(|node| node.cluster == first));
        }

        #[test]
        fn nodes_that_list_each_other_never_bootstrap_two_clusters(
            lists in prop::collection::vec(prop::collection::btree_set(0_usize..5, 1..5), 5),
            order in prop::collection::vec((0_usize..5, 0_usize..5), 0..300),
        ) {
            // The seed lists are arbitrary. Two nodes may both bootstrap only if neither lists the
            // other.
            let mut harness =
                Harness::new(&[3, 1, 4, 2, 5], |at| lists[at].iter().copied().collect());
            let mut founders: Vec<usize> = Vec::new();
            for (at, seed) in order {
                let before = harness.clusters;
                if lists[at].contains(&seed) {
                    harness.query(at, seed);
                }
                if harness.clusters > before {
                    for other in &founders {
                        prop_assert!(!lists[at].contains(other) && !lists[*other].contains(&at));
                    }
                    founders.push(at);
                }
            }
        }
    }

    #[test]
    fn unresponsive_seed_blocks_bootstrap_and_is_reported() {
        let seeds = [address(1), address(2)];
        let mut bootstrap = Bootstrap::new(DiskId(1), seeds.into(), false);
        let set = Some(BTreeSet::from([DiskId(1), DiskId(2)]));
        bootstrap.answered(seeds[0], SeedResponse { disk: DiskId(2), cluster: None, set });
        assert_eq!(
            bootstrap.decision(),
            BootstrapDecision::Wait(WaitReason::Silent(vec![seeds[1]]))
        );
        let mut forced = Bootstrap { is_forced: true, ..bootstrap.clone() };
        for _ in 0..FORCE_AFTER_ROUNDS {
            assert_eq!(forced.decision(), bootstrap.decision(), "the seed may only be slow");
            forced.asked();
        }
        assert_eq!(forced.decision(), BootstrapDecision::Found);
        let cluster = Some(ClusterId(1));
        bootstrap.answered(seeds[1], SeedResponse { disk: DiskId(3), cluster, set: None });
        assert_eq!(bootstrap.decision(), BootstrapDecision::Join(seeds[1]));
    }

    #[test]
    fn failed_join_moves_on_to_the_next_seed() {
        let seeds: BTreeSet<_> = [1, 2, 3].map(address).into();
        let mut bootstrap = Bootstrap::new(DiskId(9), seeds, false);
        for (number, cluster) in [(1, Some(ClusterId(7))), (2, None), (3, Some(ClusterId(7)))] {
            let response = SeedResponse { disk: DiskId(number), cluster, set: None };
            bootstrap.answered(address(number as usize), response);
        }
        for expected in [1, 3, 1, 3] {
            assert_eq!(bootstrap.decision(), BootstrapDecision::Join(address(expected)));
            bootstrap.turned_away(address(expected));
        }
    }

    #[test]
    fn unresolved_name_blocks_bootstrap_but_not_joining() {
        let mut bootstrap = Bootstrap::new(DiskId(1), BTreeSet::new(), false);
        bootstrap.set_seeds(BTreeSet::new(), true);
        assert_eq!(bootstrap.decision(), BootstrapDecision::Wait(WaitReason::Unresolved));
        assert_eq!(bootstrap.answer().set, None);
        bootstrap.set_seeds([address(2)].into(), true);
        let cluster = Some(ClusterId(7));
        bootstrap.answered(address(2), SeedResponse { disk: DiskId(2), cluster, set: None });
        assert_eq!(bootstrap.decision(), BootstrapDecision::Join(address(2)));
        bootstrap.set_seeds([address(3)].into(), false);
        assert_eq!(
            bootstrap.decision(),
            BootstrapDecision::Wait(WaitReason::Silent(vec![address(3)]))
        );
    }

    #[test]
    fn node_without_seeds_bootstraps() {
        assert_eq!(
            Bootstrap::new(DiskId(1), BTreeSet::new(), false).decision(),
            BootstrapDecision::Found
        );
    }
}
