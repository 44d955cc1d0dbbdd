//! GET /status/config: the options with which the node started.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_server_service::Caller;
use sprawl_server_service::authorization::Need;
use utoipa::ToSchema;

use crate::api::{ApiState, json};
use crate::problem::Problem;

/// An option that was set when the node started.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct StartOption {
    /// The option's key in a configuration file.
    pub name: String,
    /// The value, or `null` if it may hold a secret.
    pub value: Option<String>,
    /// The flag, variable or key that set it.
    pub source: String,
}

/// The configuration of a node.
#[derive(Serialize, ToSchema)]
struct StartOptions {
    /// The options that were set. All others have their defaults.
    options: Vec<StartOption>,
}

/// Lists the options with which the node started, without secrets.
#[utoipa::path(
    get, path = "/status/config", tag = "status",
    responses((status = 200, description = "The options", body = StartOptions))
)]
pub(crate) async fn start_options(
    State(state): State<ApiState>,
    caller: Caller,
) -> Result<Response, Problem> {
    state.service.access().authorize(&caller, Need::MONITOR)?;
    Ok(json(StatusCode::OK, &StartOptions { options: state.options.clone() }))
}
