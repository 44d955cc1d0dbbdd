//! The gRPC front end: decodes calls, calls the service layer, and encodes responses
//! (`docs/guide/grpc.md`).
//!
//! The port is served like that of the HTTP API, with the same TLS, HTTP/2 limits and shutdown.
//! tonic frames the messages, and prost decodes them.

mod audit;
mod call;
mod cluster;
mod codec;
mod consume;
mod delivery_settings;
mod dispatch;
mod error;
mod fields;
mod groups;
mod health;
mod message;
mod metadata;
mod methods;
mod observation;
mod publish;
mod reflection;
mod requests;
mod services;
mod subscribe;
mod subscriptions;
mod topics;

use axum::Router;
use sprawl_server_service::Service;

/// Returns the router of the gRPC port.
pub fn router(service: Service) -> Router {
    Router::new().fallback(dispatch::serve).with_state(service)
}
