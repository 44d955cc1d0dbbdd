//! Scrapes `/metrics` inside the process, for the export over OTLP.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::handler::Handler as _;
use axum::http::HeaderValue;
use axum::http::header::ACCEPT;
use sprawl_core::cluster::access::{ClientIdentity, Credential, Principal};
use sprawl_core::ids::Source;
use sprawl_server_service::telemetry::metric_export;
use sprawl_server_service::{Caller, Protocol};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use crate::api::ApiState;

/// The longest time that the last scrape delays a shutdown.
const LAST_SCRAPE_WAIT_MAX: Duration = Duration::from_millis(500);

/// Starts the periodic export, if it is on. The task ends with one more scrape at shutdown.
pub(crate) fn start_metric_export(state: &ApiState) -> Option<JoinHandle<()>> {
    let (export, state) = (metric_export()?, state.clone());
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

/// Returns the OpenMetrics text of the node. The node itself is the caller, and may read all of it.
async fn scrape(state: &ApiState) -> Result<String, String> {
    let identity = ClientIdentity::new(Principal::bootstrap_admin(), Credential::AdminToken);
    let mut request: Request = Request::default();
    request.headers_mut().insert(ACCEPT, HeaderValue::from_static("application/openmetrics-text"));
    request.extensions_mut().insert(Caller {
        source: Source::NODE,
        protocol: Protocol::Http,
        address: Ipv4Addr::LOCALHOST.into(),
        identity: Some(Arc::new(identity)),
    });
    let response = super::metrics::metrics.call(request, state.clone()).await;
    if !response.status().is_success() {
        return Err(format!("reading the node's metrics failed with {}", response.status()));
    }
    let body = axum::body::to_bytes(response.into_body(), usize::MAX).await;
    String::from_utf8(body.map_err(|error| error.to_string())?.into()).map_err(|it| it.to_string())
}
