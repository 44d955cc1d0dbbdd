//! POST /subscriptions/{id}/heartbeat, and the JSON forms of a group member's assignment.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_core::tasks::groups::MemberDescription;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use crate::api::codec::query::PathParam;
use crate::api::codec::schema;
use crate::api::json;
use crate::problem::Problem;

/// A partition that is assigned to a member.
#[derive(Serialize, ToSchema)]
pub(crate) struct AssignedPartition {
    /// Topic name.
    topic: String,
    /// Partition number.
    partition: u32,
}

/// The relation of a subscription id to a consumer group.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub(crate) enum GroupLink {
    /// `true`: the id names a consumer group.
    IsGroup(bool),
    /// The id names a member of this group.
    MemberOf(String),
}

/// The assignment of a member.
#[derive(Serialize, ToSchema)]
pub(crate) struct MemberAssignment {
    /// Member id.
    id: String,
    /// Group id.
    group: String,
    /// The group's current generation.
    generation: u64,
    /// The assigned partitions.
    partitions: Vec<AssignedPartition>,
}

impl AssignedPartition {
    pub(crate) fn all_of(member: &MemberDescription) -> Vec<Self> {
        let all = member.partitions.iter();
        all.map(|(topic, number)| Self { topic: topic.to_string(), partition: *number }).collect()
    }
}

/// Renews the session of a group member, and returns its assignment.
///
/// Pulls, acknowledgements and open streams renew the session too.
#[utoipa::path(
    post, path = "/subscriptions/{id}/heartbeat", tag = "groups",
    params(("id" = inline(schema::Consumer), Path, description = "Member id")),
    responses(
        (status = 200, description = "The session was renewed", body = MemberAssignment),
        (status = 404, description = "The member is gone; join again"),
        (status = 409, description = "The id names no member"),
        (status = 503, description = "The coordinator is unavailable; retry"),
    )
)]
pub(crate) async fn heartbeat(
    State(service): State<Service>,
    caller: Caller,
    id: PathParam,
) -> Result<Response, Problem> {
    let info = service.groups().heartbeat(&caller, &id.consumer()?).await?;
    let assignment = MemberAssignment {
        id: info.id().into(),
        group: info.group.id.to_string(),
        generation: info.generation.0,
        partitions: AssignedPartition::all_of(&info.member),
    };
    Ok(json(StatusCode::OK, &assignment))
}
