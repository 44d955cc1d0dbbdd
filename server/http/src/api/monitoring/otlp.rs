//! Takes snapshots of the metrics for the export over OTLP.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cluster::access::{ClientIdentity, Credential, Principal};
use sprawl_core::ids::Source;
use sprawl_server_service::statistics::snapshot::Family;
use sprawl_server_service::telemetry::metric_export;
use sprawl_server_service::{Caller, Protocol};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use crate::api::ApiState;

/// The longest time that the last scrape delays a shutdown.
const LAST_SCRAPE_WAIT_MAX: Duration = Duration::from_millis(500);

/// Starts the periodic export, if it is on. The task ends with one more scrape at shutdown.
pub fn start_metric_export(state: &ApiState) -> Option<JoinHandle<()>> {
    let export = metric_export()?;
    let state = state.clone();
    Some(tokio::spawn(async move {
        let periodic = async {
            let mut ticks = interval_at(Instant::now() + export.interval, export.interval);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
            loop {
                ticks.tick().await;
                export.submit(scrape(&state).await);
            }
        };
        tokio::select! {
            biased;
            () = state.service.shutting_down() => {}
            () = periodic => {}
        }
        if let Ok(last) = timeout(LAST_SCRAPE_WAIT_MAX, scrape(&state)).await {
            export.submit(last);
        }
    }))
}

/// Returns the metrics of the node. The node itself is the caller, and may read all of them.
async fn scrape(state: &ApiState) -> Result<Vec<Family>, String> {
    let identity = ClientIdentity::new(Principal::bootstrap_admin(), Credential::AdminToken);
    let caller = Caller {
        lent: None,
        client_id: None,
        source: Source::NODE,
        protocol: Protocol::Http,
        address: Ipv4Addr::LOCALHOST.into(),
        identity: Some(Arc::new(identity)),
    };
    let snapshot = super::metrics::snapshot(state, &caller).await;
    snapshot.map_err(|error| format!("reading the node's metrics failed: {error}"))
}
