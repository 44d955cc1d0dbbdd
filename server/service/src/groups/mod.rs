//! Consumer groups: creating, describing, configuring and deleting them. The submodules cover
//! their members, offsets and metrics.

pub mod commands;
mod kafka_members;
pub mod members;
pub mod metrics;
pub mod offsets;
mod progress;
pub mod sessions;
pub mod shares;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use sprawl_core::cluster::access::{Action, Operation};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::group::{
    GROUP_METADATA_BYTES_MAX, GroupConfig, SESSION_TIMEOUT_DEFAULT, SESSION_TIMEOUT_MAX,
    SESSION_TIMEOUT_MIN,
};
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::cluster::subscription::{Delivery, DeliveryPatch, StartFrom};
use sprawl_core::error::GroupError;
use sprawl_core::ids::{SubscriptionId, TopicName};
use sprawl_core::tasks::groups::GroupDescription;
use tokio::time::Instant;

use crate::authorization::{Need, Visibility};
use crate::cluster::node_name;
use crate::groups::sessions::MemberSessions;
use crate::messages::delivery_settings::{DeliverySettings, check_duration};
use crate::messages::subscriptions::{SubscriptionInfo, parse_patterns};
use crate::{Caller, Service, ServiceError};
use commands::{CONCURRENT_COMMANDS_MAX, REPORT_WAIT, coordinator_of};

/// The topics and settings of a group, before validation. An existing group keeps those that are
/// `None`.
pub struct GroupSettings {
    /// The topic names and patterns; `None` keeps those of an existing group.
    pub topics: Option<Vec<String>>,
    /// The start position, which applies only at creation.
    pub from: StartFrom,
    /// The delivery settings of the members.
    pub delivery: DeliverySettings,
    /// The session timeout of members that do not set their own; `Some(None)` is the default.
    pub session_timeout: Option<Option<Duration>>,
    /// Labels for the application's own use.
    pub metadata: Option<BTreeMap<String, String>>,
}

/// A consumer group, its backlog and its members.
pub struct GroupInfo {
    /// The group's subscription, with its backlog.
    pub backlog: SubscriptionInfo,
    /// The messages that its members could work on now; `None` if a leader did not report.
    pub lag: Option<u64>,
    /// The settings of its membership.
    pub config: GroupConfig,
    /// Whether a Kafka client created the group.
    pub is_kafka: bool,
    /// The topics of a share group that the caller may see, each with its subscription.
    pub shares: Vec<(TopicName, SubscriptionId)>,
    /// The name of the node that coordinates the group.
    pub coordinator: Option<String>,
    /// The members; `None` if the coordinator did not respond.
    pub membership: Option<GroupDescription>,
}

/// Validated [`GroupSettings`].
struct GroupDefinition {
    /// Sorted, without duplicates.
    topics: Option<Vec<TopicPattern>>,
    from: StartFrom,
    delivery: DeliveryPatch,
    config: GroupConfig,
}

/// The operations on consumer groups, their members and their offsets.
#[derive(Clone, Copy, Debug)]
pub struct Groups<'a> {
    service: &'a Service,
    members: &'a MemberSessions,
}

impl<'a> Groups<'a> {
    pub(crate) fn new(service: &'a Service, members: &'a MemberSessions) -> Self {
        Self { service, members }
    }

    /// Creates a group without members. Generates the id if it is absent.
    pub async fn create(
        self,
        caller: &Caller,
        id: Option<String>,
        settings: GroupSettings,
    ) -> Result<GroupInfo, ServiceError> {
        let id =
            parse_name("id", &id.unwrap_or_else(|| self.service.access().generate_id_for(caller)))?;
        self.service.access().authorize_subscription(
            caller,
            Action::Consume,
            &id,
            settings.topics.as_deref(),
        )?;
        let definition = settings.validate(&self.service.view(), GroupConfig::default())?;
        self.service.catch_up_view().await;
        if self.service.view().settings.is_group(&id) {
            return Err(GroupError::Exists(id).into());
        }
        if definition.topics.is_none() {
            return Err(ServiceError::invalid("topics", "a new consumer group needs topics"));
        }
        let wanted = (definition.delivery.over(&Delivery::default()), definition.config.clone());
        self.ensure_group(caller, &id, definition).await?;
        let info = self.describe(caller, &id).await?;
        // A concurrent request may have created the group first.
        if (&info.backlog.subscription.delivery, &info.config) != (&wanted.0, &wanted.1) {
            return Err(GroupError::Exists(id).into());
        }
        Ok(info)
    }

