//! The topics below `$SYS`: this node's figures, and the events of connections.
//!
//! Events are stored in a topic, so that every node's subscribers get them. The first subscription
//! below `$SYS` creates that topic; until then they are only logged.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use sprawl_core::broker::log::{PublishOptions, PublishRequest};
use sprawl_core::broker::request::Request;
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::{Offset, Source};
use sprawl_core::small_limits::Limit;
use sprawl_core::tasks::mqtt::{MqttMessage, Qos, SessionEpoch, is_disallowed};
use sprawl_server_service::{Caller, ServiceError, response};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::calls::retry;
use super::message::StoredMessage;
use super::settings::EVENTS_TOPIC;
use crate::Mqtt;

const EVENT_RETENTION: Duration = Duration::from_secs(24 * 3_600);
/// The maximum number of events that wait to be stored. Further ones are only logged.
const WAITING_EVENTS_MAX: usize = 100_000;
/// The maximum number of events that are stored at once.
const BATCH_EVENTS_MAX: Limit<usize> = Limit::new(256, "mqtt-event-batch", &[1, 4]);

/// The state behind the topics.
#[derive(Debug)]
pub(super) struct SystemTopics {
    started: Instant,
    /// The queue of the task that stores the events, once there has been one.
    events: OnceLock<mpsc::Sender<MqttMessage>>,
}

impl SystemTopics {
    pub(super) fn new() -> Self {
        Self { started: Instant::now(), events: OnceLock::new() }
    }
}

impl Mqtt {
    pub(super) async fn ensure_events_topic(&self) -> Result<(), ServiceError> {
        let config = TopicConfig { retention: Some(EVENT_RETENTION), ..TopicConfig::default() };
        retry(|| self.ensure_topic(EVENTS_TOPIC.clone(), config.clone())).await
    }

    /// Returns this node's figures, under mosquitto's names.
    pub(super) fn figures(&self) -> impl Iterator<Item = StoredMessage> {
        let all = self.service.mqtt_statistics();
        let stored_at = self.service.now();
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed).to_string();
        let figures = [
            ("version", format!("sprawl version {}", env!("CARGO_PKG_VERSION"))),
            ("uptime", format!("{} seconds", self.state.system.started.elapsed().as_secs())),
            ("clients/connected", read(&all.connections)),
            ("subscriptions/count", read(&all.subscriptions)),
            ("publish/messages/received", read(&all.received_messages)),
            ("publish/messages/sent", read(&all.sent_messages)),
            ("publish/messages/dropped", read(&all.dropped_messages)),
            ("bytes/received", read(&all.received_bytes)),
            ("bytes/sent", read(&all.sent_bytes)),
        ];
        figures.into_iter().map(move |(name, value)| {
            let name = format!("$SYS/broker/{name}").parse().expect("a valid name");
            let message = MqttMessage::new(name, value.into(), Qos::AtMostOnce);
            StoredMessage {
                message,
                topic: EVENTS_TOPIC.clone(),
                offset: Offset(0),
                stored_at,
                expires_at: None,
                record: None,
            }
        })
    }

    /// Logs and publishes the start of a connection or, with a reason, its end.
    pub(super) fn announce(
        &self,
        caller: &Caller,
        client: &str,
        epoch: SessionEpoch,
        reason: Option<&str>,
    ) {
        let address = caller.address;
        let principal = caller.principal().map(|it| it.as_str());
        let event = if reason.is_some() { "disconnected" } else { "connected" };
        tracing::info!(client, %address, principal, reason, "MQTT client {event}");
        if !self.service.view().topics.contains_key(&*EVENTS_TOPIC) {
            return;
        }
        let body = serde_json::json!({
            "event": event,
            "client_id": client,
            "connection": epoch.0,
            "principal": principal,
            "address": address.to_string(),
            "node": self.service.node().identity().name.to_string(),
            "time_ms": self.service.now().0,
            "reason": reason,
        });
        let name = format!("$SYS/broker/clients/{}/{event}", escape(client));
        let name = name.parse().expect("an escaped client id fits in a name");
        let mut message = MqttMessage::new(name, body.to_string().into(), Qos::AtLeastOnce);
        message.content_type = Some("application/json".to_owned());
        let queue = self.state.system.events.get_or_init(|| {
            let (sender, events) = mpsc::channel(WAITING_EVENTS_MAX);
            tokio::spawn(self.clone().store_events(events));
            sender
        });
        if queue.try_send(message).is_err() {
            tracing::warn!(client, "too many MQTT events wait to be stored; dropped one");
        }
    }

    async fn store_events(self, mut events: mpsc::Receiver<MqttMessage>) {
        let events_max = BATCH_EVENTS_MAX.get();
        loop {
            let mut batch = Vec::new();
            tokio::select! {
                biased;
                _ = events.recv_many(&mut batch, events_max) => {}
                () = self.service.shutting_down() => return,
            }
            let stored = join_all(batch.iter().map(|event| self.store_event(event))).await;
            if let Some(error) = stored.into_iter().find_map(Result::err) {
                tracing::warn!(%error, "cannot store the events of MQTT connections");
            }
        }
    }

    async fn store_event(&self, event: &MqttMessage) -> Result<(), ServiceError> {
        let message = event.to_published(self.new_message_id());
        let attempt = || async {
            let topic = EVENTS_TOPIC.clone();
            let request = PublishRequest {
                source: Source::NODE,
                topic,
                message: message.clone(),
                options: PublishOptions::default(),
            };
            response::published(
                self.service.request(Request::Publish(request), Duration::ZERO).await,
            )
        };
        retry(attempt).await.map(drop)
    }
}

/// Makes a client id one level of a topic name.
fn escape(client: &str) -> String {
    let mut level = String::new();
    for character in client.chars() {
        if "%/+#".contains(character) || is_disallowed(character) {
            level.extend(character.to_string().bytes().map(|byte| format!("%{byte:02X}")));
        } else {
            level.push(character);
        }
    }
    level
}
