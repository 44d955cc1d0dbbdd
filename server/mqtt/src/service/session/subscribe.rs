//! Adds and removes the subscriptions of a session.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use sprawl_core::cluster::access::Action;
use sprawl_core::ids::{Offset, TopicName};
use sprawl_core::tasks::mqtt::{
    LogPosition, MqttSubscription, MqttTopic, Operation, Qos, SessionError, SubscriptionOptions,
    TopicFilter,
};
use sprawl_server_service::ServiceError;
use sprawl_server_service::authorization::Need;

use super::context::{ReceiveWindow, SessionContext};
use super::outgoing::RetainedCursor;
use super::protocol::{FilterRequest, SendRetained, SessionFailure};
use crate::Mqtt;
use crate::service::settings::is_system;

/// The subscriptions of a connection, which the hub knows until this is dropped.
pub(super) struct Subscriptions {
    mqtt: Mqtt,
    number: u64,
    /// The subscriptions of each [`Kind`], so that a message is not compared with all of them.
    /// Each list is sorted by filter. For the usual few, it is much smaller than a map.
    by_kind: [Vec<Arc<MqttSubscription>>; 3],
}

#[derive(Clone, Copy)]
enum Kind {
    Exact,
    Wildcard,
    Shared,
}

impl Kind {
    fn of(filter: &TopicFilter) -> usize {
        (match filter.share_name() {
            Some(_) => Self::Shared,
            None if filter.as_str().contains(['+', '#']) => Self::Wildcard,
            None => Self::Exact,
        }) as usize
    }
}

/// The result of one filter of a SUBSCRIBE packet.
pub(super) type Accepted = Result<(MqttSubscription, SendRetained), SessionFailure>;

impl Subscriptions {
    pub(super) fn new(mqtt: Mqtt, number: u64) -> Self {
        Self { mqtt, number, by_kind: Default::default() }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<MqttSubscription>> + Clone {
        self.by_kind.iter().flatten()
    }

    pub(super) fn shared(&self) -> impl Iterator<Item = &Arc<MqttSubscription>> {
        self.by_kind[Kind::Shared as usize].iter()
    }

    /// Returns the subscriptions that match a topic and are not shared.
    pub(super) fn matching(&self, topic: &MqttTopic) -> impl Iterator<Item = &MqttSubscription> {
        let exact = topic.as_str().parse::<TopicFilter>().ok();
        let plain = &self.by_kind[Kind::Exact as usize];
        let exact = exact.and_then(|filter| Some(&plain[place_of(&filter, plain).ok()?]));
        let wild = self.by_kind[Kind::Wildcard as usize].iter();
        exact.into_iter().chain(wild.filter(|one| one.filter.matches(topic))).map(|one| &**one)
    }

    /// Returns the places of the new filters that exceed the limit on subscriptions.
    pub(super) fn excess(&self, requests: &[FilterRequest]) -> BTreeSet<usize> {
        let count: usize = self.by_kind.iter().map(Vec::len).sum();
        let room = (self.mqtt.settings().subscriptions_max as usize).saturating_sub(count);
        let mut added = BTreeSet::new();
        let mut excess = BTreeSet::new();
        for (at, request) in requests.iter().enumerate() {
            let Ok(filter) = request.filter.parse::<TopicFilter>() else { continue };
            let exists = place_of(&filter, &self.by_kind[Kind::of(&filter)]).is_ok();
            if exists || added.contains(&filter) {
                continue;
            }
            _ = if added.len() < room { added.insert(filter) } else { excess.insert(at) };
        }
        excess
    }

    /// Returns whether the subscription is new. One that replaces another keeps its start.
    pub(super) fn insert(&mut self, mut subscription: MqttSubscription) -> bool {
        let list = &mut self.by_kind[Kind::of(&subscription.filter)];
        let place = place_of(&subscription.filter, list);
        if let Ok(at) = place {
            subscription.from.clone_from(&list[at].from);
        }
        let subscription = Arc::new(subscription);
        self.mqtt.state.hub.lock().subscribe(self.number, &subscription);
        match place {
            Ok(at) => list[at] = subscription,
            Err(at) => {
                list.insert(at, subscription);
                self.mqtt.service.mqtt_statistics().subscriptions.fetch_add(1, Ordering::Relaxed);
            }
        }
        place.is_err()
    }

    /// Returns whether the subscription existed.
    pub(super) fn remove(&mut self, filter: &TopicFilter) -> bool {
        let list = &mut self.by_kind[Kind::of(filter)];
        let Ok(at) = place_of(filter, list) else { return false };
        list.remove(at);
        self.unregister(filter);
        true
    }

    fn unregister(&self, filter: &TopicFilter) {
        self.mqtt.state.hub.lock().unsubscribe(self.number, filter);
        self.mqtt.service.mqtt_statistics().subscriptions.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        for subscription in self.iter() {
            self.unregister(&subscription.filter);
        }
    }
}

/// Returns the place of a filter in a sorted list, or else the place at which it belongs.
fn place_of(filter: &TopicFilter, list: &[Arc<MqttSubscription>]) -> Result<usize, usize> {
    list.binary_search_by(|one| one.filter.cmp(filter))
}

impl SessionContext {
    /// Checks that the caller may read all that a filter can match, and returns those topics.
    pub(super) fn authorize_filter(
        &self,
        filter: &TopicFilter,
    ) -> Result<Vec<TopicName>, ServiceError> {
        let topics = self.mqtt.settings().topics_of(filter);
        let caller = self.acting(Action::Consume, filter.pattern())?;
        for topic in &topics {
            self.mqtt
                .service
                .access()
                .authorize(&caller, Need::Topics(Action::Consume, topic.as_str()))?;
        }
        Ok(topics)
    }

