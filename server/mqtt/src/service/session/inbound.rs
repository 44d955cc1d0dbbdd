//! The queue of a client's requests, and the batches in which they are carried out.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use sprawl_core::small_limits::Limit;
use sprawl_core::tasks::mqtt::{MqttMessage, OPERATIONS_MAX, Operation, Qos, Updated};

use super::context::{ReceiveWindow, SessionContext};
use super::protocol::{ClientRequest, PacketId, Publication, SessionEvent, SessionFailure};
use crate::service::calls::Retries;

/// The number of waiting requests from which a connection is not read.
const REQUESTS_MAX: Limit<usize> = Limit::new(256, "mqtt-requests", &[1, 2]);
/// The size of the waiting requests from which a connection is not read, and that of a batch.
const REQUEST_BYTES_MAX: usize = 512 << 10;
/// The packet id for a message that passes through the outbox only to keep its order. No client
/// can use it.
const UNUSED_PACKET_ID: u16 = 0;

/// The requests of a client that have not been started.
pub(super) struct Inbound {
    context: Arc<SessionContext>,
    waiting: VecDeque<QueuedRequest>,
    bytes: usize,
    /// Whether a request has failed in a way that ends the connection.
    is_stopped: bool,
    /// The packet ids of QoS 2 messages for which the client has not sent PUBREL.
    pub(super) unreleased: BTreeSet<PacketId>,
}

/// A request in the queue.
pub(super) struct QueuedRequest {
    pub(super) request: ClientRequest,
    bytes: usize,
    /// Whether it repeats a QoS 2 message.
    is_repeat: bool,
}

/// The way in which a request is carried out. Neighbours with the same route share a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// A publish to the mapped topics.
    Topics,
    /// An update of the session.
    Session,
    /// A change of subscriptions, which is never batched.
    Alone,
}

impl Inbound {
    pub(super) fn new(context: Arc<SessionContext>, unreleased: &[u16]) -> Self {
        let unreleased = unreleased.iter().copied().filter_map(PacketId::new).collect();
        Self { context, waiting: VecDeque::new(), bytes: 0, is_stopped: false, unreleased }
    }

    /// Drops the waiting requests and all later ones, so that none overtakes one that has failed.
    pub(super) fn stop(&mut self) {
        self.waiting = VecDeque::new();
        self.bytes = 0;
        self.is_stopped = true;
    }

    pub(super) fn is_full(&self) -> bool {
        REQUESTS_MAX.is_reached(self.waiting.len()) || self.bytes >= REQUEST_BYTES_MAX
    }

    pub(super) fn push(&mut self, request: ClientRequest, bytes: usize) {
        if self.is_stopped {
            return;
        }
        let mut is_repeat = false;
        match &request {
            ClientRequest::Publish(Publication { packet_id: Some(id), message })
                if message.qos == Qos::ExactlyOnce =>
            {
                is_repeat = !self.unreleased.insert(*id);
            }
            ClientRequest::Release(id) => _ = self.unreleased.remove(id),
            _ => {}
        }
        self.bytes += bytes;
        self.waiting.push_back(QueuedRequest { request, bytes, is_repeat });
    }

    /// Returns the route of the first request. A message on the topic of the will follows earlier
    /// wills through the outbox, so that "online" is not overwritten by an older "offline".
    pub(super) fn next_route(&self) -> Option<Route> {
        let SessionContext { is_persistent, will_topic, .. } = &*self.context;
        let needs_session = match &self.waiting.front()?.request {
            ClientRequest::Subscribe(..) | ClientRequest::Unsubscribe(..) => {
                return Some(Route::Alone);
            }
            ClientRequest::Publish(Publication { message, .. }) => {
                *is_persistent && message.qos == Qos::ExactlyOnce
                    || will_topic.as_ref() == Some(&message.topic)
            }
            ClientRequest::Release(_) => *is_persistent,
        };
        Some(if needs_session { Route::Session } else { Route::Topics })
    }

    /// Removes the leading requests with this route, leaving room for `reserved` operations.
    pub(super) fn take(&mut self, route: Route, reserved: usize) -> Vec<QueuedRequest> {
        let count_max = match route {
            Route::Topics => REQUESTS_MAX.normal(),
            // A request becomes up to two operations.
            Route::Session => (OPERATIONS_MAX - reserved) / 2,
            Route::Alone => 1,
        };
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < count_max
            && bytes < REQUEST_BYTES_MAX
            && self.next_route() == Some(route)
            && let Some(waiting) = self.waiting.pop_front()
        {
            bytes += waiting.bytes;
            batch.push(waiting);
        }
        self.bytes -= bytes;
        if self.waiting.is_empty() {
            self.waiting = VecDeque::new();
        }
        batch
    }
}

