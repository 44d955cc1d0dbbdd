//! The task that sends made-up partition sizes to the controller, in plans with `sizes`.

use std::time::Duration;

use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::load::SizeReport;
use sprawl_core::ids::PartitionId;

use super::endpoints::Endpoints;
use super::machine::Machine;
use crate::plan::SimRng;

/// The interval between reports. It is shorter than a real node's, so that a new controller starts
/// moves within the fault phase.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The size of the largest partitions, in bytes.
const LARGEST: u64 = 8 << 30;
/// The number of distinct sizes.
const RANKS: u64 = 7;
/// During faults, the percentage of reports that reshuffle the sizes, and of those that come with a
/// request to rebalance. Without that request, an imbalance would have to outlast the faults.
const SHIFT_PERCENT: u64 = 10;
const REBALANCE_PERCENT: u64 = 30;

/// Returns the size that is reported for a partition after healing.
pub(super) fn steady_size(partition: PartitionId) -> u64 {
    size(partition, 0)
}

/// Returns a size such that a few partitions hold most of the bytes.
fn size(partition: PartitionId, shift: u64) -> u64 {
    let rank = 1 + (partition.0 + shift) % RANKS;
    LARGEST / (rank * rank)
}

/// Reports to every node that believes it leads the metadata Raft group, until aborted. The sizes
/// shift while the workload runs, and are steady afterwards.
pub(super) async fn run(endpoints: Endpoints, mut rng: SimRng) {
    let mut shift = rng.range(0, RANKS);
    loop {
        tokio::time::sleep(REPORT_INTERVAL).await;
        let is_steady = endpoints.is_closed();
        if is_steady {
            shift = 0;
        } else if rng.percent(SHIFT_PERCENT) {
            shift = rng.range(0, RANKS);
        }
        let nodes = endpoints.all().iter().filter_map(Machine::handle).collect::<Vec<_>>();
        for node in nodes.into_iter().filter(|node| node.group().is_leader_ready) {
            let view = node.view();
            let report =
                SizeReport::new(view.partitions.keys().map(|id| (*id, size(*id, shift))), true);
            let mut requests = vec![ControlRequest::ReportSizes(report.into())];
            if !is_steady && rng.percent(REBALANCE_PERCENT) {
                requests.push(ControlRequest::Rebalance);
            }
            for request in requests {
                // A paused node does not respond, and must not hold up the reports to others.
                tokio::time::timeout(REPORT_INTERVAL / 10, node.control(request)).await.ok();
            }
        }
    }
}
