//! Records administrative requests in the audit log.
//!
//! Every request that can change something is recorded unless it is listed as message traffic, so a
//! new route is covered by default. Request bodies are never recorded.

use std::collections::BTreeMap;

use axum::body::{Body, HttpBody as _};
use axum::extract::{MatchedPath, Request};
use axum::http::{Method, StatusCode};
use axum::response::Response;
use serde_json::value::RawValue;
use sprawl_server_service::audit::{AuditEvent, AuditOutcome};
use sprawl_server_service::{Caller, Service};

use crate::api::caller;
use crate::api::codec::decode;

/// The largest response from which details are taken.
const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// The `POST` routes that carry message traffic or only read; the login, which the service records;
/// and SQL, whose handler records the statements that change a job.
const UNRECORDED: [&str; 19] = [
    "/publish",
    "/publish/batch",
    "/topics/{topic}/messages",
    "/topics/{topic}/partitions/{partition}/append",
    "/subscriptions/{id}/ack",
    "/subscriptions/{id}/nack",
    "/subscriptions/{id}/release",
    "/subscriptions/{id}/extend",
    "/subscriptions/{id}/heartbeat",
    "/offsets",
    "/auth/login",
    "/auth/sso",
    "/sql",
    "/mirror-source",
    "/store/archives/plan-restore",
    "/registry/schemas/ids/{id}/encode",
    "/registry/subjects/{subject}",
    "/registry/compatibility/subjects/{subject}/versions",
    "/registry/compatibility/subjects/{subject}/versions/{version}",
];

/// The kind of object of each route that creates, updates or deletes one.
const OBJECTS: [(&str, &str); 33] = [
    ("/topics/{topic}", "topic"),
    ("/subscribe", "subscription"),
    ("/subscriptions/{id}", "subscription"),
    ("/consumer-groups", "group"),
    ("/consumer-groups/{id}", "group"),
    ("/auth/tokens", "token"),
    ("/auth/tokens/{id}", "token"),
    ("/auth/users", "user"),
    ("/auth/users/{name}", "user"),
    ("/auth/roles", "role"),
    ("/auth/roles/{name}", "role"),
    ("/quotas", "quota"),
    ("/quotas/{name}", "quota"),
    ("/ai/thresholds", "thresholds"),
    ("/cluster/defaults", "defaults"),
    ("/mqtt/sessions/{client_id}", "mqtt.session"),
    ("/mqtt/retained", "mqtt.retained"),
    ("/jobs/{name}", "job"),
    ("/functions/{name}", "function"),
    ("/connectors", "connector"),
    ("/connectors/{name}", "connector"),
    ("/backups", "backup"),
    ("/backups/{name}", "backup"),
    ("/backup-schedules/{name}", "backup.schedule"),
    ("/mirrors", "mirror"),
    ("/mirrors/{name}", "mirror"),
    ("/registry/subjects/{subject}", "subject"),
    ("/registry/subjects/{subject}/versions", "schema"),
    ("/registry/subjects/{subject}/versions/{version}", "schema"),
    ("/registry/config", "registry.config"),
    ("/registry/config/{subject}", "registry.config"),
    ("/registry/mode", "registry.mode"),
    ("/registry/mode/{subject}", "registry.mode"),
];

/// The actions whose name does not follow from their route.
const SPECIAL_ACTIONS: [(&str, &str); 20] = [
    ("/topics/{topic}/messages", "topic.purge"),
    ("/offsets/{topic}/{group}", "offsets.reset"),
    ("/clients/{id}", "client.close"),
    ("/auth/logout", "logout"),
    ("/auth/tokens/{id}/rotate", "token.rotate"),
    ("/auth/tokens/{id}/previous-secrets", "token.overlap.end"),
    ("/jobs/{name}/pause", "job.pause"),
    ("/jobs/{name}/take-ownership", "job.take_ownership"),
    ("/jobs/{name}/resume", "job.resume"),
    ("/connectors/{name}/pause", "connector.pause"),
    ("/connectors/{name}/take-ownership", "connector.take_ownership"),
    ("/connectors/{name}/resume", "connector.resume"),
    ("/mirrors/{name}/pause", "mirror.pause"),
    ("/mirrors/{name}/take-ownership", "mirror.take_ownership"),
    ("/mirrors/{name}/resume", "mirror.resume"),
    ("/mirrors/{name}/promote", "mirror.promote"),
    ("/mirrors/{name}/failback", "mirror.failback"),
    ("/mirror-source/seal", "topic.seal"),
    ("/backups/{name}/verify", "backup.verify"),
    ("/backups/{name}/restore", "backup.restore"),
];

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

