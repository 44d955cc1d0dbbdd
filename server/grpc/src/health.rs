//! The standard health service, which reports the node's readiness.

use std::time::Duration;

use tonic::Code;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::call::{Call, Responses};
use crate::codec::decode;
use crate::error::{CallError, CallResult};
use crate::requests::RequestReader;
use crate::services;

/// The interval at which a watch checks the node's readiness.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn check(
    call: &Call,
    request: HealthCheckRequest,
) -> CallResult<HealthCheckResponse> {
    match status(call, &request.service).await {
        ServingStatus::ServiceUnknown => Err(CallError::new(Code::NotFound, "unknown service")),
        status => Ok(HealthCheckResponse { status: status.into() }),
    }
}

/// Sends the status, and then each change of it. At shutdown, the last one is `NOT_SERVING`.
pub(crate) async fn watch(
    call: Call,
    requests: RequestReader,
    responses: Responses,
) -> CallResult<()> {
    let request: HealthCheckRequest = decode(&call.until_shutdown(requests.only()).await?.bytes)?;
    let mut sent = None;
    let mut is_last = false;
    loop {
        let current = status(&call, &request.service).await;
        if sent.replace(current) != Some(current) {
            responses.send(&HealthCheckResponse { status: current.into() }).await?;
        }
        if is_last {
            return Err(CallError::shutting_down());
        }
        is_last = tokio::time::timeout(WATCH_INTERVAL, call.service.shutting_down()).await.is_ok();
    }
}

async fn status(call: &Call, service: &str) -> ServingStatus {
    if !service.is_empty() && !services::OWN.contains(&service) {
        return ServingStatus::ServiceUnknown;
    }
    let ready = call.service.probes().check_ready().await;
    if ready.is_ok() { ServingStatus::Serving } else { ServingStatus::NotServing }
}