    /// Checks that the id is in use, so that a front end can reject a request to
    /// [`configure`](Self::configure) before it reads the settings.
    pub async fn prepare_group_update(
        self,
        caller: &Caller,
        id: &SubscriptionId,
    ) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::Group(Action::Manage, id.as_str()))?;
        let found = self.find_subscription(id).await;
        found.map(drop).ok_or_else(|| GroupError::NoGroup(id.clone()).into())
    }

    /// Changes the topics and settings of a group. Omitted ones keep their values.
    pub async fn configure(
        self,
        caller: &Caller,
        id: &SubscriptionId,
        mut settings: GroupSettings,
    ) -> Result<GroupInfo, ServiceError> {
        self.service.access().authorize_subscription(
            caller,
            Action::Manage,
            id,
            settings.topics.as_deref(),
        )?;
        // The change repeats what the request omits, so a stale view would undo other changes.
        self.service.catch_up_view().await;
        // A Kafka group may have no topics, and clients send back the list that they have read.
        if self.service.view().subscriptions.get(id).is_some_and(|group| group.topics.is_empty()) {
            settings.topics.take_if(|topics| topics.is_empty());
        }
        let current = self.find(id).await?;
        let view = self.service.view();
        let GroupDefinition { topics, from, delivery, config } =
            settings.validate(&view, view.settings.group(id).unwrap_or_default())?;
        let topics = topics.unwrap_or_else(|| current.topics.clone());
        self.service.access().authorize(caller, Need::Subscription(Action::Manage, id))?;
        self.check_topics_removable(id, &topics).await?;
        let authorized = self.service.access().authorize_auto_creation(caller, &topics).await?;
        let created = self.service.quotas().implicit_topics(&topics);
        let request = ControlRequest::ConfigureGroup {
            id: id.clone(),
            topics,
            delivery: delivery.clone(),
            config: config.clone(),
        };
        let change =
            self.service.change_metadata(self.service.access().creating_only(authorized, request));
        self.service.quotas().within_topic_quota(caller, created, change).await?;
        // Waits for the cursors of added topics.
        self.ensure_group(caller, id, GroupDefinition { topics: None, from, delivery, config })
            .await?;
        self.describe(caller, id).await
    }

    /// Describes one group.
    pub async fn describe(
        self,
        caller: &Caller,
        id: &SubscriptionId,
    ) -> Result<GroupInfo, ServiceError> {
        self.service.access().authorize(caller, Need::DescribeGroup(id.as_str()))?;
        self.find(id).await?;
        let backlog = self.service.subscriptions().describe(caller, id).await?;
        let visible = self.service.access().visibility(caller)?;
        let mut info = self.group_info(backlog, &visible, Instant::now() + REPORT_WAIT).await;
        self.add_lags(info.as_mut_slice()).await;
        info.ok_or_else(|| GroupError::NoGroup(id.clone()).into())
    }

    /// Describes the groups that the caller may see, ordered by id.
    pub async fn list(self, caller: &Caller) -> Result<Vec<GroupInfo>, ServiceError> {
        let visible = self.service.access().visibility(caller)?;
        let view = self.service.view();
        let groups =
            view.settings.groups().filter_map(|id| view.subscriptions.get(id).cloned()).collect();
        let backlogs = self.service.subscriptions().describe_all(caller, &view, groups).await?;
        let deadline = Instant::now() + REPORT_WAIT;
        let infos =
            stream::iter(backlogs).map(|backlog| self.group_info(backlog, &visible, deadline));
        let infos: Vec<_> = infos.buffered(CONCURRENT_COMMANDS_MAX.normal()).collect().await;
        let mut infos: Vec<GroupInfo> = infos.into_iter().flatten().collect();
        self.add_lags(&mut infos).await;
        Ok(infos)
    }

    /// Deletes a group, with its offsets and members, unless those are Kafka clients.
    pub async fn delete(self, caller: &Caller, id: &SubscriptionId) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::on_group(Operation::Delete, id))?;
        self.find(id).await?;
        self.check_offsets_removable(id).await?;
        for (_, share) in shares::shares_of(&self.service.view(), id) {
            self.service.change_metadata(ControlRequest::Unsubscribe { id: share }).await?;
        }
        self.service.change_metadata(ControlRequest::Unsubscribe { id: id.clone() }).await
    }

    /// Creates the group unless it exists, and waits until its cursors do (rule S1). Without
    /// topics, the group must exist.
    async fn ensure_group(
        self,
        caller: &Caller,
        id: &SubscriptionId,
        definition: GroupDefinition,
    ) -> Result<(), ServiceError> {
        let GroupDefinition { topics, from, delivery, config } = definition;
        let topics = match topics {
            Some(topics) => topics,
            None => self.find(id).await?.topics.clone(),
        };
        // Another node may have confirmed a change of the topics that has yet to arrive here.
        let view = self.service.await_view(|view| {
            let found = if view.settings.is_group(id) { view.subscriptions.get(id) } else { None };
            found.is_none_or(|found| found.topics == topics)
        });
        let mut authorized = Vec::new();
        if !view.await.subscriptions.contains_key(id) {
            authorized = self.service.access().authorize_auto_creation(caller, &topics).await?;
            self.service.pools().check_subscription_share(caller, id).await?;
            self.service.subscriptions().check_start_position(from, &topics).await?;
        }
        let created = self.service.quotas().topics_of_new_subscription(id, &topics);
        let request =
            ControlRequest::CreateGroup { id: id.clone(), topics, from, delivery, config };
        let request = self.service.access().creating_only(authorized, request);
        self.service
            .quotas()
            .within_topic_quota(
                caller,
                created,
                self.service.subscriptions().await_subscribed(id, request),
            )
            .await
            .map(drop)
    }

    /// Adds the settings and members to a group's backlog. Returns `None` if the group is deleted.
    async fn group_info(
        self,
        backlog: SubscriptionInfo,
        visible: &Visibility,
        deadline: Instant,
    ) -> Option<GroupInfo> {
        let view = self.service.view();
        let id = &backlog.subscription.id;
        let config = view.settings.group(id)?;
        let is_kafka = view.settings.is_kafka_group(id);
        let mut shares = shares::shares_of(&view, id);
        shares.retain(|(topic, _)| visible.has_topic(topic));
        let coordinator = coordinator_of(&view, id).map(|disk| node_name(&view, disk));
        let mut membership = self.membership(id, deadline).await.ok();
        let members = membership.iter_mut().flat_map(|found| &mut found.members);
        members.for_each(|member| visible.filter_member(member));
        Some(GroupInfo {
            lag: backlog.pending,
            backlog,
            config,
            is_kafka,
            shares,
            coordinator,
            membership,
        })
    }
}

