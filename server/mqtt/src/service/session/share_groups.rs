//! Shared subscriptions, each of which is an ordinary subscription with a filter on the key.

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::request::{AckToken, Delivered};
use sprawl_core::cluster::subscription::{Condition, Filter, StartFrom};
use sprawl_core::error::Refused;
use sprawl_core::ids::SubscriptionId;
use sprawl_core::tasks::mqtt::{DeliveryOptions, DiscardReason, MqttSubscription, TopicFilter};
use sprawl_server_service::ServiceError;
use sprawl_server_service::messages::consumer::{PULL_MAX, PULL_WAIT_MAX};
use sprawl_server_service::messages::delivery_settings::DeliverySettings;
use sprawl_server_service::messages::settle::SettleRequest;

use super::context::SessionContext;
use super::outgoing::{Content, Origin, Outgoing};
use crate::service::calls::retry;
use crate::service::message::StoredMessage;

/// The pause after a failed pull, and at least the time between two empty ones.
const PULL_PAUSE: Duration = Duration::from_millis(200);
/// The bounds on the time for which an unused subscription is kept.
const EXPIRY_MIN: Duration = Duration::from_secs(3_600);
const EXPIRY_MAX: Duration = Duration::from_secs(365 * 24 * 3_600);

impl SessionContext {
    /// Creates the subscription that serves a shared filter, unless it exists.
    pub(super) async fn join_share(
        &self,
        id: &SubscriptionId,
        filter: &TopicFilter,
    ) -> Result<(), ServiceError> {
        let (mqtt, settings) = (&self.mqtt, self.mqtt.settings());
        let topics: Vec<String> =
            settings.topics_of(filter).iter().map(ToString::to_string).collect();
        let subscribe = || async {
            let new =
                mqtt.service.prepare_subscription(&self.caller, Some(id.to_string()), &topics)?;
            if mqtt.service.view().subscriptions.contains_key(id) {
                return Ok(());
            }
            let key = Some(Condition::Mqtt(filter.clone()));
            let delivery = DeliverySettings {
                filter: Some(Some(Filter { key, headers: Vec::new() })),
                expires: Some(Some(settings.session_expiry_max.clamp(EXPIRY_MIN, EXPIRY_MAX))),
                ack_wait: None,
                max_deliver: None,
                backoff: None,
            };
            mqtt.service.subscribe(&self.caller, new, StartFrom::Latest, delivery).await.map(drop)
        };
        retry(subscribe).await
    }

    /// Waits for messages of a shared subscription. Fails only if the caller has lost access.
    pub(super) async fn pull_share(
        &self,
        id: &SubscriptionId,
        subscription: &MqttSubscription,
        count_max: usize,
    ) -> Result<Vec<Outgoing>, ServiceError> {
        let (service, count_max) = (&self.mqtt.service, count_max.min(PULL_MAX));
        loop {
            // The client's receive window is a buffer (rule S10).
            let pull = service.pull_or_prefetch(&self.caller, id, count_max, PULL_WAIT_MAX, true);
            let failure = match pull.await {
                Ok(pulled) if pulled.messages.is_empty() => None,
                Ok(pulled) => {
                    let outgoing = |one| self.shared_outgoing(id, subscription, one);
                    return Ok(pulled.messages.into_iter().map(outgoing).collect());
                }
                Err(ServiceError::Refused(Refused::NoSubscription(_))) => {
                    self.join_share(id, &subscription.filter).await.err()
                }
                Err(error) => Some(error),
            };
            match failure {
                Some(error) if error.is_access_error() => return Err(error),
                _ => tokio::time::sleep(PULL_PAUSE).await,
            }
        }
    }

    /// Acknowledges messages in the background. If the retries fail too, they are delivered again.
    pub(super) fn acknowledge_share(&self, id: SubscriptionId, tokens: Vec<AckToken>) {
        let (mqtt, caller) = (self.mqtt.clone(), self.caller.clone());
        tokio::spawn(async move {
            let request = || SettleRequest::ack_tracked(tokens.clone());
            if let Err(error) = retry(|| mqtt.service.settle(&caller, &id, request())).await {
                tracing::debug!(subscription = %id, %error, "MQTT acknowledgements failed");
            }
        });
    }

    fn shared_outgoing(
        &self,
        id: &SubscriptionId,
        subscription: &MqttSubscription,
        Delivered { topic, record, token, .. }: Delivered,
    ) -> Outgoing {
        let stored = StoredMessage::read(record, &topic, self.mqtt.settings());
        let message = stored.and_then(|stored| {
            let options = [&subscription.options];
            let options = DeliveryOptions::combine(&stored.message, &self.client, options)?;
            Some(Content::Message(Arc::new(stored), options))
        });
        let content = message.unwrap_or(Content::Discard(DiscardReason::Undeliverable));
        Outgoing { content, origin: Origin::Share(id.clone(), token) }
    }
}
