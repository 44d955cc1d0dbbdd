//! Adds and removes the subscriptions of a session.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use sprawl_core::cluster::access::Action;
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::mqtt::{
    LogPosition, MqttSubscription, Operation, Qos, SubscriptionOptions, TopicFilter,
};
use sprawl_server_service::ServiceError;
use sprawl_server_service::authorization::Need;

use super::context::SessionContext;
use super::outgoing::RetainedCursor;
use super::protocol::{FilterRequest, SendRetained, SessionFailure};
use crate::Mqtt;

/// The subscriptions of a connection, which the hub knows until this is dropped.
pub(super) struct Subscriptions {
    mqtt: Mqtt,
    number: u64,
    by_filter: BTreeMap<TopicFilter, Arc<MqttSubscription>>,
}

/// The result of one filter of a SUBSCRIBE packet.
pub(super) type Accepted = Result<(MqttSubscription, SendRetained), SessionFailure>;

impl Subscriptions {
    pub(super) fn new(mqtt: Mqtt, number: u64) -> Self {
        Self { mqtt, number, by_filter: BTreeMap::new() }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<MqttSubscription>> + Clone {
        self.by_filter.values()
    }

    /// Returns whether the subscription is new. One that replaces another keeps its start.
    pub(super) fn insert(&mut self, mut subscription: MqttSubscription) -> bool {
        let old = self.by_filter.remove(&subscription.filter);
        match &old {
            Some(old) => subscription.from.clone_from(&old.from),
            None => {
                _ = self
                    .mqtt
                    .service
                    .mqtt_statistics()
                    .subscriptions
                    .fetch_add(1, Ordering::Relaxed)
            }
        }
        let subscription = Arc::new(subscription);
        self.mqtt.state.hub.lock().subscribe(self.number, &subscription);
        self.by_filter.insert(subscription.filter.clone(), subscription);
        old.is_none()
    }

    /// Returns whether the subscription existed.
    pub(super) fn remove(&mut self, filter: &TopicFilter) -> bool {
        let existed = self.by_filter.remove(filter).is_some();
        self.mqtt.state.hub.lock().unsubscribe(self.number, filter);
        self.mqtt
            .service
            .mqtt_statistics()
            .subscriptions
            .fetch_sub(existed.into(), Ordering::Relaxed);
        existed
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        while let Some(filter) = self.by_filter.keys().next().cloned() {
            self.remove(&filter);
        }
    }
}

impl SessionContext {
    /// Checks that the caller may read all that a filter can match, and returns those topics.
    pub(super) fn authorize_filter(
        &self,
        filter: &TopicFilter,
    ) -> Result<Vec<TopicName>, ServiceError> {
        let topics = self.mqtt.settings().topics_of(filter);
        for topic in &topics {
            self.mqtt
                .service
                .authorize(&self.caller, Need::Topics(Action::Consume, topic.as_str()))?;
        }
        Ok(topics)
    }

    /// Stores subscriptions in the session, and starts to read their topics.
    pub(super) async fn subscribe(
        &self,
        requests: Vec<FilterRequest>,
    ) -> Result<Vec<Accepted>, SessionFailure> {
        let (mut accepted, mut ends) = (Vec::new(), Vec::new());
        for FilterRequest { filter, options, retained } in requests {
            let subscription = self.open_subscription(&filter, options, &mut ends).await;
            accepted.push(subscription.map(|subscription| (subscription, retained)));
        }
        self.mqtt.ensure_tails(&ends);
        let valid = accepted.iter().flatten();
        let operations = valid.map(|(one, _)| Operation::Subscribe(one.clone())).collect();
        let (results, _) = self.update(operations, (0, 0)).await?;
        for (one, result) in accepted.iter_mut().filter(|one| one.is_ok()).zip(results) {
            if let Err(error) = result {
                *one = Err(error.into());
            }
        }
        Ok(accepted)
    }

    /// Prepares to read the retained messages of subscriptions that have started (rule H8). Each
    /// comes with whether it is new.
    pub(super) async fn retained_cursors(
        &self,
        started: Vec<(MqttSubscription, bool)>,
    ) -> Result<Vec<RetainedCursor>, ServiceError> {
        let (mut cursors, mut ends) = (Vec::new(), Vec::new());
        for (mut subscription, is_new) in started {
            let new = is_new.then(|| subscription.clone());
            let topics = self.mqtt.settings().topics_of(&subscription.filter);
            subscription.from = self.ends_of(&topics, &mut ends).await?;
            cursors.push(RetainedCursor { subscription, new, after: None });
        }
        Ok(cursors)
    }

    /// Starts to read the topics of a resumed session, whose permissions may have changed.
    ///
    /// Its subscriptions start anew for this node. The node's reader may lag, and would otherwise
    /// repeat messages of QoS 0 that the previous connection has delivered (rule H4).
    pub(super) async fn resume(&self, stored: &mut [MqttSubscription]) -> Result<(), ServiceError> {
        let mut ends = Vec::new();
        for subscription in stored {
            let topics = self.authorize_filter(&subscription.filter)?;
            subscription.from = self.ends_of(&topics, &mut ends).await?;
        }
        self.mqtt.ensure_tails(&ends);
        Ok(())
    }

    async fn open_subscription(
        &self,
        filter: &str,
        mut options: SubscriptionOptions,
        ends: &mut Vec<LogPosition>,
    ) -> Result<MqttSubscription, SessionFailure> {
        let filter: TopicFilter = filter.parse()?;
        let topics = self.authorize_filter(&filter)?;
        let Some(id) = filter.shared_subscription_id() else {
            let from = self.ends_of(&topics, ends).await?;
            return Ok(MqttSubscription { filter, options, from });
        };
        self.join_share(&id, &filter).await?;
        options.qos = options.qos.min(Qos::AtLeastOnce);
        Ok(MqttSubscription { filter, options, from: Vec::new() })
    }

    /// Returns the log ends of topics. Reads only those that `known` lacks, and adds them to it.
    async fn ends_of(
        &self,
        topics: &[TopicName],
        known: &mut Vec<LogPosition>,
    ) -> Result<Vec<LogPosition>, ServiceError> {
        let mut missing = topics.to_vec();
        missing.retain(|topic| !known.iter().any(|end| end.topic == *topic));
        known.extend(self.mqtt.log_ends(&missing).await?);
        Ok(known.iter().filter(|end| topics.contains(&end.topic)).cloned().collect())
    }
}
