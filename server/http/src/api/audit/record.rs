//! Records administrative requests in the audit log.
//!
//! The route table names the action of each route. Request bodies are never recorded. A handler
//! attaches to its response what the log needs and the client does not.

use std::collections::BTreeMap;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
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

/// Further fields for the detail of a response's event.
#[derive(Clone)]
struct Details(Fields);

/// Marks the response to a request that only checked whether its action would succeed.
#[derive(Clone)]
struct DryRun;

/// The values of a setting before and after a change.
#[derive(Serialize)]
struct Change<'a> {
    from: &'a RawValue,
    to: &'a RawValue,
}

/// Makes the event of a response a dry run: `mirror.promote` becomes `mirror.promote.dry_run`.
pub(crate) fn as_dry_run(mut response: Response) -> Response {
    response.extensions_mut().insert(DryRun);
    response
}

/// Adds a field to the detail of a response's event. It must hold no secret and no payload.
pub(crate) fn with_detail(mut response: Response, name: &str, value: &impl Serialize) -> Response {
    let value = to_raw_value(value).expect("a detail is JSON");
    response.extensions_mut().insert(Details([(name.to_owned(), value)].into()));
    response
}

/// Adds the fields in which two documents of settings differ, as `changed`.
pub(crate) fn with_changes<T: Serialize>(response: Response, before: &T, after: &T) -> Response {
    let before = fields_of(before);
    let after = fields_of(after);
    let mut changed = BTreeMap::new();
    for (name, to) in &after {
        if let Some(from) = before.get(name).filter(|from| from.get() != to.get()) {
            changed.insert(name, Change { from, to });
        }
    }
    with_detail(response, "changed", &changed)
}

fn fields_of(document: &impl Serialize) -> Fields {
    let json = serde_json::to_vec(document).expect("settings are JSON");
    decode::parse(&json).unwrap_or_default()
}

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
        let (mut response, body) = inspect(response).await;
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
            if response.extensions_mut().remove::<DryRun>().is_some() {
                event.action.push_str(".dry_run");
                event.may_have_effect = false;
            }
            let details = response.extensions_mut().remove::<Details>();
            (event.outcome, event.detail) = outcome(status, body, details);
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

fn outcome(
    status: StatusCode,
    mut fields: Fields,
    details: Option<Details>,
) -> (AuditOutcome, Option<String>) {
    if !status.is_success() {
        // A problem's detail may quote the request, and so a secret.
        let title = fields.get("title").and_then(|title| decode::string(title)).unwrap_or_default();
        return (AuditOutcome::Failure, Some(format!("{} {title}", status.as_u16())));
    }
    fields.retain(|name, value| RECORDED_FIELDS.contains(&name.as_str()) && value.get() != "null");
    fields.extend(details.into_iter().flat_map(|details| details.0));
    let detail = if fields.is_empty() { None } else { serde_json::to_string(&fields).ok() };
    (AuditOutcome::Success, detail)
}
