//! GET /audit: searches the audit log.

pub(super) mod record;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_server_service::audit::{AuditOutcome, AuditQuery, AuditRecord};
use sprawl_server_service::text_filter::TextFilter;
use sprawl_server_service::{Caller, MESSAGES_MAX, Service};
use utoipa::ToSchema;

use crate::api::codec::decode;
use crate::api::codec::query::{MESSAGES_DEFAULT, Query};
use crate::api::json;
use crate::problem::{Kind, Problem};

/// A page of the audit log.
#[derive(Serialize, ToSchema)]
pub(crate) struct AuditEvents {
    /// The matching events, newest first.
    events: Vec<StoredAuditRecord>,
    /// The value of `before` that continues the search, or `null` at the oldest event. One request
    /// examines at most 10000 events, so a page may be short or empty before that.
    next: Option<u64>,
}

/// An audit event with its position.
#[derive(Serialize, ToSchema)]
pub(crate) struct StoredAuditRecord {
    /// Offset in the topic `_audit`.
    offset: u64,
    #[serde(flatten)]
    record: AuditRecord,
}

/// Searches the audit log of the cluster, newest event first.
#[utoipa::path(
    get, path = "/audit", tag = "security",
    params(
        ("limit" = Option<usize>, Query, minimum = 1, maximum = 1000,
            description = "Maximum number of events; 100 by default"),
        ("before" = Option<u64>, Query, maximum = 9223372036854775807_u64,
            description = "Only events below this offset"),
        ("principal" = Option<String>, Query, description = "Only events of this principal"),
        ("action" = Option<String>, Query,
            description = "Only this action, such as `topic.delete`, or kind, such as `topic`"),
        ("outcome" = Option<AuditOutcome>, Query, description = "Only events with this outcome"),
        ("text" = Option<String>, Query,
            description = "Only events with this text in one of their fields, ignoring case"),
    ),
    responses((status = 200, description = "The events", body = AuditEvents), (status = 503))
)]
pub(crate) async fn search_audit(
    State(service): State<Service>,
    caller: Caller,
    mut query: Query,
) -> Result<Response, Problem> {
    let limit = query.optional("limit")?.unwrap_or(MESSAGES_DEFAULT);
    if !(1..=MESSAGES_MAX).contains(&limit) {
        let detail = format!("limit: {limit} is not from 1 to {MESSAGES_MAX}");
        return Err(Problem::new(Kind::Impossible, detail));
    }
    let search = AuditQuery {
        limit,
        before: query.offset("before")?,
        principal: query.take("principal"),
        action: query.take("action"),
        outcome: query.take("outcome").as_deref().map(parse_outcome).transpose()?,
        text: TextFilter::new(query.take("text").as_deref()),
    };
    query.finish("limit, before, principal, action, outcome, text")?;
    let page = service.audit().search(&caller, &search, |json| decode::parse(json).ok()).await?;
    let events =
        page.events.into_iter().map(|(offset, record)| StoredAuditRecord { offset, record });
    Ok(json(StatusCode::OK, &AuditEvents { events: events.collect(), next: page.next }))
}

fn parse_outcome(name: &str) -> Result<AuditOutcome, Problem> {
    match name {
        "success" => Ok(AuditOutcome::Success),
        "failure" => Ok(AuditOutcome::Failure),
        "denied" => Ok(AuditOutcome::Denied),
        _ => {
            let detail = format!("outcome: must be success, failure or denied, got '{name}'");
            Err(Problem::new(Kind::Impossible, detail))
        }
    }
}
