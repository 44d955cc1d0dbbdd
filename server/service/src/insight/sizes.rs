//! Tells the controller how many bytes each partition has on disk.

use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::load::{LOAD_REPORT_INTERVAL, SizeReport};
use tokio::time::sleep;

use super::Insights;

impl Insights<'_> {
    /// Collects the sizes. Returns `None` if some are unknown, or if replicas have nowhere to move.
    pub(crate) async fn size_report(self) -> Option<SizeReport> {
        let evens_out = self.state?.settings.balances_by_load;
        if self.service.view().nodes.len() < 2 {
            return None;
        }
        Some(SizeReport::new(self.service.monitoring().replica_sizes().await?, evens_out))
    }

    /// Submits reports whenever this node is the coordinator. Never returns.
    pub(super) async fn report_sizes(self) {
        loop {
            sleep(LOAD_REPORT_INTERVAL).await;
            if self.is_coordinator()
                && let Some(report) = self.size_report().await
            {
                self.service.node().control(ControlRequest::ReportSizes(report.into())).await;
            }
        }
    }
}