impl QueuedRequest {
    /// Returns the message to store, if this is the first arrival of one.
    fn new_message(&self) -> Option<&MqttMessage> {
        let ClientRequest::Publish(publication) = &self.request else { return None };
        (!self.is_repeat).then_some(&publication.message)
    }
}

impl SessionContext {
    /// Carries out a batch for [`Route::Topics`], and returns the answers.
    pub(super) async fn run_publishes(
        &self,
        batch: Vec<QueuedRequest>,
    ) -> Result<Vec<SessionEvent>, SessionFailure> {
        let messages: Vec<&MqttMessage> =
            batch.iter().filter_map(QueuedRequest::new_message).collect();
        let mut outcomes = self.publish(&messages).await?.into_iter();
        let answers = batch.iter().filter_map(|waiting| match &waiting.request {
            ClientRequest::Publish(Publication { packet_id, message }) => {
                let outcome = if waiting.is_repeat { Ok(()) } else { outcomes.next()? };
                Some(SessionEvent::Published(*packet_id, message.qos, outcome))
            }
            ClientRequest::Release(id) => Some(SessionEvent::Released(*id)),
            ClientRequest::Subscribe(..) | ClientRequest::Unsubscribe(..) => None,
        });
        Ok(answers.collect())
    }

    /// Sends receipts and a batch for [`Route::Session`] as one update. Returns the packets that
    /// had to wait for its commit (rules H5 and H6), and the next deliveries.
    pub(super) async fn run_update(
        &self,
        mut operations: Vec<Operation>,
        batch: Vec<QueuedRequest>,
        wanted: ReceiveWindow,
    ) -> Result<(Vec<SessionEvent>, Updated), SessionFailure> {
        let save = operations.iter().position(|one| matches!(one, Operation::Save { .. }));
        // Each answer, with the place of the operation that it depends on.
        let mut answers: Vec<(Option<usize>, SessionEvent)> = Vec::new();
        for (at, operation) in operations.iter().enumerate() {
            if let Operation::Received(id) = operation {
                answers.extend(PacketId::new(*id).map(|id| (Some(at), SessionEvent::Release(id))));
            }
        }
        let mut retries = Retries::new();
        for QueuedRequest { request, is_repeat, .. } in batch {
            match request {
                // The first arrival is stored, whatever the permissions and quotas are now.
                ClientRequest::Publish(Publication { packet_id, message }) if is_repeat => {
                    answers.push((None, SessionEvent::Published(packet_id, message.qos, Ok(()))));
                }
                ClientRequest::Publish(Publication { packet_id, message }) => {
                    let qos = message.qos;
                    let held = if self.is_persistent && qos == Qos::ExactlyOnce {
                        packet_id
                    } else {
                        None
                    };
                    let id = held.map_or(UNUSED_PACKET_ID, PacketId::get);
                    let operation = self.publish_operation(id, message, &mut retries).await;
                    let place = operation.map(|operation| {
                        if held.is_none() {
                            operations.push(Operation::Release(id));
                        }
                        operations.push(operation);
                        operations.len() - 1
                    });
                    let at = place.as_ref().ok().copied();
                    let outcome = place.map(drop);
                    answers.push((at, SessionEvent::Published(packet_id, qos, outcome)));
                    if at.is_none() && self.is_resent_if_refused(qos) {
                        break;
                    }
                }
                ClientRequest::Release(id) => {
                    answers.push((Some(operations.len()), SessionEvent::Released(id)));
                    operations.push(Operation::Release(id.get()));
                }
                _ => {}
            }
        }
        let (results, updated) = self.update(operations, wanted).await?;
        let mut events = Vec::new();
        if let Some(Err(error)) = save.map(|at| results[at]) {
            return Err(error.into());
        }
        for (at, mut event) in answers {
            if let Some(Err(error)) = at.map(|at| results[at]) {
                let SessionEvent::Published(_, _, outcome) = &mut event else {
                    return Err(error.into());
                };
                *outcome = Err(error.into());
            }
            events.push(event);
        }
        // After PUBACK or PUBCOMP, a client counts on its message to precede all later ones, also
        // those of another connection (rule H15).
        let completes_publish = events.iter().any(|event| {
            matches!(
                event,
                SessionEvent::Published(_, Qos::AtLeastOnce, _) | SessionEvent::Released(_)
            )
        });
        if completes_publish {
            self.await_outbox_briefly().await;
        }
        Ok((events, updated))
    }
}
