//! The identity of a connection, and its calls to the session task.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use sprawl_core::cluster::access::Action;
use sprawl_core::tasks::mqtt::{
    Disconnect, MqttTopic, OPERATIONS_MAX, Operation, Qos, SessionEpoch, SessionError,
    SessionReply, SessionRequest, Update, Updated,
};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::mqtt::unexpected_reply;
use sprawl_server_service::{Caller, ServiceError};
use tokio::time::timeout;

use super::protocol::SessionFailure;
use crate::Mqtt;
use crate::service::calls::{Retries, retry};

/// The first pause between two barriers. The outbox usually needs just one commit.
const BARRIER_PAUSE: Duration = Duration::from_millis(1);
/// The longest time for which an answer waits for the outbox. A takeover waits longer (rule H7).
const OUTBOX_WAIT_MAX: Duration = Duration::from_millis(500);

/// The state that a session shares with its operations in flight.
pub(super) struct SessionContext {
    pub(super) mqtt: Mqtt,
    pub(super) caller: Caller,
    pub(super) client: String,
    /// The connection's number in the hub.
    pub(super) number: u64,
    pub(super) epoch: SessionEpoch,
    pub(super) is_persistent: bool,
    /// The MQTT topic of the connection's will.
    pub(super) will_topic: Option<MqttTopic>,
    /// Whether an acknowledgement can tell the client that its message was refused.
    pub(super) has_reason_codes: bool,
    /// The number of the latest update.
    pub(super) sequence: AtomicU64,
    /// The number of the node's pauses after which the connection still had its session.
    pub(super) pauses: AtomicU64,
    /// Whether a message of this connection may still be in the task's outbox.
    pub(super) has_used_outbox: AtomicBool,
}

/// The deliveries that an update asks for.
#[derive(Clone, Copy)]
pub(super) struct ReceiveWindow {
    /// The first position in the session's queue.
    pub(super) from: u64,
    pub(super) count_max: u32,
}

impl ReceiveWindow {
    pub(super) const EMPTY: Self = Self { from: 0, count_max: 0 };
}

impl SessionContext {
    /// Whether the refusal of a message closes the connection, so that the client sends it again
    /// on the next one. The requests behind it must then not be carried out (rule H15).
    pub(super) fn is_resent_if_refused(&self, qos: Qos) -> bool {
        !self.has_reason_codes && qos != Qos::AtMostOnce
    }

    /// Applies operations, and returns the result of each. Only one call may be in flight.
    pub(super) async fn update(
        &self,
        operations: Vec<Operation>,
        wanted: ReceiveWindow,
    ) -> Result<(Vec<Result<(), SessionError>>, Updated), SessionFailure> {
        let is_single = operations.len() <= OPERATIONS_MAX;
        let mut results = Vec::new();
        let mut rest = &operations[..];
        loop {
            let (part, later) = rest.split_at(rest.len().min(OPERATIONS_MAX));
            let window = if is_single { wanted } else { ReceiveWindow::EMPTY };
            match self.update_atomically(part.to_vec(), window).await? {
                Ok(updated) if is_single => return Ok((vec![Ok(()); part.len()], updated)),
                Ok(_) => results.extend(vec![Ok(()); part.len()]),
                // A rejection does not name the operation that caused it.
                Err(_) => {
                    for operation in part {
                        let alone = self
                            .update_atomically(vec![operation.clone()], ReceiveWindow::EMPTY)
                            .await?;
                        results.push(alone.map(drop));
                    }
                }
            }
            rest = later;
            if rest.is_empty() {
                return Ok((
                    results,
                    Updated { deliveries: Vec::new(), has_more: self.is_persistent },
                ));
            }
        }
    }

