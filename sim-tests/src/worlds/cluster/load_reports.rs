//! The task that sends made-up traffic reports to the controller, in plans with `load`.

use std::time::Duration;

use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::load::{ClientRates, ClientReport, LoadReport, PartitionLoad};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::PartitionId;

use super::endpoints::Endpoints;
use super::machine::Machine;
use crate::plan::SimRng;

/// The interval between reports. It is shorter than a real node's, so that a new controller starts
/// moves within the fault phase.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The rate of the busiest partitions, in bytes per second.
const HOTTEST: u64 = 16 << 20;
/// The number of distinct Zipf ranks.
const RANKS: u64 = 23;
/// During faults, the percentages of reports that reshuffle the ranks, and of partitions with a
/// forecast peak.
const SHIFT_PERCENT: u64 = 4;
const PEAK_PERCENT: u64 = 5;

/// Returns the rate that is reported for a partition after healing.
pub(super) fn steady_rate(partition: PartitionId) -> u64 {
    zipf_rate(partition, 0)
}

fn zipf_rate(partition: PartitionId, shift: u64) -> u64 {
    HOTTEST / (1 + (partition.0 * 5 + shift) % RANKS)
}

/// Reports to every node that believes it leads the metadata Raft group, until aborted. The reports
/// are noisy and shifting while the workload runs, and steady afterwards.
pub(super) async fn run(endpoints: Endpoints, has_clients: bool, mut rng: SimRng) {
    let mut shift = rng.range(0, RANKS);
    loop {
        tokio::time::sleep(REPORT_INTERVAL).await;
        if rng.percent(SHIFT_PERCENT) {
            shift = rng.range(0, RANKS);
        }
        let nodes = endpoints.all().iter().filter_map(Machine::handle).collect::<Vec<_>>();
        for node in nodes.into_iter().filter(|node| node.group().is_leader_ready) {
            let load = |&partition: &PartitionId| {
                let (bytes_per_second, forecast_bytes_per_second) = if endpoints.is_closed() {
                    (steady_rate(partition), 0)
                } else {
                    let rate = zipf_rate(partition, shift) * rng.range(50, 150) / 100;
                    (rate, if rng.percent(PEAK_PERCENT) { 4 * rate } else { rate })
                };
                PartitionLoad { partition, bytes_per_second, forecast_bytes_per_second }
            };
            let partitions = node.view().partitions.keys().map(load).collect();
            let request = ControlRequest::ReportLoad(LoadReport { partitions }.into());
            // A paused node does not respond, and must not hold up the reports to others.
            tokio::time::timeout(REPORT_INTERVAL / 10, node.control(request)).await.ok();
            if has_clients {
                let report = clients(&node.view(), if endpoints.is_closed() { 0 } else { shift });
                let request = ControlRequest::ReportClients(report.into());
                tokio::time::timeout(REPORT_INTERVAL / 10, node.control(request)).await.ok();
            }
        }
    }
}

/// Returns a report in which all clients of a partition use one node.
fn clients(view: &View, shift: u64) -> ClientReport {
    let nodes = view.nodes.keys().zip(0_u64..).map(|(disk, number)| {
        let all = view.partitions.keys();
        let own = all.filter(|id| (id.0 + shift) % view.nodes.len() as u64 == number);
        (*disk, own.map(|id| (*id, zipf_rate(*id, shift))).collect::<ClientRates>())
    });
    ClientReport::new(view, nodes)
}
