//! Stores a client's messages: directly, or through the session task for QoS 2 (rule H5).
//!
//! # H15. A direct publish waits for the connection's messages in the outbox
//!
//! The node first asks the task whether they have left. Acknowledgements wait briefly for that too,
//! so a completed publish precedes those of the client's next connection, unless its topic is
//! stalled.
//!
//! MQTT 3.1.1 can refuse a message only by closing the connection, after which the client sends it
//! again. The node therefore drops the requests that wait behind such a message.
//!
//! *Without it:* a reading overtakes "online" on the will's topic, or QoS 1 overtakes QoS 2. A
//! message that met a full disk is stored after its successors.

use std::sync::atomic::Ordering;
use std::time::Duration;

use sprawl_core::cluster::access::Action;
use sprawl_core::error::Refused;
use sprawl_core::ids::{MessageId, TopicName};
use sprawl_core::tasks::mqtt::{MqttMessage, Operation};
use sprawl_core::zoo::is_planted;
use sprawl_server_service::messages::prepare::{NewMessage, PreparedMessage};
use sprawl_server_service::quotas::Write;
use sprawl_server_service::{Caller, ServiceError};
use tokio::time::Instant;

use super::context::SessionContext;
use super::protocol::SessionFailure;
use crate::Mqtt;
use crate::service::calls::{Retries, is_transient, retry};
use crate::service::pauses::SILENCE_MAX;

type Outcome = Result<(), ServiceError>;

impl Mqtt {
    /// Validates a message that the session task will store, charges it to the caller's quotas, and
    /// returns its topic.
    pub(super) async fn admit_to_outbox(
        &self,
        caller: &Caller,
        client: &str,
        message: &MqttMessage,
    ) -> Result<TopicName, SessionFailure> {
        self.admit_retained(&[message]).await?.into_iter().collect::<Result<(), _>>()?;
        let stored = [message.to_appended()];
        // Each attempt checks the grant, which may be revoked during the wait for a quota.
        let admit = || async {
            let topic = self.check_mqtt_message(caller, client, message).await?;
            let write = Write::atomic(&topic, &stored);
            self.service.quotas().charge_writes(caller, std::iter::once(write)).map(|_| topic)
        };
        Ok(retry(admit).await?)
    }

    async fn check_mqtt_message(
        &self,
        caller: &Caller,
        client: &str,
        message: &MqttMessage,
    ) -> Result<TopicName, ServiceError> {
        let mut prepared = self.prepare_mqtt_message(caller, client, message, None)?;
        self.service.messages().check_schemas(std::slice::from_mut(&mut prepared)).await;
        prepared.into_schema_check()?;
        Ok(self.settings().topic_of(&message.topic).clone())
    }

    fn prepare_mqtt_message(
        &self,
        caller: &Caller,
        client: &str,
        message: &MqttMessage,
        id: Option<&MessageId>,
    ) -> Result<PreparedMessage, ServiceError> {
        let caller = self.acting(caller, client, Action::Publish, message.topic.as_str())?;
        let stored = message.to_appended();
        let headers = stored.headers.into_iter().map(|(name, value)| {
            let text = String::from_utf8(value.unwrap_or_default().into());
            (name, text.expect("the headers of an MQTT message are text"))
        });
        let deletes_retained = message.retain && message.payload.is_empty();
        let ttl = message.expiry_secs.map(|secs| Duration::from_secs(secs.into()));
        let message = NewMessage {
            ttl,
            topic: self.settings().topic_of(&message.topic).as_str(),
            payload: stored.payload.unwrap_or_default(),
            id: id.map(MessageId::to_string),
            key: Some(message.topic.to_string()),
            content_type: stored.content_type,
            headers: headers.collect(),
            ..NewMessage::default()
        };
        let prepared = self.service.messages().preparer(&caller).prepare(message)?;
        Ok(if deletes_retained { prepared.into_tombstone() } else { prepared })
    }
}

