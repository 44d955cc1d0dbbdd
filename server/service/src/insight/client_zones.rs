//! Tells the controller in which zones the clients of each partition are.

use std::sync::Arc;

use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::load::ClientReport;

use super::Insights;

impl Insights<'_> {
    /// Collects and submits one report. A lost report is not repeated.
    pub(super) async fn report_client_zones(self) {
        let view = self.service.view();
        if !view.nodes.spans_zones() {
            return;
        }
        let (rates, missing) = self.service.monitoring().client_rates().await;
        // Without a live node's clients, the other zones would seem to have the majority.
        if !missing.iter().any(|disk| view.nodes.is_up(*disk)) {
            let report = Arc::new(ClientReport::new(&view, rates));
            self.service.node().control(ControlRequest::ReportClients(report)).await;
        }
    }
}
