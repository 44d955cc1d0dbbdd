//! The simulated build has no connector endpoints, because their workers need real sockets.

use axum::Router;
use utoipa::{Modify, openapi};

use crate::api::ApiState;

pub(super) fn routes() -> Router<ApiState> {
    Router::new()
}

/// Leaves the OpenAPI document unchanged.
pub(super) struct ConnectorOperations;

impl Modify for ConnectorOperations {
    fn modify(&self, _: &mut openapi::OpenApi) {}
}
