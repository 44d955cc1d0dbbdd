//! /owners: everything that acts on a principal's behalf, and whether it may.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_server_service::owners::ActorStatus;
use sprawl_server_service::{Caller, Service, ServiceError};
use utoipa::ToSchema;

use crate::api::codec::query::Query;
use crate::api::codec::texts;
use crate::api::json;
use crate::problem::Problem;

/// The reason why an actor waits. It continues by itself once the cause is gone.
#[derive(Serialize, ToSchema)]
pub(crate) struct Suspension {
    /// `permission`, `quota` or `owner_gone`.
    cause: &'static str,
    /// The missing permission, or the limit that was reached.
    detail: String,
}

/// Something that reads or writes topics on its owner's behalf.
#[derive(Serialize, ToSchema)]
struct Actor {
    /// The kind, such as `job`, `connector` or `mirror`.
    kind: &'static str,
    /// The name among the actors of its kind, or `[hidden]` if the client may not see it.
    name: String,
    /// The topics that it reads, as far as the client may see them.
    reads: Vec<String>,
    /// The topics that it writes, as far as the client may see them.
    writes: Vec<String>,
    /// Whether a user has paused it.
    paused: bool,
    /// The principal whose grants and quotas apply, or `null` if there is none.
    owner: Option<String>,
    /// The reason why the owner may not run it, or `null`.
    suspension: Option<Suspension>,
    /// The owner's quotas that limit its rate.
    rate_quotas: Vec<String>,
}

/// The actors that the client may see.
#[derive(Serialize, ToSchema)]
struct ActorList {
    /// Whether authentication is on. Without it, owners are neither recorded nor checked.
    authentication: bool,
    /// The actors, grouped by kind.
    actors: Vec<Actor>,
}

/// Returns the fields `owner`, `suspension` and `rate_quotas` of an actor's document.
pub(crate) fn owner_fields(
    status: &ActorStatus,
) -> (Option<String>, Option<Suspension>, Vec<String>) {
    let owner = status.actor.owner.as_ref().map(|owner| owner.principal().to_string());
    let suspension = status
        .suspension
        .as_ref()
        .map(|one| Suspension { cause: one.code(), detail: one.to_string() });
    (owner, suspension, texts(&status.rate_quotas))
}

/// Lists the jobs, connectors and other actors that the client owns, or that use its topics.
#[utoipa::path(
    get, path = "/owners", tag = "streams",
    params(("topic" = Option<String>, Query, description = "Only the actors that use this topic")),
    responses((status = 200, description = "The actors", body = ActorList))
)]
pub(crate) async fn list_owners(
    State(service): State<Service>,
    caller: Caller,
    mut query: Query,
) -> Result<Response, Problem> {
    let topic =
        query.take("topic").map(|name| service.topics().topic_name(&caller, &name)).transpose();
    let topic = topic.map_err(|error| ServiceError::invalid("topic", error))?;
    query.finish("topic")?;
    let actors = service.actors().list(&caller, topic.as_ref()).await?.into_iter().map(|status| {
        let (owner, suspension, rate_quotas) = owner_fields(&status);
        let ActorStatus { actor, is_paused: paused, .. } = status;
        let kind = actor.kind;
        let reads = texts(&actor.reads);
        let writes = texts(&actor.writes);
        Actor { kind, name: actor.name, reads, writes, paused, owner, suspension, rate_quotas }
    });
    let authentication = service.access().checks_permissions();
    Ok(json(StatusCode::OK, &ActorList { authentication, actors: actors.collect() }))
}
