//! Voter selection for the metadata Raft group: the number of voters, their spread over zones, and
//! the next membership change.
//!
//! One change is planned at a time (rule C6). Reaching the wanted number of voters comes first, but
//! a set with a dead voter does not grow. If the number stays as it is, the planner replaces a
//! voter that is leaving or has long been unreachable. Failing that, it moves one vote out of the
//! most crowded zone.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::NodeId;

/// The maximum number of voters.
pub const VOTERS_MAX: usize = 11;

/// The facts about a node that matter for voter selection.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub(super) id: NodeId,
    pub(super) zone: String,
    /// The node has a live session.
    pub(super) is_live: bool,
    /// The node has a fresh heartbeat. This detects a failure about a second sooner than session
    /// expiry.
    pub(super) is_fresh: bool,
    /// The node has had no session for so long that it should be replaced as a voter.
    pub(super) is_lost: bool,
    /// The node is being decommissioned or was retired.
    pub(super) is_gone: bool,
    /// The node's Raft log is nearly up to date.
    pub(super) is_caught_up: bool,
    pub(super) is_voter: bool,
    pub(super) is_leader: bool,
}

/// Returns the number of voters for a cluster of `nodes`: enough to survive the failure of any
/// third of the nodes.
#[must_use]
pub fn voters_wanted(nodes: usize) -> usize {
    (2 * (nodes / 3) + 1).min(VOTERS_MAX)
}

/// Returns the voters after the next change in a cluster of `nodes`; `None` if no change is needed
/// or possible now.
///
/// The old and the new voters both have a live majority, and new voters are caught up. When the set
/// shrinks, all remaining live voters need a fresh heartbeat: nodes that have just failed were a
/// minority, but could be a majority of the smaller set.
pub(super) fn next_voters(nodes: usize, peers: &[Peer]) -> Option<BTreeSet<NodeId>> {
    let planner = VoterPlanner { peers };
    let current: BTreeSet<NodeId> =
        peers.iter().filter(|peer| peer.is_voter).map(|peer| peer.id).collect();
    let wanted = voters_wanted(nodes);
    let resized = if current.len() > wanted {
        planner.shrink(current.clone(), wanted)
    } else if planner.has_dead_voter() {
        // Replace it first. With new voters that have just failed, it could be a majority of the
        // larger set. A retired voter also counts in `nodes`, so `wanted` may be too high.
        current.clone()
    } else {
        planner.grow(current.clone(), wanted)
    };

    // A sole voter that is leaving waits until the set can grow. A sole successor may have just
    // failed, and the change could then neither commit nor be undone.
    if resized.len() == 1 && wanted > 1 {
        return None;
    }
    let next = if resized == current {
        planner.replace(&current).or_else(|| planner.balance(&current))?
    } else {
        resized
    };

    // Raft commits a membership change only with a majority of the old and of the new voters.
    let is_confirmed = next.len() >= current.len() || planner.are_fresh(&next);
    let is_safe = is_confirmed && planner.has_majority(&current) && planner.has_majority(&next);
    (next != current && is_safe).then_some(next)
}

struct VoterPlanner<'a> {
    peers: &'a [Peer],
}

