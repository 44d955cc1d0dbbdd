//! Audit events, and their form in the topic and in the file.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The length at which a text of an event is truncated. Clients choose most of them.
const TEXT_BYTES_MAX: usize = 512;
/// The length at which the detail of an event is truncated.
const DETAIL_BYTES_MAX: usize = 4_096;

/// The result of an audited action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AuditOutcome {
    /// The action took effect.
    Success,
    /// The action failed, its outcome is unknown, or a credential was wrong.
    Failure,
    /// The caller lacked the permission.
    Denied,
}

/// An action to record. No field may hold a secret or a payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditEvent {
    /// The kind of action, such as `login` or `publish`.
    pub action: String,
    /// The object of the action, such as `topic orders`.
    pub resource: String,
    /// The outcome of the action.
    pub outcome: AuditOutcome,
    /// The principal, if it is not the caller's: that of a login, for example.
    pub principal: Option<String>,
    /// More about the outcome.
    pub detail: Option<String>,
    /// Whether the action took effect, or may have. Such an event is never sampled.
    pub may_have_effect: bool,
}

impl AuditEvent {
    /// Creates an event.
    pub fn new(
        action: impl Into<String>,
        resource: impl Into<String>,
        outcome: AuditOutcome,
    ) -> Self {
        let action = action.into();
        let resource = resource.into();
        let may_have_effect = outcome == AuditOutcome::Success;
        Self { action, resource, outcome, principal: None, detail: None, may_have_effect }
    }

    /// Returns whether this is an event that any client can cause at a high rate.
    pub(super) fn is_routine(&self) -> bool {
        let kind = self.action.split('.').next();
        !self.may_have_effect || matches!(kind, Some("subscription" | "group" | "login" | "logout"))
    }
}

/// An entry of the audit log.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct AuditRecord {
    /// Time of the event by the node's clock, in RFC 3339.
    pub(crate) time: String,
    /// Name of the node that served the request.
    pub(crate) node: String,
    /// The client, or `null` if it was not authenticated.
    pub(crate) principal: Option<String>,
    /// IP address of the client's connection; `null` for the node's own events.
    pub(crate) address: Option<String>,
    /// Protocol of the request; `null` for the node's own events.
    pub(crate) protocol: Option<String>,
    /// The kind of action, such as `topic.delete` or `login`. For a denial, the missing permission.
    pub(crate) action: String,
    /// The object of the action.
    pub(crate) resource: String,
    /// The result.
    pub(crate) outcome: AuditOutcome,
    /// The resulting settings, or the reason for a failure.
    pub(crate) detail: Option<String>,
}

impl AuditRecord {
    /// Creates the record of an event without a client.
    pub(super) fn new(event: AuditEvent, time: String, node: &str) -> Self {
        Self {
            time,
            node: node.to_owned(),
            principal: event.principal.map(|text| truncated(text, TEXT_BYTES_MAX)),
            address: None,
            protocol: None,
            action: truncated(event.action, TEXT_BYTES_MAX),
            resource: truncated(event.resource, TEXT_BYTES_MAX),
            outcome: event.outcome,
            detail: event.detail.map(|text| truncated(text, DETAIL_BYTES_MAX)),
        }
    }

    /// Returns the fields in which a search looks for its text.
    pub(super) fn texts(&self) -> impl Iterator<Item = &str> {
        let optional = [&self.principal, &self.address, &self.protocol, &self.detail];
        let always = [&self.time, &self.node, &self.action, &self.resource];
        always.into_iter().chain(optional.into_iter().flatten()).map(String::as_str)
    }
}

fn truncated(mut text: String, bytes_max: usize) -> String {
    if text.len() > bytes_max {
        text.truncate(text.floor_char_boundary(bytes_max));
        text.push('…');
    }
    text
}
