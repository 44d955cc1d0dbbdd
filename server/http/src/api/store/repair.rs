//! GET /store/damage, POST /store/scrub and POST /store/salvage.

use std::num::NonZeroU64;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use serde::{Deserialize, Serialize};
use sprawl_core::broker::integrity::{LostEntries, ReplicaDamage};
use sprawl_server_service::cluster::repair::{DamageReport, describe_loss, name_entries};
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use crate::api::audit::record;
use crate::api::codec::query::PathParam;
use crate::api::codec::{body, decode, integer, schema};
use crate::api::json;
use crate::problem::Problem;

/// The damage on a node's disk.
#[derive(Serialize, ToSchema)]
pub(crate) struct Damage {
    /// Name of the node.
    node_id: String,
    /// The damaged replicas.
    replicas: Vec<DamagedReplica>,
    /// Number of entries copied from other replicas since the node started.
    repaired_entries: u64,
    /// Progress of the scrubber.
    scrubber: Scrubber,
}

/// A replica with unreadable entries.
#[derive(Serialize, ToSchema)]
struct DamagedReplica {
    /// Topic name.
    topic: String,
    /// Partition number.
    partition: u32,
    /// The first unreadable entry, and a reason.
    reason: String,
    /// Number of entries that are known to be unreadable.
    entries: u64,
    /// Number of those that no replica supplied at the last attempt.
    unavailable: u64,
    /// Whether the damage keeps the whole replica from serving.
    offline: bool,
    /// The runs of entries that every replica has confirmed to lack.
    lost: Vec<Loss>,
}

/// Consecutive log entries without an intact copy.
#[derive(Serialize, ToSchema)]
pub(crate) struct Loss {
    /// The entries, such as `7` or `7-9`. A salvage names them in this form.
    entries: String,
    /// Offset of the first message among them, or of the next message if there is none.
    first_offset: u64,
    /// Number of messages among them. The others are control records.
    messages: u64,
    /// Number of earlier messages that compaction had moved into them.
    compacted_messages: u64,
    /// Their content in words.
    description: String,
}

/// Progress of the scrubber since the node started.
#[derive(Serialize, ToSchema)]
struct Scrubber {
    /// Bytes per second, or 0 if passes run only on request.
    rate: u64,
    /// Number of completed passes.
    passes: u64,
    /// Size of what was verified, in bytes.
    bytes: u64,
    /// Number of the latest request for a pass.
    requested: u64,
    /// Number of the latest request whose pass has completed.
    completed: u64,
}

/// An accepted request for a pass of the scrubber.
#[derive(Serialize, ToSchema)]
pub(crate) struct Scrubbing {
    /// Name of the node.
    node_id: String,
    /// The pass is done when `scrubber.completed` in `GET /store/damage` reaches this number.
    request: u64,
}

/// The loss to accept.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NamedLoss {
    /// Topic name.
    #[schema(value_type = schema::Name, inline)]
    topic: String,
    /// Partition number; 0 by default.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(maximum = 2_147_483_647)]
    partition: Option<u32>,
    /// One run of lost entries, exactly as `GET /store/damage` names it.
    entries: String,
    /// Whether to check the request and change nothing.
    dry_run: Option<bool>,
}

impl From<&LostEntries> for Loss {
    fn from(lost: &LostEntries) -> Self {
        Self {
            entries: name_entries(&lost.entries),
            first_offset: lost.offsets.start.0,
            messages: lost.offsets.end.0 - lost.offsets.start.0,
            compacted_messages: lost.compacted,
            description: describe_loss(lost),
        }
    }
}

impl From<ReplicaDamage> for DamagedReplica {
    fn from(replica: ReplicaDamage) -> Self {
        Self {
            topic: replica.topic.to_string(),
            partition: replica.number,
            reason: replica.reason,
            entries: replica.entries,
            unavailable: replica.unavailable,
            offline: replica.is_offline,
            lost: replica.lost.iter().map(Loss::from).collect(),
        }
    }
}

/// Lists the unreadable entries on this node, and the progress of its scrubber.
#[utoipa::path(
    get, path = "/store/damage", tag = "store",
    responses((status = 200, description = "The known damage", body = Damage), (status = 503))
)]
pub(crate) async fn list_damage(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    let DamageReport { replicas, repairs, scrubber, .. } =
        service.cluster().damage_report(&caller).await?;
    let damage = Damage {
        node_id: service.node_id().to_owned(),
        replicas: replicas.into_iter().map(Into::into).collect(),
        repaired_entries: repairs.copied,
        scrubber: Scrubber {
            rate: scrubber.rate.map_or(0, NonZeroU64::get),
            passes: scrubber.passes,
            bytes: scrubber.bytes,
            requested: scrubber.requested,
            completed: scrubber.completed,
        },
    };
    Ok(json(StatusCode::OK, &damage))
}

/// Starts to verify all entries on this node, from the first one.
#[utoipa::path(
    post, path = "/store/scrub", tag = "store",
    responses((status = 202, description = "The pass is running", body = Scrubbing))
)]
pub(crate) async fn scrub(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    let node_id = service.node_id().to_owned();
    let request = service.cluster().scrub(&caller)?;
    Ok(json(StatusCode::ACCEPTED, &Scrubbing { node_id, request }))
}

/// Accepts the loss of entries that no replica can read. This cannot be undone.
///
/// Readers then skip the lost messages. Send the request to a node that lists the entries as lost;
/// the other replicas follow.
#[utoipa::path(
    post, path = "/store/salvage", tag = "store",
    request_body = NamedLoss,
    responses(
        (status = 200, description = "What was given up, or would be", body = Loss),
        (status = 404, description = "The partition does not exist"),
        (status = 409, description = "These entries are not lost"),
        (status = 503),
        (status = 504, description = "The salvage has not finished yet"),
    )
)]
pub(crate) async fn salvage(
    State(service): State<Service>,
    caller: Caller,
    request: Request,
) -> Result<Response, Problem> {
    let buffered = body::read(&service, request).await?;
    let NamedLoss { topic, partition, entries, dry_run } = decode::parse(&buffered.bytes)?;
    let partition = (&PathParam(topic).topic(&service, &caller)?, partition.unwrap_or(0));
    let is_dry_run = dry_run == Some(true);
    let response = match service.cluster().salvage(&caller, partition, &entries, is_dry_run).await {
        Ok(lost) => json(StatusCode::OK, &Loss::from(&lost)),
        Err(error) => Problem::from(error).into_response(),
    };
    Ok(if is_dry_run { record::as_dry_run(response) } else { response })
}