impl VoterPlanner<'_> {
    fn has_majority(&self, voters: &BTreeSet<NodeId>) -> bool {
        let live = self.peers.iter().filter(|peer| peer.is_live && voters.contains(&peer.id));
        live.count() * 2 > voters.len()
    }

    /// Returns whether a voter is unresponsive and due to be replaced.
    fn has_dead_voter(&self) -> bool {
        let mut unresponsive = self.peers.iter().filter(|peer| peer.is_voter && !peer.is_live);
        unresponsive.any(|peer| peer.is_gone || peer.is_lost)
    }

    /// Returns whether every live voter has a fresh heartbeat.
    fn are_fresh(&self, voters: &BTreeSet<NodeId>) -> bool {
        let mut live = self.peers.iter().filter(|peer| peer.is_live && voters.contains(&peer.id));
        live.all(|peer| peer.is_fresh)
    }

    fn zones(&self, voters: &BTreeSet<NodeId>) -> BTreeMap<&str, usize> {
        let mut zones = BTreeMap::new();
        for peer in self.peers {
            let votes = usize::from(voters.contains(&peer.id));
            *zones.entry(&*peer.zone).or_default() += votes;
        }
        zones
    }

    /// Returns the nodes that are eligible to become voters.
    fn candidates(&self, voters: &BTreeSet<NodeId>) -> Vec<&Peer> {
        let fits = |peer: &&Peer| {
            peer.is_live && peer.is_caught_up && !peer.is_gone && !voters.contains(&peer.id)
        };
        self.peers.iter().filter(fits).collect()
    }

    /// Returns the candidate whose zone has the fewest voters.
    fn best_candidate(&self, voters: &BTreeSet<NodeId>) -> Option<&Peer> {
        let zones = self.zones(voters);
        let candidates = self.candidates(voters).into_iter();
        candidates.min_by_key(|peer| (zones[&*peer.zone], peer.id))
    }

    /// Returns the voter to remove first. The order is: being decommissioned, long unreachable,
    /// unresponsive, then a follower in the zone with the most voters.
    fn worst_voter(&self, voters: &BTreeSet<NodeId>) -> Option<&Peer> {
        let zones = self.zones(voters);
        let voting = self.peers.iter().filter(|peer| voters.contains(&peer.id));
        voting.max_by_key(|peer| {
            let zone_voters = zones[&*peer.zone];
            (peer.is_gone, peer.is_lost, !peer.is_live, !peer.is_leader, zone_voters, peer.id)
        })
    }

    fn shrink(&self, mut voters: BTreeSet<NodeId>, wanted: usize) -> BTreeSet<NodeId> {
        while voters.len() > wanted {
            let Some(worst) = self.worst_voter(&voters) else { break };
            voters.remove(&worst.id);
        }
        voters
    }

    /// Adds eligible nodes as voters, up to `wanted`, stopping at an odd number of voters.
    fn grow(&self, mut voters: BTreeSet<NodeId>, wanted: usize) -> BTreeSet<NodeId> {
        let most = wanted.min(voters.len() + self.candidates(&voters).len());

        // An even number of voters survives no more failures than one voter fewer does.
        let size = most - usize::from(most.is_multiple_of(2));
        while voters.len() < size {
            let Some(best) = self.best_candidate(&voters) else { break };
            voters.insert(best.id);
        }
        voters
    }

    /// Replaces one voter that is being decommissioned or has long been unreachable.
    ///
    /// An unresponsive voter is replaced before a leaving one that still responds. In the other
    /// order, the majority would depend on the new voter, which may have just failed.
    fn replace(&self, voters: &BTreeSet<NodeId>) -> Option<BTreeSet<NodeId>> {
        let worst = self.worst_voter(voters).filter(|worst| worst.is_gone || worst.is_lost)?;
        let mut unresponsive =
            self.peers.iter().filter(|one| !one.is_live && voters.contains(&one.id));
        let outgoing = if worst.is_live { unresponsive.next().unwrap_or(worst) } else { worst };
        self.exchange(voters, outgoing.id)
    }

    fn exchange(&self, voters: &BTreeSet<NodeId>, out: NodeId) -> Option<BTreeSet<NodeId>> {
        let mut next = voters.clone();
        next.remove(&out);
        let best = self.best_candidate(&next).filter(|best| best.id != out)?.id;
        next.insert(best);
        Some(next)
    }

    /// Moves one vote from the zone with the most voters to a zone with at least two fewer.
    fn balance(&self, voters: &BTreeSet<NodeId>) -> Option<BTreeSet<NodeId>> {
        let zones = self.zones(voters);
        let least = self.candidates(voters).into_iter().map(|peer| zones[&*peer.zone]).min()?;
        let crowded = |peer: &&Peer| voters.contains(&peer.id) && zones[&*peer.zone] >= least + 2;
        let removable = self.peers.iter().filter(crowded);
        let out = removable.max_by_key(|peer| (zones[&*peer.zone], !peer.is_leader, peer.id))?.id;
        self.exchange(voters, out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(id: u64, zone: &str, votes: bool) -> Peer {
        let zone = zone.to_owned();
        let is_leader = id == 0;
        let id = NodeId(id);
        Peer {
            id,
            zone,
            is_live: true,
            is_fresh: true,
            is_lost: false,
            is_gone: false,
            is_caught_up: true,
            is_voter: votes,
            is_leader,
        }
    }

    fn next(peers: &[Peer]) -> Option<Vec<u64>> {
        let nodes = peers.iter().filter(|peer| !peer.is_gone).count();
        next_voters(nodes, peers).map(|next| next.iter().map(|id| id.0).collect())
    }

    #[test]
    fn voter_count_follows_the_cluster_size() {
        let wanted: Vec<usize> = (1..=16).map(voters_wanted).collect();
        assert_eq!(wanted, [1, 1, 3, 3, 3, 5, 5, 5, 7, 7, 7, 9, 9, 9, 11, 11]);
        assert_eq!(voters_wanted(1_000), 11);
    }

    #[test]
    fn two_voters_are_added_together_once_both_are_caught_up() {
        let mut peers = [peer(0, "", true), peer(1, "", false), peer(2, "", false)];
        assert_eq!(next(&peers[..2]), None, "two nodes have one voter");
        assert_eq!(next(&peers), Some(vec![0, 1, 2]));
        peers[1].is_caught_up = false;
        assert_eq!(next(&peers), None);
        peers[1].is_caught_up = true;
        peers[2].is_live = false;
        assert_eq!(next(&peers), None);
    }

    #[test]
    fn lost_voter_is_replaced_without_changing_the_count() {
        let mut peers: Vec<Peer> = (0..4).map(|id| peer(id, "", id < 3)).collect();
        peers[1].is_live = false;
        assert_eq!(next(&peers), None, "unresponsive, but not lost yet");
        peers[1].is_lost = true;
        assert_eq!(next(&peers), Some(vec![0, 2, 3]));
        peers[3].is_caught_up = false;
        assert_eq!(next(&peers), None, "no replacement is caught up");
        peers[3].is_caught_up = true;
        peers[2].is_live = false;
        assert_eq!(next(&peers), None, "the old voters have no live majority");
    }

    #[test]
    fn dead_voter_is_replaced_before_the_set_grows() {
        let mut peers: Vec<Peer> = (0..7).map(|id| peer(id, "", id < 3)).collect();
        peers[2].is_live = false;
        peers[2].is_lost = true;
        assert_eq!(next(&peers), Some(vec![0, 1, 3]), "the voter is lost");
        peers[2].is_lost = false;
        peers[2].is_gone = true;
        assert_eq!(next(&peers), Some(vec![0, 1, 3]), "the voter is down and leaving");
        peers[2].is_voter = false;
        peers[3].is_voter = true;
        assert_eq!(next(&peers), Some(vec![0, 1, 3, 4, 5]));
    }

    #[test]
    fn voter_count_drops_when_nodes_leave() {
        let mut peers: Vec<Peer> = (0..3).map(|id| peer(id, "", true)).collect();
        peers[1].is_gone = true;
        assert_eq!(next(&peers), Some(vec![0]));
        let mut four: Vec<Peer> = (0..4).map(|id| peer(id, "", id < 3)).collect();
        four[0].is_gone = true;
        assert_eq!(next(&four), Some(vec![1, 2, 3]), "the leader leaves");
    }

    #[test]
    fn voters_shrink_only_when_the_remaining_ones_are_fresh() {
        let mut peers: Vec<Peer> = (0..6).map(|id| peer(id, "", id < 5)).collect();
        peers[0].is_gone = true;
        peers[2].is_fresh = false;
        assert_eq!(next(&peers), None, "a voter without a fresh heartbeat may have failed");
        peers[2].is_live = false;
        assert_eq!(next(&peers), Some(vec![1, 3, 4]));
    }

    #[test]
    fn unresponsive_voter_is_replaced_before_a_leaving_one() {
        let mut peers: Vec<Peer> = (0..4).map(|id| peer(id, "", id < 3)).collect();
        peers[0].is_gone = true;
        peers[2].is_live = false;
        assert_eq!(next(&peers), Some(vec![0, 1, 3]));
    }

    #[test]
    fn sole_voter_leaves_only_after_the_set_has_grown() {
        let mut peers: Vec<Peer> = (0..4).map(|id| peer(id, "", id == 0)).collect();
        peers[0].is_gone = true;
        peers[2].is_caught_up = false;
        peers[3].is_caught_up = false;
        assert_eq!(next(&peers), None, "the only candidate may have just failed");
        assert_eq!(next(&peers[..3]), Some(vec![1]), "two remaining nodes have one voter");
        peers[2].is_caught_up = true;
        assert_eq!(next(&peers), Some(vec![0, 1, 2]));
    }

    #[test]
    fn voters_are_spread_over_zones() {
        let zones = ["a", "a", "a", "b", "c"];
        let peers: Vec<Peer> = (0..5).zip(zones).map(|(id, zone)| peer(id, zone, id < 3)).collect();
        assert_eq!(next(&peers), Some(vec![0, 1, 3]));
        let peers: Vec<Peer> =
            (0..5).zip(zones).map(|(id, zone)| peer(id, zone, [0, 1, 3].contains(&id))).collect();
        assert_eq!(next(&peers), Some(vec![0, 3, 4]));
        let peers: Vec<Peer> =
            (0..5).zip(zones).map(|(id, zone)| peer(id, zone, [0, 3, 4].contains(&id))).collect();
        assert_eq!(next(&peers), None);
        // Nine nodes in three zones of three: seven voters, at most three per zone.
        let mut nine: Vec<Peer> =
            (0..9).map(|id| peer(id, ["a", "b", "c"][id as usize % 3], id == 0)).collect();
        let seven = next(&nine).expect("the voters change");
        nine.iter_mut().for_each(|peer| peer.is_voter = seven.contains(&peer.id.0));
        for zone in ["a", "b", "c"] {
            let votes = nine.iter().filter(|peer| peer.zone == zone && peer.is_voter).count();
            assert!((2..=3).contains(&votes), "{votes} of 7 in zone {zone}");
        }
        assert_eq!(next(&nine), None);
    }
}
