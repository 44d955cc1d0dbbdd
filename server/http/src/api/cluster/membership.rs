//! GET /health/membership: node liveness as seen by gossip.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_core::cluster::gossip::{Member, MemberEvent, MemberEventKind, Transition};
use sprawl_core::time::WallTime;
use sprawl_server_formats::duration;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::nodes::{busy, incarnation, state};
use crate::api::json;
use crate::problem::Problem;

/// Cluster membership as seen by gossip on the responding node.
#[derive(Serialize, ToSchema)]
pub(crate) struct MembershipShown {
    /// Name of the responding node.
    node_id: String,
    /// Id of the node's cluster or, if the node has not joined one, of the first cluster that it
    /// learned of.
    cluster_id: Option<String>,
    /// Number of healthy members.
    healthy: usize,
    /// Number of members that missed a probe and can still refute the suspicion.
    suspect: usize,
    /// Number of members that did not refute a suspicion in time.
    failed: usize,
    /// Local health score: 0 if this node is healthy. It rises when the node itself is slow, and
    /// the node then probes other members more slowly.
    slowness: u32,
    /// All members, including this node, sorted by disk id.
    members: Vec<MemberShown>,
    /// Recent membership events, oldest first.
    events: Vec<EventShown>,
}

/// A gossip member.
#[derive(Serialize, ToSchema)]
struct MemberShown {
    /// Node name.
    node_id: String,
    /// Disk id: the permanent identity of the node.
    disk_id: String,
    /// Gossip address.
    address: String,
    /// Address of the HTTP API.
    http_address: String,
    /// Failure domain, such as a rack or availability zone. Empty if not set.
    zone: String,
    /// `healthy`, `suspect`, `failed` or `left`.
    state: &'static str,
    /// The member's incarnation, as `BOOT.COUNTER`. It increases when the member restarts or
    /// refutes a suspicion.
    incarnation: String,
    /// Time at which the member entered this state, by the responding node's clock.
    since: String,
    /// Smoothed probe round-trip time in milliseconds, or `null` before the first response.
    response_ms: Option<f64>,
    /// Shard utilization from 0 to 1, as reported by the member.
    busy: f64,
    /// Bytes of queued publishes, as reported by the member.
    waiting_bytes: u64,
    /// Previous states, oldest first.
    history: Vec<TransitionShown>,
}

/// A previous state of a member.
#[derive(Serialize, ToSchema)]
struct TransitionShown {
    /// `healthy`, `suspect`, `failed` or `left`.
    state: &'static str,
    /// The member's incarnation while it was in this state, as `BOOT.COUNTER`.
    incarnation: String,
    /// Time at which the member entered this state, by the responding node's clock.
    since: String,
}

/// A membership event.
#[derive(Serialize, ToSchema)]
struct EventShown {
    /// Time at which the responding node learned of the event, by its own clock.
    at: String,
    /// Node name, or the disk id if the member is no longer known.
    node_id: String,
    /// Disk id: the permanent identity of the node.
    disk_id: String,
    /// The member's incarnation at the time of the event, as `BOOT.COUNTER`.
    incarnation: String,
    /// `joined`, `restarted`, `suspected`, `refuted`, `failed` or `left`.
    event: &'static str,
}

/// Returns the gossip state of each member, and recent membership events.
#[utoipa::path(
    get, path = "/health/membership", tag = "health",
    responses((status = 200, description = "The members", body = MembershipShown))
)]
pub(crate) async fn membership(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    let known = service.cluster().membership(&caller)?;
    let members = &known.members;
    let count =
        |wanted: &str| members.all.iter().filter(|member| state(member.state()) == wanted).count();
    let events = known.events.iter().map(|(at, event)| {
        let found = members.find(event.member);
        EventShown::of(*at, event, found)
    });
    let shown = MembershipShown {
        node_id: service.node_id().to_owned(),
        cluster_id: members.cluster.map(|cluster| cluster.to_string()),
        healthy: count("healthy"),
        suspect: count("suspect"),
        failed: count("failed"),
        slowness: known.slowness,
        members: members.all.iter().map(MemberShown::of).collect(),
        events: events.collect(),
    };
    Ok(json(StatusCode::OK, &shown))
}

impl MemberShown {
    fn of(member: &Member) -> Self {
        Self {
            node_id: member.about.name.clone(),
            disk_id: member.disk.to_string(),
            address: member.about.address.to_string(),
            http_address: member.about.http.to_string(),
            zone: member.about.zone.clone(),
            state: state(member.state()),
            incarnation: incarnation(member.incarnation()),
            since: duration::rfc3339(member.now.wall),
            response_ms: member.response.map(|time| time.as_secs_f64() * 1_000.0),
            busy: busy(member.load),
            waiting_bytes: member.load.waiting_bytes,
            history: member.history.iter().map(TransitionShown::of).collect(),
        }
    }
}

impl TransitionShown {
    fn of(was: &Transition) -> Self {
        Self {
            state: state(was.state),
            incarnation: incarnation(was.incarnation),
            since: duration::rfc3339(was.wall),
        }
    }
}

impl EventShown {
    fn of(at: WallTime, event: &MemberEvent, member: Option<&Member>) -> Self {
        let disk_id = event.member.to_string();
        let name = member.map(|member| member.about.name.clone());
        Self {
            at: duration::rfc3339(at),
            node_id: name.unwrap_or_else(|| disk_id.clone()),
            disk_id,
            incarnation: incarnation(event.incarnation),
            event: match event.kind {
                MemberEventKind::Joined => "joined",
                MemberEventKind::Restarted => "restarted",
                MemberEventKind::Suspected => "suspected",
                MemberEventKind::Refuted => "refuted",
                MemberEventKind::Failed => "failed",
                MemberEventKind::Left => "left",
            },
        }
    }
}
