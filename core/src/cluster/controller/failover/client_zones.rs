//! Moves leaders to the zone of their clients, as far as the balance allows (rule B9).
//!
//! A busy partition's leadership moves to another zone if that keeps a third of its traffic from
//! crossing zones. If the transfer alone would unbalance the two nodes, another partition of
//! similar demand may move the opposite way to make room. Replicas do not move for clients.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::demand::{LOAD_STALE_AFTER, RATE_MAX, SMOOTHING};
use super::node_loads::{Movable, NodeLoads};
use crate::cluster::load::{ClientRates, ClientReport, LOAD_REPORT_PARTITIONS_MAX};
use crate::cluster::metadata::{Partition, View};
use crate::cluster::placement::Move;
use crate::ids::{DiskId, PartitionId};
use crate::time::Time;

/// A transfer must keep this many more bytes per second within a zone, and a third of the
/// partition's traffic.
const SAVING_MIN: u64 = 4 << 10;
const SAVING_MIN_OF_TRAFFIC: u64 = 3;

/// The smoothed traffic between each zone's clients and each partition.
#[derive(Debug, Default)]
pub(super) struct ClientZones {
    /// At most [`LOAD_REPORT_PARTITIONS_MAX`] rates per zone.
    rates: BTreeMap<String, ClientRates>,
    /// The number of reports in the average, up to `SMOOTHING`.
    reports: u64,
    reported_at: Time,
    /// Whether a report has arrived since the last plan.
    is_new: bool,
}

/// A possible leadership transfer between two zones.
#[derive(Clone, Copy, Debug)]
struct Transfer {
    partition: PartitionId,
    from: DiskId,
    to: DiskId,
    demand: u64,
    /// The bytes per second that no longer cross zones; negative if more do.
    saving: i64,
    /// Whether the saving justifies the transfer by itself.
    is_wanted: bool,
}

impl ClientZones {
    /// Adds a report to the average.
    pub(super) fn record(&mut self, report: &ClientReport, now: Time) {
        if now.since(self.reported_at) >= LOAD_STALE_AFTER {
            *self = Self::default();
        }
        let reports = (self.reports + 1).min(SMOOTHING);
        self.reports = reports;
        self.reported_at = now;
        self.is_new = true;
        self.rates.retain(|_, rates| {
            rates.values_mut().for_each(|rate| *rate = *rate * (reports - 1) / reports);
            rates.retain(|_, rate| *rate > 0);
            !rates.is_empty()
        });
        for (zone, latest) in &report.zones {
            let rates = self.rates.entry(zone.clone()).or_default();
            for (&id, &rate) in latest {
                if rates.len() < LOAD_REPORT_PARTITIONS_MAX || rates.contains_key(&id) {
                    *rates.entry(id).or_default() += rate.min(RATE_MAX) / reports;
                }
            }
        }
    }

    /// Returns whether to plan now: once per report, when the average is complete and recent.
    pub(super) fn take_due(&mut self, now: Time) -> bool {
        std::mem::take(&mut self.is_new)
            && self.reports == SMOOTHING
            && now.since(self.reported_at) < LOAD_STALE_AFTER
    }

    /// Plans up to `limit` transfers, those that save most first. `options` returns the nodes that
    /// may take over a partition from its leader.
    pub(super) fn plan(
        &self,
        view: &View,
        led: &mut NodeLoads,
        movable: &[Movable<'_>],
        options: &dyn Fn(&Partition, DiskId) -> Vec<DiskId>,
        limit: usize,
    ) -> Vec<Move> {
        let mut by_link: BTreeMap<(DiskId, DiskId), Vec<Transfer>> = BTreeMap::new();
        for &(partition, demand) in movable {
            for to in options(partition, partition.leader) {
                let transfer = self.transfer(view, partition, demand, to);
                by_link.entry((partition.leader, to)).or_default().extend(transfer);
            }
        }
        let mut wanted: Vec<Transfer> =
            by_link.values().flatten().filter(|one| one.is_wanted).copied().collect();
        wanted.sort_by_key(|one| Reverse(one.saving));
        let mut moves = Vec::new();
        let mut moved = BTreeSet::new();
        for one in wanted {
            // Leave room for two moves, because the transfer may need another in exchange.
            if moves.len() + 2 > limit || moved.contains(&one.partition) {
                continue;
            }
            let back = by_link.get(&(one.to, one.from)).map_or(&[][..], Vec::as_slice);
            for Transfer { partition, from, to, .. } in within_balance(one, back, led) {
                moves.push(Move { partition, from, to });
                moved.insert(partition);
                by_link.values_mut().for_each(|all| all.retain(|it| it.partition != partition));
            }
        }
        moves
    }

    fn transfer(
        &self,
        view: &View,
        partition: &Partition,
        demand: u64,
        to: DiskId,
    ) -> Option<Transfer> {
        if !view.nodes.is_cross_zone(partition.leader, to) {
            return None;
        }
        let rate = |rates: &ClientRates| rates.get(&partition.id).copied().unwrap_or(0);
        let near = |disk: DiskId| {
            view.nodes.zone_name(disk).and_then(|zone| self.rates.get(zone)).map_or(0, rate) as i64
        };
        // Demand includes the clients whose zone is unknown, such as Kafka's.
        let traffic = self.rates.values().map(rate).sum::<u64>().max(demand);
        let saving = near(to) - near(partition.leader);
        let is_wanted = saving >= SAVING_MIN.max(traffic / SAVING_MIN_OF_TRAFFIC) as i64;
        Some(Transfer {
            partition: partition.id,
            from: partition.leader,
            to,
            demand,
            saving,
            is_wanted,
        })
    }
}

/// Returns a transfer alone, or with one of `back` in exchange, and applies them to `led`. Returns
/// nothing if neither keeps the balance.
fn within_balance(one: Transfer, back: &[Transfer], led: &mut NodeLoads) -> Vec<Transfer> {
    if led.try_exchange(one.from, one.demand, one.to, 0) {
        return vec![one];
    }
    // A partition that gains from the exchange goes first. None may undo over half of the saving.
    for saving_min in [1, -one.saving / 2] {
        let others = back.iter().filter(|other| other.saving >= saving_min);
        if let Some(other) = others.min_by_key(|other| other.demand.abs_diff(one.demand))
            && led.try_exchange(one.from, one.demand, one.to, other.demand)
        {
            return vec![one, *other];
        }
    }
    Vec::new()
}