    /// Fails if the session was taken over while the node was paused, or while a publish `is_late`.
    /// Old messages would otherwise follow those of the new connection (rule H1).
    pub(super) async fn confirm_session(&self, is_late: bool) -> Result<(), SessionFailure> {
        let pauses = self.mqtt.state.pauses.count();
        if self.pauses.swap(pauses, Ordering::Relaxed) < pauses || is_late {
            // Boxed, so that the future of an ordinary publish stays small.
            Box::pin(self.update(Vec::new(), ReceiveWindow::EMPTY)).await?;
        }
        Ok(())
    }

    /// Waits until the connection's messages have left the outbox, so that a direct publish cannot
    /// overtake them (rule H15).
    pub(super) async fn await_outbox(&self) -> Result<(), SessionFailure> {
        if !self.has_used_outbox.load(Ordering::Relaxed) {
            return Ok(());
        }
        // Boxed, so that the future of an ordinary publish stays small.
        Box::pin(self.await_barrier()).await
    }

    async fn await_barrier(&self) -> Result<(), SessionFailure> {
        let barrier = SessionRequest::Barrier { client: self.client.clone(), epoch: self.epoch };
        let mut retries = Retries::starting_with(BARRIER_PAUSE);
        loop {
            let reply = self.call(barrier.clone()).await?;
            if reply != SessionReply::Refused(SessionError::Lagging) {
                self.has_used_outbox.store(false, Ordering::Relaxed);
                return Ok(());
            }
            let reason = "an earlier message of this client has not reached its topic".to_owned();
            retries.wait(ServiceError::Unavailable(reason)).await?;
        }
    }

    /// Like [`Self::await_outbox`], for a request that may go ahead while a topic is unavailable.
    pub(super) async fn await_outbox_briefly(&self) {
        // The messages are replicated already, and the next direct publish waits for them again.
        _ = timeout(OUTBOX_WAIT_MAX, self.await_outbox()).await;
    }

    /// Returns the caller that performs an action on an MQTT topic or a filter.
    pub(super) fn acting(&self, action: Action, on: &str) -> Result<Cow<'_, Caller>, ServiceError> {
        self.mqtt.acting(&self.caller, &self.client, action, on)
    }

    /// Checks that the caller may still publish its will.
    pub(super) fn authorize_will(&self) -> Result<(), ServiceError> {
        let Some(name) = &self.will_topic else { return Ok(()) };
        let topic = self.mqtt.settings().topic_of(name);
        let caller = self.acting(Action::Publish, name.as_str())?;
        self.mqtt.service.access().authorize(&caller, Need::Publish(topic))
    }

    /// Tells the session task that the connection has ended. Returns whether it has answered.
    pub(super) async fn disconnect(&self, discards_will: bool, expiry_secs: Option<u32>) -> bool {
        let disconnect = Disconnect {
            client: self.client.clone(),
            epoch: self.epoch,
            is_normal: discards_will,
            expiry_secs,
        };
        self.call(SessionRequest::Disconnect(disconnect)).await.is_ok()
    }

    /// Sends an idempotent request until it is answered.
    pub(super) async fn call(
        &self,
        request: SessionRequest,
    ) -> Result<SessionReply, SessionFailure> {
        Ok(retry(|| self.mqtt.service.mqtt().call_session_task(&request)).await?)
    }

    /// Sends one update, which keeps its number when it is repeated (rule H2).
    async fn update_atomically(
        &self,
        operations: Vec<Operation>,
        wanted: ReceiveWindow,
    ) -> Result<Result<Updated, SessionError>, SessionFailure> {
        let ReceiveWindow { from: receive_from, count_max: receive_max } = wanted;
        let client = self.client.clone();
        let epoch = self.epoch;
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed) + 1;
        let update = Update { client, epoch, sequence, operations, receive_from, receive_max };
        let reply = self.call(SessionRequest::Update(update)).await?;
        if let SessionReply::Updated(updated) = reply {
            return Ok(Ok(updated));
        }
        let SessionReply::Refused(error) = reply else { return Err(unexpected_reply().into()) };
        if matches!(error, SessionError::Fenced | SessionError::Superseded) {
            return Err(error.into());
        }
        Ok(Err(error))
    }
}