impl GroupSettings {
    /// Takes the omitted settings of the membership from `base`.
    fn validate(self, view: &View, base: GroupConfig) -> Result<GroupDefinition, ServiceError> {
        let Self { topics, from, delivery, session_timeout, metadata } = self;
        let mut topics = topics.map(|names| parse_patterns(view, &names)).transpose()?;
        if let Some(topics) = &mut topics {
            topics.sort();
            topics.dedup();
        }
        let metadata = metadata.unwrap_or(base.metadata);
        let bytes: usize = metadata.iter().map(|(key, value)| key.len() + value.len()).sum();
        if bytes > GROUP_METADATA_BYTES_MAX {
            let reason =
                format!("keys and values must total at most {GROUP_METADATA_BYTES_MAX} bytes");
            return Err(ServiceError::invalid("metadata", reason));
        }
        let session_timeout = match session_timeout {
            Some(given) => check_session_timeout(given.unwrap_or(SESSION_TIMEOUT_DEFAULT))?,
            None => base.session_timeout,
        };
        let config = GroupConfig { session_timeout, metadata };
        Ok(GroupDefinition { topics, from, delivery: delivery.validate()?, config })
    }
}

fn check_session_timeout(given: Duration) -> Result<Duration, ServiceError> {
    check_duration("session_timeout", given, &(SESSION_TIMEOUT_MIN..=SESSION_TIMEOUT_MAX))
}

/// Parses the name of a group or of a static member. It rejects the form of a member's id.
fn parse_name(field: &str, text: &str) -> Result<SubscriptionId, ServiceError> {
    text.parse().map_err(|error| ServiceError::invalid(field, error))
}
