//! The start and the end of a session on a connection.
//!
//! # Z11. A will is charged at CONNECT, and authorized when it is due
//!
//! Its owner is in a row beside it. A denied will stays in its session.
//!
//! *Without it:* a client writes past its quota by breaking connections, and past a revocation by a
//! delay.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::Poll;
use std::time::Duration;

use sprawl_core::tasks::mqtt::{
    CLIENT_ID_BYTES_MAX, Connect, Connected, ConnectionId, Opened, RETAINED_PARTITION,
    SessionError, SessionReply, SessionRequest, Will,
};
use sprawl_server_service::mqtt::unexpected_reply;
use sprawl_server_service::{Caller, ServiceError};
use tokio::time::{sleep, timeout};

use super::context::SessionContext;
use super::protocol::{ConnectRequest, SessionFailure};
use super::{MqttSession, Registration};
use crate::Mqtt;
use crate::service::calls::{Retries, retry};
use crate::service::hub::Feed;

/// The longest time for which a connection waits until its client's previous one has ended.
const PREDECESSOR_WAIT_MAX: Duration = Duration::from_secs(3);
const PREDECESSOR_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The longest time for which a will waits for a rate quota. Its client may have given up by then.
const WILL_WAIT_MAX: Duration = Duration::from_secs(10);
/// The longest time for which the requests of a closed connection are still carried out.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(30);

impl Mqtt {
    /// Opens or resumes a client's session. Also returns whether it was resumed.
    pub(crate) async fn open_mqtt_session(
        &self,
        caller: Caller,
        request: ConnectRequest,
    ) -> Result<(MqttSession, bool), SessionFailure> {
        let ConnectRequest { client, clean_start, expiry_secs, will, receive_max, .. } = request;
        if client.len() > CLIENT_ID_BYTES_MAX || client.contains('\0') {
            return Err(SessionError::InvalidClientId.into());
        }
        retry(|| self.ensure_mqtt_topics()).await?;
        self.ensure_watching();
        let will = match will {
            Some((message, delay_secs)) => {
                // The session task knows no quotas, so a will is charged in advance (rule Z11).
                let admitted =
                    timeout(WILL_WAIT_MAX, self.admit_to_outbox(&caller, &client, &message));
                let admitted = admitted.await.map_err(|_| ServiceError::timed_out())?;
                let topic = admitted?;
                Some(Will { topic, message, delay_secs })
            }
            None => None,
        };
        let will_topic = will.as_ref().map(|will| will.message.topic.clone());
        self.await_predecessor(&client).await;
        let mut registration = Registration::new(self, &client);
        let number = registration.number;
        let connection = ConnectionId { node: self.node_run(), number };
        let owner =
            caller.identity.as_ref().map(|one| one.principal.to_string()).unwrap_or_default();
        let connect =
            Connect { client: client.clone(), owner, connection, clean_start, expiry_secs, will };
        let pauses = AtomicU64::new(self.state.pauses.count());
        let mut accepted = self.connect_session(&caller, connect, &mut registration).await?;
        registration.may_be_open = true;
        let Connected { epoch, is_persistent, session_present, .. } = accepted.connected;
        self.state.hub.lock().mailbox(number).feed = match accepted.progress {
            Some(_) => Feed::Cursors,
            None if is_persistent => Feed::Queue,
            None => Feed::Hub,
        };
        let mqtt = self.clone();
        let context = SessionContext {
            mqtt,
            caller,
            client,
            number,
            epoch,
            is_persistent,
            will_topic,
            has_reason_codes: request.has_reason_codes,
            sequence: AtomicU64::new(0),
            pauses,
            has_used_outbox: AtomicBool::new(false),
        };
        let has_cursors = accepted.progress.is_some();
        let ends = match context.resume(&mut accepted.connected.subscriptions, has_cursors).await {
            Ok(ends) => ends,
            Err(error) => {
                // A refused connection has no will.
                registration.may_be_open = !context.disconnect(true, None).await;
                return Err(error.into());
            }
        };
        self.announce(&context.caller, &context.client, epoch, None);
        let session =
            MqttSession::new(Arc::new(context), registration, accepted, ends, receive_max);
        Ok((session, session_present))
    }

    /// Lets a DISCONNECT take effect before its client connects again. Otherwise that would count
    /// as a takeover, which publishes the will and loses the last acknowledgements.
    async fn await_predecessor(&self, client: &str) {
        let ended = async {
            while self.state.hub.lock().is_closing(client) {
                sleep(PREDECESSOR_POLL_INTERVAL).await;
            }
        };
        // After the timeout, the new connection takes the session over.
        let _ = timeout(PREDECESSOR_WAIT_MAX, ended).await;
    }

    /// Repeats the call only after a rejection (rule H2).
    async fn connect_session(
        &self,
        caller: &Caller,
        connect: Connect,
        registration: &mut Registration,
    ) -> Result<Opened, SessionFailure> {
        let owner = self
            .service
            .actors()
            .owner_for(caller)?
            .filter(|_| connect.will.is_some())
            .map(Box::new);
        let sessions_max = self.settings().sessions_max.div_ceil(RETAINED_PARTITION);
        let mut retries = Retries::new();
        let reply = loop {
            let connect = Box::new(connect.clone());
            let request = SessionRequest::Open { connect, owner: owner.clone(), sessions_max };
            match self.service.mqtt().call_session_task(&request).await {
                Ok(SessionReply::Refused(error @ SessionError::Lagging)) => {
                    retries.wait(ServiceError::Unavailable(error.to_string())).await?;
                }
                Ok(reply) => break reply,
                Err(error) if error.may_be_stored() => {
                    // The notice of this connection may have come already, and is not repeated.
                    registration.may_be_open = true;
                    return Err(error.into());
                }
                Err(error) => retries.wait(error).await?,
            }
        };
        match reply {
            SessionReply::Refused(error) => Err(error.into()),
            SessionReply::Opened(opened) => Ok(*opened),
            _ => Err(unexpected_reply().into()),
        }
    }
}

impl MqttSession {
    /// Logs and publishes the end of the connection.
    pub(crate) fn announce_end(&self, reason: &str) {
        let SessionContext { mqtt, caller, client, epoch, .. } = &*self.context;
        mqtt.announce(caller, client, *epoch, Some(reason));
    }

    /// Carries out the remaining requests, and ends the connection. Unless the end `is_normal`, the
    /// will is published. `expiry_secs` replaces the session expiry interval.
    pub(crate) async fn close(&mut self, is_normal: bool, expiry_secs: Option<u32>) {
        let context = self.context.clone();
        context.mqtt.state.hub.lock().mark_closing(context.number);
        self.is_closing = true;
        self.outbound.stream.iter_mut().for_each(|stream| stream.cursor.close());
        let drained = poll_fn(|task| match self.poll_steps(task) {
            Ok(()) if self.step.is_some() => Poll::Pending,
            Ok(()) | Err(_) => Poll::Ready(()),
        });
        // The client has no answer to the requests that are left, and repeats them.
        let _ = timeout(DRAIN_TIME_MAX, drained).await;
        self.step = None;
        let call = context.disconnect(is_normal || context.authorize_will().is_err(), expiry_secs);
        let (has_ended, ()) = futures_util::future::join(call, self.outbound.shares.close()).await;
        self.registration.may_be_open = !has_ended;
        context.mqtt.state.hub.lock().unmark_closing(context.number);
    }
}
