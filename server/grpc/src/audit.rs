//! Records administrative calls in the audit log, under the names that HTTP requests have.

use serde::Serialize;
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_server_service::audit::{AuditEvent, AuditOutcome};
use tonic::Code;

use crate::call::Call;
use crate::error::{CallResult, code_name};

/// The detail of a successful action. It never holds a secret or a payload.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Detail {
    Topic { config: TopicConfig },
    Purge { partition: Option<u32>, before: Option<u64> },
    Subscription { id: String, topics: Vec<String> },
}

/// An event that is recorded when it is dropped, so that a client cannot avoid it by cancelling.
struct PendingEvent<'a> {
    call: &'a Call,
    event: Option<AuditEvent>,
}

/// An administrative action, as the audit log names it.
pub(crate) struct AuditedAction {
    name: &'static str,
    resource: String,
}

impl AuditedAction {
    pub(crate) fn new(name: &'static str, resource: String) -> Self {
        Self { name, resource }
    }
}

/// Runs an administrative action, and records its outcome. `describe` returns the detail of a
/// success.
pub(crate) async fn audited<T>(
    call: &Call,
    action: AuditedAction,
    work: impl Future<Output = CallResult<T>>,
    describe: impl FnOnce(&T) -> Option<Detail>,
) -> CallResult<T> {
    let mut event = AuditEvent::new(action.name, action.resource, AuditOutcome::Failure);
    event.detail = Some("the call was interrupted; the action may have taken effect".to_owned());
    event.may_have_effect = true;
    let mut pending = PendingEvent { call, event: Some(event) };
    let result = work.await;
    pending.event = pending.event.take().and_then(|event| match &result {
        Ok(done) => {
            let detail = describe(done).and_then(|detail| serde_json::to_string(&detail).ok());
            Some(AuditEvent { outcome: AuditOutcome::Success, detail, ..event })
        }
        // The service records denials.
        Err(error) if matches!(error.code, Code::Unauthenticated | Code::PermissionDenied) => None,
        Err(error) => {
            // The error's message may quote the request, and so a secret.
            let detail = Some(code_name(error.code).to_owned());
            let may_have_effect = error.may_have_effect || error.code == Code::Unavailable;
            Some(AuditEvent { detail, may_have_effect, ..event })
        }
    });
    result
}

impl Drop for PendingEvent<'_> {
    fn drop(&mut self) {
        if let Some(event) = self.event.take() {
            self.call.service.audit().record(&self.call.caller, event);
        }
    }
}
