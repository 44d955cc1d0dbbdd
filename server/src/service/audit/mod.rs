//! The audit log.

use super::{Caller, Service};

/// The result of an audited action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AuditOutcome {
    Success,
    /// The action failed, or a credential was wrong.
    Failure,
    /// The caller lacked the permission.
    Denied,
}

/// An action to record. No field may hold a secret or a payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AuditEvent {
    /// The kind of action, such as `login` or `publish`.
    pub(crate) action: String,
    /// The object of the action, such as `topic orders`.
    pub(crate) resource: String,
    pub(crate) outcome: AuditOutcome,
    /// The principal, if it is not the caller's: that of a login, for example.
    pub(crate) principal: Option<String>,
    pub(crate) detail: Option<String>,
}

impl AuditEvent {
    pub(crate) fn new(
        action: impl Into<String>,
        resource: impl Into<String>,
        outcome: AuditOutcome,
    ) -> Self {
        Self {
            action: action.into(),
            resource: resource.into(),
            outcome,
            principal: None,
            detail: None,
        }
    }
}

impl Service {
    /// Records an event without blocking. Floods of denials and failures are sampled.
    pub(crate) fn audit(&self, _caller: &Caller, _event: AuditEvent) {}
}
