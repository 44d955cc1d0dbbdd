//! Tracks the requests that await a response, and whether each has been sent.

use std::collections::BTreeMap;
use std::sync::Mutex;

use bytes::Bytes;
use sprawl_core::small_limits::Limit;
use tokio::sync::oneshot;

use super::{CallError, NotDelivered, Unknown, lock};

/// Maximum number of outstanding requests per connection.
pub(super) const CALLS_MAX: Limit<usize> = Limit::new(16_384, "peer-calls", &[32, 64]);

/// The result of a call.
pub(super) type Outcome = Result<Bytes, CallError>;

struct PendingCall {
    outcome_sender: oneshot::Sender<Outcome>,
    sent: bool,
}

#[derive(Default)]
struct Table {
    calls: BTreeMap<u64, PendingCall>,
    last_id: u64,
}

/// The outstanding requests of one connection.
#[derive(Default)]
pub(super) struct Calls(Mutex<Table>);

impl Calls {
    /// Registers a request, and returns its id and the receiver of its outcome. Returns `None` at
    /// `CALLS_MAX`.
    pub(super) fn register(&self) -> Option<(u64, oneshot::Receiver<Outcome>)> {
        let mut table = lock(&self.0);
        if CALLS_MAX.is_reached(table.calls.len()) {
            return None;
        }
        table.last_id += 1;
        let (sender, receiver) = oneshot::channel();
        let id = table.last_id;
        table.calls.insert(id, PendingCall { outcome_sender: sender, sent: false });
        Some((id, receiver))
    }

    /// Marks a request as sent, just before it is written. Returns whether its caller is still
    /// waiting.
    pub(super) fn mark_sent(&self, id: u64) -> bool {
        let mut table = lock(&self.0);
        table.calls.get_mut(&id).map(|call| call.sent = true).is_some()
    }

    /// Completes a request. Returns whether its caller was still waiting.
    pub(super) fn resolve(&self, id: u64, outcome: Outcome) -> bool {
        let call = lock(&self.0).calls.remove(&id);
        // The caller may have just given up.
        call.is_some_and(|call| call.outcome_sender.send(outcome).is_ok())
    }

    /// Removes a request whose caller stopped waiting. The error says whether it may have been
    /// sent.
    pub(super) fn cancel(&self, id: u64) -> CallError {
        match lock(&self.0).calls.remove(&id) {
            Some(PendingCall { sent: false, .. }) => NotDelivered::Expired.into(),
            Some(PendingCall { sent: true, .. }) | None => Unknown::TimedOut.into(),
        }
    }

    /// Fails all sent requests with an unknown outcome, after the connection broke.
    pub(super) fn on_disconnect(&self) {
        let mut table = lock(&self.0);
        let unsent = table.calls.split_off(&0).into_iter().filter_map(|(id, call)| {
            if call.sent {
                // The caller may have just given up.
                let _ = call.outcome_sender.send(Err(Unknown::Broken.into()));
                return None;
            }
            Some((id, call))
        });
        table.calls = unsent.collect();
    }

    /// Returns the ids of the requests that have been sent and await a response.
    pub(super) fn sent(&self) -> Vec<u64> {
        lock(&self.0).calls.iter().filter(|(_, call)| call.sent).map(|(id, _)| *id).collect()
    }

    /// Whether any of these requests still awaits a response.
    pub(super) fn awaits_any(&self, ids: &[u64]) -> bool {
        let table = lock(&self.0);
        ids.iter().any(|id| table.calls.contains_key(id))
    }

    pub(super) fn is_empty(&self) -> bool {
        lock(&self.0).calls.is_empty()
    }
}
