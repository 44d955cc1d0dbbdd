//! Creating, describing, updating and deleting durable subscriptions.

use std::collections::BTreeSet;
use std::sync::Arc;

use sprawl_core::broker::status::Backlog;
use sprawl_core::cluster::access::Action;
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::cluster::subscription::{
    DeliveryPatch, EXPIRES_TEMPORARY, Expires, SUBSCRIPTION_TOPICS_MAX, StartFrom, Subscription,
};
use sprawl_core::error::Refused;
use sprawl_core::ids::{PartitionId, SubscriptionId, TopicName};

use super::Subscriptions;
use super::delivery_settings::DeliverySettings;
use crate::authorization::Need;
use crate::cluster::node::StatsByPartition;
use crate::groups::shares::share_of;
use crate::topics::{RESERVED_NAME, is_reserved};
use crate::{Caller, ServiceError};

/// The validated id and topic patterns of a subscription to create.
pub struct NewSubscription {
    id: SubscriptionId,
    topics: Vec<TopicPattern>,
    /// Whether the node generated the id.
    is_generated: bool,
}

/// A subscription that exists, and whose start position is fixed.
pub struct SubscribeOutcome {
    /// The id of the subscription.
    pub id: SubscriptionId,
    /// The topics that it reads.
    pub topics: Vec<TopicPattern>,
}

/// A subscription and its backlog. The counts are `None` if a partition leader did not report.
pub struct SubscriptionInfo {
    /// The subscription's metadata.
    pub subscription: Arc<Subscription>,
    /// Whether it belongs to a consumer group.
    pub is_group: bool,
    /// The number of unacknowledged messages, including filtered and delayed ones.
    pub pending: Option<u64>,
    /// The number of messages that are leased to consumers.
    pub in_flight: Option<u64>,
}