impl SessionContext {
    /// Publishes messages, and returns the outcome of each. Retries keep their message ids. Fails
    /// if an outcome is still open when the time for retries is up.
    pub(super) async fn publish(
        &self,
        messages: &[&MqttMessage],
    ) -> Result<Vec<Result<(), SessionFailure>>, SessionFailure> {
        self.mqtt.await_subscriptions(messages).await;
        let mut admissions = self.mqtt.admit_retained(messages).await?;
        // No message may overtake a refused one that the client will send again.
        let first_resent = (0..messages.len())
            .find(|&at| admissions[at].is_err() && self.is_resent_if_refused(messages[at].qos));
        if let Some(at) = first_resent {
            let refusal = admissions[at];
            admissions[at..].fill(refusal);
        }
        let admitted = messages.iter().zip(&admissions).filter(|(_, admission)| admission.is_ok());
        let admitted: Vec<&MqttMessage> = admitted.map(|(message, _)| *message).collect();
        let mut stored = self.store(&admitted).await?.into_iter();
        let outcomes = admissions.into_iter().map(|admission| {
            admission?;
            Ok(stored.next().expect("an outcome for each admitted message")?)
        });
        Ok(outcomes.collect())
    }

    async fn store(&self, messages: &[&MqttMessage]) -> Result<Vec<Outcome>, SessionFailure> {
        // The first attempt leaves the id to the node, which keeps it in a lane (rule D9).
        let mut ids: Vec<Option<MessageId>> = vec![None; messages.len()];
        // An outcome is open while it is a transient error. All start that way, so the first round
        // sends every message, and later rounds only those that may still succeed.
        let unsent = ServiceError::Refused(Refused::NotReady);
        let mut outcomes: Vec<Outcome> = vec![Err(unsent); messages.len()];
        let is_open = |outcome: &Outcome| outcome.as_ref().is_err_and(is_transient);
        let mut retries = Retries::new();
        let began = Instant::now();
        self.await_outbox().await?;
        loop {
            self.confirm_session(began.elapsed() > SILENCE_MAX).await?;
            let mut places = Vec::new();
            let mut batch = Vec::new();
            for (at, outcome) in outcomes.iter_mut().enumerate().filter(|(_, one)| is_open(one)) {
                let id = ids[at].as_ref();
                match self.mqtt.prepare_mqtt_message(&self.caller, &self.client, messages[at], id) {
                    Ok(prepared) => {
                        places.push(at);
                        batch.push(prepared);
                    }
                    Err(error) => *outcome = Err(error),
                }
            }
            match self.mqtt.service.messages().publish_batch(&self.caller, batch).await {
                Ok(published) => {
                    for (at, one) in places.into_iter().zip(published) {
                        ids[at] = Some(one.id);
                        outcomes[at] = one.result.map(drop);
                    }
                }
                Err(error) => {
                    for at in places {
                        outcomes[at] = Err(error.clone());
                    }
                }
            }
            // No retry may overtake a refused message that the client will send again.
            let mut refusal = None;
            for (message, outcome) in messages.iter().zip(&mut outcomes) {
                if is_open(outcome) {
                    if let Some(error) = refusal.clone() {
                        *outcome = Err(error);
                    }
                } else if refusal.is_none() && self.is_resent_if_refused(message.qos) {
                    refusal = outcome.clone().err();
                }
            }
            let Some(Err(error)) = outcomes.iter().find(|outcome| is_open(outcome)) else {
                return Ok(outcomes);
            };
            retries.wait(error.clone()).await?;
        }
    }

    /// Validates a message for the outbox, and charges it to the caller's quotas. It waits for
    /// memory with `retries`, which the messages of a batch share.
    pub(super) async fn publish_operation(
        &self,
        packet_id: u16,
        message: MqttMessage,
        retries: &mut Retries,
    ) -> Result<Operation, SessionFailure> {
        self.mqtt.await_subscriptions(&[&message]).await;
        // The session task stores the message, so it never meets the check of publishes.
        while !is_planted("mqtt-outbox-ignores-memory")
            && let Err(error) = self.mqtt.service.memory().check_for_publish()
        {
            retries.wait(error).await?;
        }
        let topic = self.mqtt.admit_to_outbox(&self.caller, &self.client, &message).await?;
        self.has_used_outbox.store(true, Ordering::Relaxed);
        Ok(Operation::Publish { packet_id, topic, message: Box::new(message) })
    }
}