/// Starts the event of a request. Returns `None` unless the request is administrative.
pub(crate) fn begin(service: &Service, request: &Request) -> Option<Box<PendingEvent>> {
    let route: &MatchedPath = request.extensions().get().filter(|_| service.is_auditing())?;
    let action = action_name(request.method(), route.as_str())?;
    let caller = caller(request.extensions());
    let uri = request.uri();
    let mut pending = begin_action(service, &caller, &action, uri.path())?;
    let selects = SELECTED_BY_QUERY.contains(&action.as_str());
    pending.range = uri.query().filter(|_| selects).map(str::to_owned);
    Some(pending)
}

/// Starts the event of an administrative action. Returns `None` if the audit log is off.
pub(crate) fn begin_action(
    service: &Service,
    caller: &Caller,
    action: &str,
    resource: &str,
) -> Option<Box<PendingEvent>> {
    service.is_auditing().then(|| {
        let mut event = AuditEvent::new(action, resource, AuditOutcome::Failure);
        event.detail = Some("the client disconnected; the action may have taken effect".to_owned());
        event.may_have_effect = true;
        let service = service.clone();
        let caller = caller.clone();
        Box::new(PendingEvent { service, caller, event: Some(event), range: None })
    })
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
        self.event.take_if(|_| skipped.contains(&status));
        if let Some(event) = &mut self.event {
            let name =
                ["name", "id"].into_iter().find_map(|field| decode::string(body.get(field)?));
            if let Some(name) = name.filter(|_| event.action.ends_with(".create")) {
                event.resource = format!("{}/{name}", event.resource);
            }
            if let Some(range) = self.range.take().filter(|_| status.is_success()) {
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
            self.service.audit(&self.caller, event);
        }
    }
}

/// Returns the name of an administrative action, such as `topic.delete` or `cluster.rebalance`.
fn action_name(method: &Method, route: &str) -> Option<String> {
    if method.is_safe() || *method == Method::POST && UNRECORDED.contains(&route) {
        return None;
    }
    let named = |table: &[(&str, &'static str)]| {
        table.iter().find(|(known, _)| *known == route).map(|(_, name)| *name)
    };
    if let Some(object) = named(&OBJECTS) {
        let verb = match *method {
            Method::POST => "create",
            Method::DELETE => "delete",
            _ => "update",
        };
        return Some(format!("{object}.{verb}"));
    }
    let derived = || {
        let words = route.split('/').filter(|word| !word.is_empty() && !word.starts_with('{'));
        let name = words.collect::<Vec<_>>().join(".");
        name.replacen("topics.", "topic.", 1).replacen("subscriptions.", "subscription.", 1)
    };
    Some(named(&SPECIAL_ACTIONS).map_or_else(derived, str::to_owned))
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
    (AuditOutcome::Success, serde_json::to_string(&fields).ok().filter(|_| !fields.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actions_are_named_after_their_routes() {
        for (method, route, expected) in [
            (Method::GET, "/topics/{topic}", None),
            (Method::POST, "/topics/{topic}/messages", None),
            (Method::DELETE, "/topics/{topic}/messages", Some("topic.purge")),
            (Method::PATCH, "/auth/users/{name}", Some("user.update")),
            (Method::POST, "/topics/{topic}/redrive", Some("topic.redrive")),
            (Method::POST, "/cluster/nodes/{id}/decommission", Some("cluster.nodes.decommission")),
        ] {
            assert_eq!(action_name(&method, route).as_deref(), expected, "{method} {route}");
        }
    }
}