impl Subscriptions<'_> {
    /// Validates the id and topic patterns for [`subscribe`](Self::subscribe). Generates the id if
    /// it is absent.
    pub fn prepare(
        self,
        caller: &Caller,
        id: Option<String>,
        topics: &[String],
    ) -> Result<NewSubscription, ServiceError> {
        let is_generated = id.is_none();
        let id = id.unwrap_or_else(|| self.service.access().generate_id_for(caller));
        let id = id.parse().map_err(|error| ServiceError::invalid("id", error))?;
        self.service.access().authorize_subscription(caller, Action::Consume, &id, Some(topics))?;
        Ok(NewSubscription {
            id,
            topics: parse_patterns(&self.service.view(), topics)?,
            is_generated,
        })
    }

    /// Returns the subscription that has the id of a prepared one, on whichever node it was made.
    pub async fn find_existing(self, prepared: &NewSubscription) -> Option<Arc<Subscription>> {
        self.service.catch_up_view().await;
        self.service.view().subscriptions.get(&prepared.id).cloned()
    }

    /// Creates a subscription, or finds an equal one with the same id.
    pub async fn subscribe(
        self,
        caller: &Caller,
        subscription: NewSubscription,
        from: StartFrom,
        settings: DeliverySettings,
    ) -> Result<SubscribeOutcome, ServiceError> {
        let NewSubscription { id, topics, is_generated } = subscription;
        let mut delivery = settings.validate()?;
        if is_generated {
            // A client that restarts gets another id, so this subscription would stay for ever.
            delivery.expires = delivery.expires.or(Some(Expires::After(EXPIRES_TEMPORARY)));
        }
        let mut authorized = Vec::new();
        if !self.service.view().subscriptions.contains_key(&id) {
            authorized = self.service.access().authorize_auto_creation(caller, &topics).await?;
            self.service.pools().check_subscription_share(caller, &id).await?;
            self.check_start_position(from, &topics).await?;
        }
        let created = self.service.quotas().topics_of_new_subscription(&id, &topics);
        let request = ControlRequest::Subscribe { id: id.clone(), topics, from, delivery };
        let subscribed =
            self.await_subscribed(&id, self.service.access().creating_only(authorized, request));
        let topics = self.service.quotas().within_topic_quota(caller, created, subscribed).await?;
        Ok(SubscribeOutcome { id, topics })
    }

    /// Creates a subscription to one existing topic, for a front end that has checked permissions.
    pub async fn subscribe_authorized(
        self,
        caller: &Caller,
        (id, topic): (&SubscriptionId, &TopicName),
        from: StartFrom,
        delivery: DeliveryPatch,
    ) -> Result<(), ServiceError> {
        self.service.pools().check_subscription_share(caller, id).await?;
        let topics = vec![topic.clone().into()];
        let request = ControlRequest::Subscribe { id: id.clone(), topics, from, delivery };
        self.await_subscribed(id, self.service.access().creating_only(Vec::new(), request))
            .await
            .map(drop)
    }

    /// Sends a request that creates a subscription or group, and returns its topic patterns.
    pub(crate) async fn await_subscribed(
        self,
        id: &SubscriptionId,
        request: ControlRequest,
    ) -> Result<Vec<TopicPattern>, ServiceError> {
        let is_new = !self.service.view().subscriptions.contains_key(id);
        match self.service.control(request).await {
            ControlResponse::Subscribed { topics } => {
                // Declaring a mirror's copy again, as a deployment tool does, is no use of it.
                if is_new {
                    self.service.messages().mark_local_creation(id).await?;
                }
                Ok(topics)
            }
            ControlResponse::Done | ControlResponse::Status(_) | ControlResponse::Resized(_) => {
                panic!("wrong response type for a subscribe request")
            }
            ControlResponse::Refused(refused) => Err(refused.into()),
            ControlResponse::Unknown => Err(subscribe_timeout(&self.service.view(), id)),
        }
    }

    /// Returns the definition of a subscription from the local metadata.
    pub fn subscription(
        self,
        caller: &Caller,
        id: &SubscriptionId,
    ) -> Result<Arc<Subscription>, ServiceError> {
        self.service.access().authorize(caller, Need::DescribeGroup(id.as_str()))?;
        find(&self.service.view(), id).cloned()
    }

    /// Describes the subscriptions that the caller may see, ordered by id.
    pub async fn list(self, caller: &Caller) -> Result<Vec<SubscriptionInfo>, ServiceError> {
        let view = self.service.view();
        let all = view.subscriptions.values().cloned().collect();
        self.describe_all(caller, &view, all).await
    }

    /// Adds the backlog to each of these subscriptions that the caller may see.
    pub(crate) async fn describe_all(
        self,
        caller: &Caller,
        view: &View,
        mut all: Vec<Arc<Subscription>>,
    ) -> Result<Vec<SubscriptionInfo>, ServiceError> {
        let visible = self.service.access().visibility(caller)?;
        all.retain(|one| visible.has_group(&one.id));
        // The id of a share group's subscription contains the name of its topic.
        all.retain(|one| {
            share_of(view, one.id.as_str()).is_none_or(|(_, topic)| visible.has_topic(&topic))
        });
        let partitions: BTreeSet<PartitionId> =
            all.iter().flat_map(|one| view.partitions_of(one)).map(|one| one.id).collect();
        let stats = self.service.partition_stats(partitions.into_iter().collect()).await?;
        Ok(all
            .iter()
            .map(|one| SubscriptionInfo::new(view, &stats, &visible.filter_subscription(one)))
            .collect())
    }

    /// Describes one subscription.
    pub async fn describe(
        self,
        caller: &Caller,
        id: &SubscriptionId,
    ) -> Result<SubscriptionInfo, ServiceError> {
        self.service.access().authorize(caller, Need::DescribeGroup(id.as_str()))?;
        let view = self.service.view();
        let subscription =
            &self.service.access().visibility(caller)?.filter_subscription(find(&view, id)?);
        let partitions = view.partitions_of(subscription).map(|partition| partition.id).collect();
        let stats = self.service.partition_stats(partitions).await?;
        Ok(SubscriptionInfo::new(&view, &stats, subscription))
    }

    /// Changes the delivery settings of a subscription, which keeps its position.
    pub async fn update(
        self,
        caller: &Caller,
        id: &SubscriptionId,
        settings: DeliverySettings,
    ) -> Result<SubscriptionInfo, ServiceError> {
        self.service.access().authorize(caller, Need::Group(Action::Manage, id.as_str()))?;
        let patch = settings.validate()?;
        self.service
            .change_metadata(ControlRequest::UpdateSubscription { id: id.clone(), patch })
            .await?;
        self.describe(caller, id).await
    }

    /// Deletes a subscription and its position, or removes a member from its group.
    pub async fn delete(self, caller: &Caller, id: &SubscriptionId) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::Unsubscribe(id))?;
        if id.split_member().is_some() {
            return self.service.groups().leave(caller, id).await;
        }
        self.service.groups().check_offsets_removable(id).await?;
        self.service.change_metadata(ControlRequest::Unsubscribe { id: id.clone() }).await
    }
}

