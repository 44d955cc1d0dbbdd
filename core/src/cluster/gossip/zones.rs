//! Zone-aware gossip (rule G9): prefers peers in this node's zone, and allows for the round trips
//! to other zones. It changes nothing while all members share one zone.
//!
//! Two thirds of the probes and updates stay in the node's zone. The timeouts for other zones
//! follow their measured round trips; otherwise the first probe across a 150 ms link would raise a
//! suspicion, and indirect probes would never succeed there.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Gossip;
use crate::ids::DiskId;

/// One in this many probes and gossip messages goes to another zone.
const REMOTE_SHARE: usize = 3;
/// The round trip that is assumed for a zone until one has been measured.
const UNMEASURED_ROUND_TRIP: Duration = Duration::from_millis(250);

/// The progress of probes within this node's zone.
#[derive(Debug, Default)]
pub(super) struct LocalRound {
    /// The members that this round has yet to probe.
    remaining: Vec<DiskId>,
    /// The number of probes since the last one of another zone.
    streak: usize,
}

/// The choice of the next probe's target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProbeTurn {
    /// This member of the node's own zone.
    Local(DiskId),
    /// The next member in the probe order that is in another zone.
    Remote,
    /// The next member in the probe order.
    Any,
}

impl Gossip {
    /// Returns whether gossip is zone-aware and the member is in another zone.
    pub(super) fn is_remote(&self, disk: DiskId) -> bool {
        self.thresholds.is_zone_aware && self.zone_of(disk) != self.zone_of(self.own())
    }

    /// Returns the expected round trip to a member of another zone, or zero for a local one. A
    /// member that was not measured counts as the slowest one of its zone.
    pub(super) fn remote_round_trip(&self, disk: DiskId) -> Duration {
        if !self.is_remote(disk) {
            return Duration::ZERO;
        }
        let trips = &self.probing.round_trips;
        let zone = self.zone_of(disk);
        let neighbours = self.table.peers().iter().filter(|peer| self.zone_of(**peer) == zone);
        let slowest = || neighbours.filter_map(|peer| trips.typical(*peer)).max();
        trips.typical(disk).or_else(slowest).unwrap_or(UNMEASURED_ROUND_TRIP)
    }

    /// Decides which zone the next probe goes to. While a member of another zone is suspect, its
    /// whole zone may have failed, so the node's own zone is not preferred.
    pub(super) fn next_probe_turn(&mut self) -> ProbeTurn {
        if !self.has_remote_peers() || self.suspicions.disks().any(|disk| self.is_remote(disk)) {
            return ProbeTurn::Any;
        }
        if self.local_round.streak + 1 >= REMOTE_SHARE {
            self.local_round.streak = 0;
            return ProbeTurn::Remote;
        }
        self.local_round.streak += 1;
        while let Some(disk) = self.local_round.remaining.pop() {
            if self.table.get(disk).is_some_and(|member| member.state().is_live()) {
                return ProbeTurn::Local(disk);
            }
        }
        let peers = self.table.peers().iter().copied();
        self.local_round.remaining = peers.filter(|disk| !self.is_remote(*disk)).collect();
        self.rng.shuffle(&mut self.local_round.remaining);
        self.local_round.remaining.pop().map_or(ProbeTurn::Remote, ProbeTurn::Local)
    }

    /// Returns up to `count` random live peers for an update. A third of them are in distinct other
    /// zones, and come first. The rest are in this node's zone, if it has that many.
    pub(super) fn sample_recipients(&mut self, count: usize) -> Vec<DiskId> {
        self.sample_by_zone(count, count.div_ceil(REMOTE_SHARE))
    }

    /// Returns up to `count` random live peers for an indirect probe of `target`. Those for a
    /// remote target are from any zone, because only the link between two zones may have failed.
    pub(super) fn sample_helpers(&mut self, count: usize, target: DiskId) -> Vec<DiskId> {
        match self.is_remote(target) {
            true => self.sample_peers(count),
            false => self.sample_by_zone(count, 0),
        }
    }

    fn sample_by_zone(&mut self, count: usize, other_zones_max: usize) -> Vec<DiskId> {
        if !self.has_remote_peers() {
            return self.sample_peers(count);
        }
        let mut chosen = Vec::new();
        let mut local = Vec::new();
        let mut spare = Vec::new();
        let peers = self.sample_peers(usize::MAX);
        let mut zones = BTreeSet::new();
        for disk in peers {
            if !self.is_remote(disk) {
                local.push(disk);
            } else if zones.len() < other_zones_max && zones.insert(self.zone_of(disk)) {
                chosen.push(disk);
            } else {
                spare.push(disk);
            }
        }
        chosen.into_iter().chain(local).chain(spare).take(count).collect()
    }

    fn has_remote_peers(&self) -> bool {
        self.thresholds.is_zone_aware && self.table.peers().iter().any(|disk| self.is_remote(*disk))
    }

    fn zone_of(&self, disk: DiskId) -> Option<&str> {
        self.table.get(disk).map(|member| member.about.zone.as_str())
    }
}
