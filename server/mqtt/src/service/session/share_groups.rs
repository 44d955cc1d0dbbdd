//! Shared subscriptions, each of which is an ordinary subscription with a filter on the key.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use sprawl_core::broker::request::{AckToken, Delivered};
use sprawl_core::cluster::access::Action;
use sprawl_core::cluster::subscription::{Condition, Filter, StartFrom};
use sprawl_core::error::Refused;
use sprawl_core::ids::{SubscriptionId, TopicName};
use sprawl_core::tasks::mqtt::{
    DeliveryOptions, DiscardReason, LogPosition, MqttSubscription, RETAINED_PARTITION,
    SessionReply, SessionRequest, TopicFilter,
};
use sprawl_server_service::ServiceError;
use sprawl_server_service::messages::consumer::{PULL_MAX, PULL_WAIT_MAX};
use sprawl_server_service::messages::delivery_settings::DeliverySettings;
use sprawl_server_service::messages::settle::SettleRequest;
use sprawl_server_service::mqtt::unexpected_reply;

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
        let mqtt = &self.mqtt;
        let settings = self.mqtt.settings();
        let topics: Vec<String> =
            settings.topics_of(filter).iter().map(ToString::to_string).collect();
        let subscribe = || async {
            let caller = self.acting(Action::Consume, filter.pattern())?;
            let new =
                mqtt.service.subscriptions().prepare(&caller, Some(id.to_string()), &topics)?;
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
            mqtt.service
                .subscriptions()
                .subscribe(&caller, new, StartFrom::Latest, delivery)
                .await
                .map(drop)
        };
        retry(subscribe).await
    }

    /// Returns the start of a share: that of its members or, if it has none, the present. Its
    /// subscription may hold older messages, from a share that has ended (rule H13).
    pub(super) async fn share_start(
        &self,
        filter: &TopicFilter,
        topics: &[TopicName],
    ) -> Result<Vec<LogPosition>, ServiceError> {
        // These come first, so that they precede the SUBACK of any member that is not found.
        let ends = self.mqtt.log_ends(topics).await?;
        let find = async |partition| {
            let request = SessionRequest::FindShare(partition, filter.clone());
            match retry(|| self.mqtt.service.mqtt().call_session_task(&request)).await? {
                SessionReply::Share(start) => Ok(start),
                _ => Err(unexpected_reply()),
            }
        };
        // One round can miss both a member that joins and the one that then leaves.
        for _ in 0..2 {
            let found = try_join_all((0..RETAINED_PARTITION).map(find)).await?;
            if let Some(start) = found.into_iter().flatten().next() {
                return Ok(start);
            }
        }
        Ok(ends)
    }

    /// Waits for messages of a shared subscription. Fails only if the caller has lost access.
    pub(super) async fn pull_share(
        &self,
        id: &SubscriptionId,
        subscription: &MqttSubscription,
        count_max: usize,
    ) -> Result<Vec<Outgoing>, ServiceError> {
        let service = &self.mqtt.service;
        let mut count_max = count_max.min(PULL_MAX.normal());
        loop {
            // The client's receive window is a buffer (rule S10).
            let caller = self.acting(Action::Consume, subscription.filter.pattern())?;
            // Batches are for a backlog. A member waits for one message, and leaves the rest of a
            // burst to the other members.
            let wait = if count_max > 1 { Duration::ZERO } else { PULL_WAIT_MAX };
            let pull = service.messages().pull(&caller, id, count_max, wait, true);
            let failure = match pull.await {
                Ok(pulled) if pulled.messages.is_empty() && count_max > 1 => {
                    count_max = 1;
                    continue;
                }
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

    /// Acknowledges messages or extends their leases, in the background. If the retries fail too,
    /// they are delivered again.
    pub(super) fn settle_share(
        &self,
        id: SubscriptionId,
        filter: &TopicFilter,
        tokens: Vec<AckToken>,
        request: fn(Vec<AckToken>) -> SettleRequest,
    ) {
        let Ok(caller) = self.acting(Action::Consume, filter.pattern()) else { return };
        let service = self.mqtt.service.clone();
        let caller = caller.into_owned();
        tokio::spawn(async move {
            if let Err(error) =
                retry(|| service.messages().settle(&caller, &id, request(tokens.clone()))).await
            {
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
        let offset = record.header().offset;
        let is_later =
            |start: &LogPosition| start.partition == token.partition && start.offset > offset;
        let is_current = !subscription.from.iter().any(is_later);
        let stored = if is_current {
            StoredMessage::read(record, &topic, self.mqtt.settings())
        } else {
            None
        };
        let message = stored.and_then(|stored| {
            let options =
                DeliveryOptions::of(&stored.message, &self.client, &subscription.options)?;
            Some(Content::Message(Arc::new(stored), options))
        });
        let content = message.unwrap_or(Content::Discard(DiscardReason::Undeliverable));
        Outgoing { content, origin: Origin::Share(id.clone(), token) }
    }
}