    /// Like [`Self::authorize_filter`], but a denial is neither counted nor audited.
    pub(super) fn may_subscribe(&self, filter: &TopicFilter) -> bool {
        let Ok(caller) = self.acting(Action::Consume, filter.pattern()) else { return false };
        let may_read = |topic: &TopicName| {
            self.mqtt
                .service
                .access()
                .permits(&caller, Need::Topics(Action::Consume, topic.as_str()))
        };
        self.mqtt.settings().topics_of(filter).iter().all(may_read)
    }

    /// Stores subscriptions in the session, and starts to read their topics. Those at the places
    /// in `excess` are refused.
    pub(super) async fn subscribe(
        &self,
        requests: Vec<FilterRequest>,
        excess: BTreeSet<usize>,
    ) -> Result<Vec<Accepted>, SessionFailure> {
        let mut accepted = Vec::new();
        let mut ends = Vec::new();
        for (at, FilterRequest { filter, options, retained }) in requests.into_iter().enumerate() {
            let subscription = match excess.contains(&at) {
                true => Err(SessionError::TooManySubscriptions.into()),
                false => self.open_subscription(&filter, options, &mut ends).await,
            };
            accepted.push(subscription.map(|subscription| (subscription, retained)));
        }
        self.mqtt.ensure_tails(&ends);
        let valid = accepted.iter().flatten();
        let operations = valid.map(|(one, _)| Operation::Subscribe(one.clone())).collect();
        let (results, _) = self.update(operations, ReceiveWindow::EMPTY).await?;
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
        let mut cursors = Vec::new();
        let mut ends = Vec::new();
        for (mut subscription, is_new) in started {
            let new = is_new.then(|| subscription.clone());
            let topics = self.mqtt.settings().topics_of(&subscription.filter);
            subscription.from = self.ends_of(&topics, &mut ends).await?;
            cursors.push(RetainedCursor { subscription, new, after: None });
        }
        Ok(cursors)
    }

    /// Starts to read the topics of a resumed session, whose permissions may have changed. Returns
    /// their ends.
    ///
    /// The node's reader may lag, and must not repeat messages of QoS 0 that the previous
    /// connection has delivered (rule H4). So subscriptions start anew for this node, unless the
    /// session `has_cursors`, whose stream selects the messages itself.
    pub(super) async fn resume(
        &self,
        stored: &mut [MqttSubscription],
        has_cursors: bool,
    ) -> Result<Vec<LogPosition>, ServiceError> {
        let mut ends = Vec::new();
        for subscription in stored {
            let topics = self.authorize_filter(&subscription.filter)?;
            if subscription.filter.share_name().is_none() {
                subscription.from = self.ends_of(&topics, &mut ends).await?;
            }
            if has_cursors && subscription.filter.share_name().is_none() {
                subscription.from.dedup_by(|one, other| one.topic == other.topic);
                subscription.from.iter_mut().for_each(|start| start.offset = Offset(0));
            }
        }
        self.mqtt.ensure_tails(&ends);
        Ok(ends)
    }

    async fn open_subscription(
        &self,
        filter: &str,
        mut options: SubscriptionOptions,
        ends: &mut Vec<LogPosition>,
    ) -> Result<MqttSubscription, SessionFailure> {
        let filter: TopicFilter = filter.parse()?;
        let topics = self.authorize_filter(&filter)?;
        if is_system(filter.pattern()) {
            self.mqtt.ensure_events_topic().await?;
        }
        let Some(id) = filter.shared_subscription_id() else {
            let from = self.ends_of(&topics, ends).await?;
            return Ok(MqttSubscription { filter, options, from });
        };
        self.join_share(&id, &filter).await?;
        options.qos = options.qos.min(Qos::AtLeastOnce);
        let from = self.share_start(&filter, &topics).await?;
        Ok(MqttSubscription { filter, options, from })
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
