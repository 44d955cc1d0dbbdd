//! Limits the replicas that each node sends and receives at a time, by their bytes and their
//! traffic (rule B10).

use std::collections::BTreeMap;

use super::election::Elector;
use crate::cluster::load::SizeReport;
use crate::cluster::metadata::View;
use crate::cluster::placement::Move;
use crate::ids::{DiskId, PartitionId};
use crate::small_limits::Limit;

/// The maximum number of moves that one step plans, which bounds the controller's pause.
// For the small values: an exchange takes two moves.
pub(super) const STEP_MOVES_MAX: Limit<usize> = Limit::new(512, "step-moves", &[2, 4]);
/// The total cost, in bytes, of the copies that a node receives, and of those that it sends.
// For the small values: a quarter of it must cover the cost of an empty partition.
const NODE_COST_MAX: Limit<u64> = Limit::new(1 << 30, "node-copy-bytes", &[8 << 20, 32 << 20]);
/// The cost of an empty partition, whose move still takes metadata changes and syncs.
const COST_MIN: u64 = 2 << 20;
/// The copies that always fit, so that a large or stalled one does not hold up all others.
const NODE_COPIES_MIN: u64 = 4;
/// The seconds of a partition's traffic that count towards its cost: a copy has to overtake it.
const TRAFFIC_SECONDS: u64 = 16;

/// The cost of the copies in progress.
pub(super) struct CopyBudget<'a> {
    view: &'a View,
    sizes: &'a SizeReport,
    rates: Option<&'a BTreeMap<PartitionId, u64>>,
    receiving: BTreeMap<DiskId, u64>,
    sending: BTreeMap<DiskId, u64>,
}

impl<'a> CopyBudget<'a> {
    /// Charges every incomplete replica, so that moves yield to the copies that restore redundancy.
    pub(super) fn new(
        elector: &Elector<'a>,
        sizes: &'a SizeReport,
        rates: Option<&'a BTreeMap<PartitionId, u64>>,
    ) -> Self {
        let view = elector.view;
        let mut budget =
            Self { view, sizes, rates, receiving: BTreeMap::new(), sending: BTreeMap::new() };
        for partition in view.partitions.values() {
            for to in elector.incoming_replicas(partition) {
                budget.charge(partition.id, to);
            }
        }
        budget
    }

    /// Charges all of these moves, or none and returns `false` if one of their nodes is too busy.
    pub(super) fn try_start(&mut self, moves: &[Move]) -> bool {
        let has_room = |cost: Option<&u64>| cost.is_none_or(|cost| *cost < NODE_COST_MAX.get());
        let fits = moves.iter().all(|step| {
            let leader = self.view.partitions[&step.partition].leader;
            has_room(self.receiving.get(&step.to)) && has_room(self.sending.get(&leader))
        });
        if fits {
            moves.iter().for_each(|step| self.charge(step.partition, step.to));
        }
        fits
    }

    fn charge(&mut self, id: PartitionId, to: DiskId) {
        let rate = self.rates.and_then(|rates| rates.get(&id)).copied().unwrap_or_default();
        let cost_max = NODE_COST_MAX.get() / NODE_COPIES_MIN;
        let cost = (self.sizes.of(id) + rate * TRAFFIC_SECONDS).clamp(COST_MIN, cost_max);
        *self.receiving.entry(to).or_default() += cost;
        *self.sending.entry(self.view.partitions[&id].leader).or_default() += cost;
    }
}
