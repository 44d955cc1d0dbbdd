//! /auth/actions: what the client may do, so that a user interface offers nothing else.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_core::cluster::access::Action;
use sprawl_core::ids::{SubscriptionId, TopicName};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::{Caller, Service, ServiceError};
use utoipa::ToSchema;

use crate::api::codec::query::Query;
use crate::api::json;
use crate::problem::Problem;

/// The actions that the client's roles and ACLs allow.
#[derive(Serialize, ToSchema)]
struct AllowedActions {
    /// Any of `publish`, `consume` and `manage`.
    actions: Vec<&'static str>,
}

/// Lists the actions that the client may take on a topic or a group.
///
/// Without a name, it lists those that it may take on anything. The name need not exist.
#[utoipa::path(
    get, path = "/auth/actions", tag = "auth",
    params(
        ("topic" = Option<String>, Query, description = "Topic name"),
        ("group" = Option<String>, Query, description = "Subscription or group id"),
    ),
    responses((status = 200, description = "The actions", body = AllowedActions))
)]
pub(in crate::api) async fn allowed_actions(
    State(service): State<Service>,
    caller: Caller,
    mut query: Query,
) -> Result<Response, Problem> {
    let topic = query.take("topic").map(|name| TopicName::parse_any(&name)).transpose();
    let topic = topic.map_err(|error| ServiceError::invalid("topic", error))?;
    let group = query.take("group").map(|id| SubscriptionId::parse_consumer(&id)).transpose();
    let group = group.map_err(|error| ServiceError::invalid("group", error))?;
    query.finish("topic, group")?;
    let permits = |need: Need<'_>| service.access().permits(&caller, need);
    let mut actions = Vec::new();
    for action in [Action::Publish, Action::Consume, Action::Manage] {
        let on_topic = topic.as_ref().map(|name| permits(Need::Topics(action, name.as_str())));
        let on_group = group.as_ref().map(|id| permits(Need::Group(action, id.as_str())));
        let is_allowed = match (on_topic, on_group) {
            (None, None) => permits(Need::AnyGrant(action)),
            _ => on_topic.unwrap_or(true) && on_group.unwrap_or(true),
        };
        if is_allowed {
            actions.push(action.name());
        }
    }
    Ok(json(StatusCode::OK, &AllowedActions { actions }))
}
