//! Records administrative requests in the audit log.
//!
//! The route table names the action of each route. Request bodies are never recorded.

use std::collections::BTreeMap;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use serde_json::value::RawValue;
use sprawl_server_service::audit::{AuditEvent, AuditOutcome};
use sprawl_server_service::{Caller, Service};

use crate::api::caller;
use crate::api::codec::decode;

/// The largest response from which details are taken.
const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// The actions whose query string, once the handler has accepted it, only selects what is deleted.
const SELECTED_BY_QUERY: [&str; 2] = ["topic.purge", "mqtt.retained.delete"];

/// The fields of a response that are recorded. None of them ever holds a secret or a payload.
const RECORDED_FIELDS: [&str; 30] = [
    "id",
    "name",
    "principal",
    "address",
    "roles",
    "cluster",
    "grants",
    "members",
    "expires_at",
    "previous_secrets",
    "topic",
    "topics",
    "group",
    "config",
    "redriven",
    "shared",
    "publish_messages_per_second",
    "publish_bytes_per_second",
    "consume_messages_per_second",
    "consume_bytes_per_second",
    "max_connections",
    "max_topics",
    "max_stored_bytes",
    "root_key_id",
    "data_key_id",
    "node_id",
    "compatibility",
    "mode",
    "backup",
    "location",
];

/// The top-level fields of a response.
type Fields = BTreeMap<String, Box<RawValue>>;

/// Starts the event of an administrative request. Returns `None` if the audit log is off.
pub(crate) fn begin(
    service: &Service,
    request: &Request,
    action: &str,
) -> Option<Box<PendingEvent>> {
    let caller = caller(request.extensions());
    let uri = request.uri();
    let mut pending = begin_action(service, &caller, action, uri.path())?;
    if SELECTED_BY_QUERY.contains(&action) {
        pending.range = uri.query().map(str::to_owned);
    }
    Some(pending)
}

/// Starts the event of an administrative action. Returns `None` if the audit log is off.
pub(crate) fn begin_action(
    service: &Service,
    caller: &Caller,
    action: &str,
    resource: &str,
) -> Option<Box<PendingEvent>> {
    if !service.audit().is_enabled() {
        return None;
    }
    let mut event = AuditEvent::new(action, resource, AuditOutcome::Failure);
    event.detail = Some("the client disconnected; the action may have taken effect".to_owned());
    event.may_have_effect = true;
    let service = service.clone();
    let caller = caller.clone();
    Some(Box::new(PendingEvent { service, caller, event: Some(event), range: None }))
}

/// An event that is recorded when it is dropped, so that a client cannot avoid it by disconnecting.
pub(crate) struct PendingEvent {
    service: Service,
    caller: Caller,
    event: Option<AuditEvent>,
    range: Option<String>,
}

impl PendingEvent {
    /// Records the event with the outcome that its response shows.
    pub(crate) async fn finish(mut self: Box<Self>, response: Response) -> Response {
        let (response, body) = inspect(response).await;
        let status = response.status();
        // The service records denials, and a wrong method asks for no action.
        let skipped =
            [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN, StatusCode::METHOD_NOT_ALLOWED];
        if skipped.contains(&status) {
            self.event = None;
        }
        if let Some(event) = &mut self.event {
            let name =
                ["name", "id"].into_iter().find_map(|field| decode::string(body.get(field)?));
            if let Some(name) = name
                && event.action.ends_with(".create")
            {
                event.resource = format!("{}/{name}", event.resource);
            }
            if let Some(range) = self.range.take()
                && status.is_success()
            {
                event.resource = format!("{}?{range}", event.resource);
            }
            event.may_have_effect = !status.is_client_error();
            (event.outcome, event.detail) = outcome(status, body);
        }
        response
    }
}

impl Drop for PendingEvent {
    fn drop(&mut self) {
        if let Some(event) = self.event.take() {
            self.service.audit().record(&self.caller, event);
        }
    }
}

/// Returns a response unchanged, with its fields if it is a small JSON object.
async fn inspect(response: Response) -> (Response, Fields) {
    let size = response.body().size_hint().exact();
    if size.is_none_or(|size| size == 0 || size > RESPONSE_BYTES_MAX as u64) {
        return (response, Fields::new());
    }
    let (parts, body) = response.into_parts();
    let bytes = axum::body::to_bytes(body, RESPONSE_BYTES_MAX).await.unwrap_or_default();
    let fields = decode::parse(&bytes).unwrap_or_default();
    (Response::from_parts(parts, Body::from(bytes)), fields)
}

fn outcome(status: StatusCode, mut fields: Fields) -> (AuditOutcome, Option<String>) {
    if !status.is_success() {
        // A problem's detail may quote the request, and so a secret.
        let title = fields.get("title").and_then(|title| decode::string(title)).unwrap_or_default();
        return (AuditOutcome::Failure, Some(format!("{} {title}", status.as_u16())));
    }
    fields.retain(|name, value| RECORDED_FIELDS.contains(&name.as_str()) && value.get() != "null");
    let detail = if fields.is_empty() { None } else { serde_json::to_string(&fields).ok() };
    (AuditOutcome::Success, detail)
}
