//! Chooses the replica from which committed entries are copied (rule P4g): an uncongested one
//! before a congested one, then one in the same zone, then the one with the shortest round trip.

use std::sync::Arc;
use std::time::Duration;

use crate::cluster::gossip::PeerLatency;
use crate::cluster::metadata::{IsrMember, Partition, View};
use crate::ids::DiskId;

/// The least saving in round-trip time for which a follower is preferred to an otherwise equal
/// leader. It must also halve the round trip.
const SAVING_MIN: Duration = Duration::from_millis(2);

/// A shard's policy for choosing the source of backfill and catch-up. By default, the leader is
/// always chosen.
#[derive(Debug, Default)]
pub struct SourcePolicy {
    /// The number of missing committed entries from which a follower catches up from another
    /// follower; `None` if the leader is always chosen.
    lag_min: Option<u64>,
    /// The latency to each other node, sorted by disk id.
    latencies: Arc<[PeerLatency]>,
    /// Bytes of entries that were backfilled from a preferred follower.
    pub(crate) backfill_bytes: u64,
    /// Bytes of entries with which a replica caught up from a follower.
    pub(crate) catch_up_bytes: u64,
    /// Times that the leader took over after a follower refused or did not respond.
    pub(crate) fallbacks: u64,
}

/// The cost of copying from a node. Lower is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    is_congested: bool,
    is_other_zone: bool,
    /// `Duration::MAX` if it was not measured.
    round_trip: Duration,
}

impl SourcePolicy {
    /// Creates a policy that prefers near followers, for backfill and for a follower that lacks at
    /// least `lag_min` committed entries.
    #[must_use]
    pub fn near(lag_min: u64) -> Self {
        Self { lag_min: Some(lag_min.max(1)), ..Self::default() }
    }

    /// Replaces the measured latencies, which must be sorted by disk id.
    pub fn set_latencies(&mut self, latencies: Arc<[PeerLatency]>) {
        self.latencies = latencies;
    }

    pub(super) fn lag_min(&self) -> Option<u64> {
        self.lag_min
    }

    /// The follower from which `me` should backfill, if one is clearly better than the leader.
    pub(super) fn preferred(
        &self,
        me: DiskId,
        partition: &Partition,
        view: &View,
    ) -> Option<DiskId> {
        let best = self.best_follower(me, partition, view)?;
        let follower = self.cost(me, best, view);
        let leader = self.cost(me, partition.leader, view);
        let class = |cost: Cost| (cost.is_congested, cost.is_other_zone);
        let is_faster = leader.round_trip < Duration::MAX
            && follower.round_trip <= leader.round_trip / 2
            && follower.round_trip + SAVING_MIN <= leader.round_trip;
        let is_better =
            class(follower) < class(leader) || class(follower) == class(leader) && is_faster;
        is_better.then_some(best)
    }

    /// The cheapest other follower that has all committed entries.
    pub(super) fn best_follower(
        &self,
        me: DiskId,
        partition: &Partition,
        view: &View,
    ) -> Option<DiskId> {
        // Without a threshold, the policy always chooses the leader.
        self.lag_min?;
        complete_followers(me, partition, view).min_by_key(|disk| self.cost(me, *disk, view))
    }

    /// On the leader, whether another follower is likely a better source for `to`: it shares a zone
    /// with `to` while the leader does not, or only the leader's link to `to` is congested.
    pub(super) fn has_better_source(&self, to: DiskId, partition: &Partition, view: &View) -> bool {
        let own = self.cost(partition.leader, to, view);
        complete_followers(to, partition, view).any(|disk| {
            own.is_other_zone && !is_other_zone(disk, to, view)
                || own.is_congested && !self.cost(partition.leader, disk, view).is_congested
        })
    }

    fn cost(&self, me: DiskId, peer: DiskId, view: &View) -> Cost {
        let at = self.latencies.binary_search_by_key(&peer, |latency| latency.disk);
        let latency = at.ok().map(|at| self.latencies[at]);
        Cost {
            is_congested: latency.is_some_and(|latency| latency.is_congested),
            is_other_zone: is_other_zone(me, peer, view),
            round_trip: latency.and_then(|latency| latency.round_trip).unwrap_or(Duration::MAX),
        }
    }
}

fn is_other_zone(one: DiskId, other: DiskId, view: &View) -> bool {
    let zone = |disk| view.nodes.get(&disk).map(|node| node.zone.as_str());
    zone(one) != zone(other)
}

/// The live ISR members with a complete log, other than the leader and `except`.
fn complete_followers<'a>(
    except: DiskId,
    partition: &'a Partition,
    view: &'a View,
) -> impl Iterator<Item = DiskId> + 'a {
    let is_complete =
        move |member: &&IsrMember| member.holds_committed() && view.nodes.is_live(member);
    let members = partition.in_sync.iter().filter(is_complete).map(|member| member.disk);
    members.filter(move |disk| *disk != except && *disk != partition.leader)
}