impl SubscriptionInfo {
    fn new(view: &View, stats: &StatsByPartition, subscription: &Arc<Subscription>) -> Self {
        let backlog = |partition: &Partition| {
            let leader = stats.get(&partition.id).filter(|stats| stats.serving)?;
            // Backlogs are sorted by subscription id.
            let at = leader.backlogs.binary_search_by(|one| one.subscription.cmp(&subscription.id));
            leader.backlogs.get(at.ok()?)
        };
        let sum = |count: fn(&Backlog) -> u64| {
            view.partitions_of(subscription).map(|one| backlog(one).map(count)).sum()
        };
        Self {
            subscription: subscription.clone(),
            is_group: view.settings.is_group(&subscription.id),
            pending: sum(|one| one.pending),
            in_flight: sum(|one| one.in_flight),
        }
    }
}

fn find<'a>(view: &'a View, id: &SubscriptionId) -> Result<&'a Arc<Subscription>, ServiceError> {
    view.subscriptions.get(id).ok_or_else(|| Refused::NoSubscription(id.clone()).into())
}

pub(crate) fn parse_patterns(
    view: &View,
    names: &[String],
) -> Result<Vec<TopicPattern>, ServiceError> {
    if !(1..=SUBSCRIPTION_TOPICS_MAX).contains(&names.len()) {
        let reason = format!("a subscription needs 1 to {SUBSCRIPTION_TOPICS_MAX} topics");
        return Err(ServiceError::invalid("topics", reason));
    }
    let parse = |name: &String| {
        // The name of a topic that a Kafka client has created may have an empty level.
        let existing = TopicName::parse_any(name).ok().filter(|it| view.topics.contains_key(it));
        let pattern: TopicPattern = existing
            .map_or_else(|| name.parse::<TopicPattern>(), |topic| Ok(topic.into()))
            .map_err(|error| ServiceError::invalid("topics", format!("'{name}': {error}")))?;
        let is_internal = name.starts_with("_sys.");
        if is_internal || pattern.plain().is_some_and(|topic| is_reserved(view, &topic)) {
            return Err(ServiceError::invalid("topics", format!("'{name}': {RESERVED_NAME}")));
        }
        Ok(pattern)
    };
    names.iter().map(parse).collect()
}

/// Builds the error for a subscribe request that timed out. Names the partition if a leaderless one
/// is the cause.
fn subscribe_timeout(view: &View, id: &SubscriptionId) -> ServiceError {
    let mut partitions =
        view.subscriptions.get(id).into_iter().flat_map(|one| view.partitions_of(one));
    let Some(leaderless) = partitions.find(|partition| view.is_leaderless(partition)) else {
        return ServiceError::timed_out();
    };
    ServiceError::OutcomeUnknown(format!(
        "subscription '{id}' exists and can be pulled from, but its start in partition {} of topic \
         '{}' is not fixed until that partition has a leader; subscribe again under the same id",
        leaderless.number, leaderless.topic
    ))
}
