//! Creating, growing and deleting topics, and deleting their oldest messages.

use std::sync::Arc;

use sprawl_core::cluster::access::Operation;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{DeletionRule, SettingUpdate, TopicBasis, View};
use sprawl_core::cluster::topic::{PARTITIONS_MAX, Resize, Routing, TopicConfig};
use sprawl_core::error::Refused;
use sprawl_core::ids::{Offset, TopicName};
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use sprawl_server_service::audit::check_resizable;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::topics::topic_change::incomplete;
use sprawl_server_service::topics::topic_settings::REPLICATION;
use sprawl_server_service::topics::{
    check_not_internal, check_not_reserved, find_topic, is_reserved_for_kafka,
};
use sprawl_server_service::{Caller, ServiceError};

use super::catalog::{MIN_IN_SYNC, RETENTION_MS};
use super::configs::ConfigEntry;
use super::error::AdminError;
use super::overrides::{ConfigChange, Overrides};
use crate::Kafka;

/// The offset that stands for the high watermark in a deletion of messages.
const HIGH_WATERMARK: i64 = -1;

/// The settings of a new topic before validation. `None` selects the default.
pub(crate) struct NewTopic {
    pub(crate) partitions: Option<i32>,
    pub(crate) replication: Option<i32>,
    pub(crate) configs: Vec<ConfigChange>,
}

/// The settings of a new topic.
pub(crate) struct CreatedTopic {
    pub(crate) config: TopicConfig,
    /// `None` if the caller may not read them.
    pub(crate) configs: Option<Vec<ConfigEntry>>,
}

impl Kafka {
    /// Creates a topic that routes keys as Kafka's clients do.
    pub(crate) async fn create_kafka_topic(
        &self,
        caller: &Caller,
        name: &TopicName,
        topic: NewTopic,
        validate_only: bool,
    ) -> Result<CreatedTopic, AdminError> {
        self.authorize_creation(caller, name)?;
        check_not_reserved(caller.protocol, name)
            .map_err(|error| AdminError::Name(error.to_string()))?;
        // Below level 11, a plan from outdated defaults needs a second change, which a crash omits.
        if self.service.view().level < SAFE_DEFAULTS_LEVEL {
            self.service.sync_catalog().await?;
        }
        let exists = |view: &View| view.topics.contains_key(name);
        if exists(&*self.view_confirmed_if(exists).await?) {
            return Err(Refused::TopicExists(name.clone()).into());
        }
        let default = self.kafka_topic_defaults();
        let partitions = topic.partitions.map_or(Ok(default.partitions), check_partitions)?;
        let replication = topic.replication.map_or(Ok(default.replication), check_replication)?;
        let defaults = self.service.view().settings.defaults();
        let config = TopicConfig { partitions, ..defaults.topic(Some(replication)) };
        let overrides = Overrides::default().edit(&topic.configs)?;
        let config = overrides.patch(&config, &defaults)?.apply(&config);
        if config.compaction {
            self.service.archives().check_compaction()?;
        }
        let nodes = self.service.view().nodes.len();
        if let Some(count) = config.min_in_sync.filter(|count| *count as usize > nodes)
            && overrides.get(MIN_IN_SYNC).is_some()
        {
            return Err(AdminError::Replication(format!(
                "min.insync.replicas is {count}, but the number of nodes is {nodes}"
            )));
        }
        let may_describe =
            self.service.access().permits(caller, Need::on_topic(Operation::DescribeConfigs, name));
        let configs = may_describe.then(|| self.config_entries(overrides.clone(), &config));
        let created = CreatedTopic { config: config.clone(), configs };
        if validate_only {
            return Ok(created);
        }
        let mut settings = overrides.updates(&Overrides::default(), name);
        settings
            .extend(overrides.get(RETENTION_MS).map(|_| DeletionRule::CreateTime.turn_on(name)));
        let creation = self.commit_creation(name, config, TopicBasis { defaults, settings });
        let result =
            self.service.quotas().within_topic_quota(caller, vec![name.clone()], creation).await;
        self.audit_topic_change(caller, "CreateTopics", name, None, &result);
        result?;
        Ok(created)
    }

    /// Deletes a topic and its messages.
    pub(crate) async fn delete_kafka_topic(
        &self,
        caller: &Caller,
        name: &TopicName,
    ) -> Result<(), ServiceError> {
        // As in Kafka, the permission on the cluster covers every topic.
        if is_reserved_for_kafka(name)
            || !self.service.access().permits(caller, Need::on_cluster(Operation::Delete))
        {
            self.service.access().authorize(caller, Need::DescribeTopic(name.as_str()))?;
            let need = Need::on_topic(Operation::Delete, name);
            if !self.service.access().permits(caller, need) {
                find_topic(&self.service.view(), name)?;
            }
            self.service.access().authorize(caller, need)?;
        }
        check_not_internal(name)?;
        let result =
            self.service.change_metadata(ControlRequest::DeleteTopic { name: name.clone() }).await;
        self.audit_topic_change(caller, "DeleteTopics", name, None, &result);
        result
    }

    /// Grows a topic to `count` partitions. `assigned` is the number of partitions for which the
    /// client has chosen replicas, if it has.
    pub(crate) async fn create_partitions(
        &self,
        caller: &Caller,
        name: &TopicName,
        count: i32,
        assigned: Option<usize>,
        validate_only: bool,
    ) -> Result<(), AdminError> {
        self.service.access().authorize(caller, Need::on_topic(Operation::Alter, name))?;
        let is_reached = |view: &View| {
            view.topics.get(name).is_some_and(|topic| topic.partitions.len() as i64 >= count.into())
        };
        let view = self.view_confirmed_if(is_reached).await?;
        let current = find_topic(&view, name)?.partitions.len();
        let partitions = check_partitions(count)?;
        let added = (partitions as usize).saturating_sub(current);
        if added == 0 {
            return Err(AdminError::Partitions(format!(
                "topic '{name}' already has {current} partitions; the number can only increase"
            )));
        }
        if let Some(assigned) = assigned.filter(|assigned| *assigned != added) {
            return Err(AdminError::Assignment(format!(
                "the request adds {added} partitions, but assigns replicas to {assigned}"
            )));
        }
        let growth = Resize::Grow { partitions };
        check_resizable(name)?;
        view.plan_resize(name, &growth)?;
        if validate_only {
            return Ok(());
        }
        let result = self.service.topics().start_resize(name, growth).await;
        let detail = Some(format!("{partitions} partitions"));
        self.audit_topic_change(caller, "CreatePartitions", name, detail, &result);
        let moves = result?;
        self.service.topics().await_moves(name, &moves).await;
        Ok(())
    }

    /// Removes the messages below an offset from a partition that this node leads, and returns the
    /// first retained offset.
    pub(crate) async fn delete_records(
        &self,
        caller: &Caller,
        topic: &TopicName,
        number: u32,
        offset: i64,
    ) -> Result<Offset, AdminError> {
        self.service.access().authorize(caller, Need::on_topic(Operation::Delete, topic))?;
        // The id is read first, so that the bounds cannot be those of an earlier partition.
        let id = self.led_partition(&self.service.view(), topic, number)?.id;
        let bounds = self.bounds_of(topic, number).await?;
        let below = match u64::try_from(offset) {
            Ok(offset) if offset <= bounds.end.0 => Offset(offset),
            Err(_) if offset == HIGH_WATERMARK => bounds.end,
            Ok(_) | Err(_) => return Err(AdminError::OffsetOutOfRange),
        };
        if below <= bounds.start {
            return Ok(bounds.start);
        }
        let result = self.service.topics().trim(topic, number, id, below).await;
        let detail = Some(format!("partition {number}, before offset {}", below.0));
        self.audit_topic_change(caller, "DeleteRecords", topic, detail, &result);
        Ok(result?)
    }

    /// Returns the view, and first makes sure that it is current if it shows a change as done.
    /// Clients take "already exists" for success, but a lagging node may still see a deleted topic.
    async fn view_confirmed_if(
        &self,
        is_done: impl Fn(&View) -> bool,
    ) -> Result<Arc<View>, ServiceError> {
        if is_done(&self.service.view()) && !self.service.catch_up_view().await {
            self.service.sync_catalog().await?;
        }
        Ok(self.service.view())
    }

    async fn commit_creation(
        &self,
        name: &TopicName,
        config: TopicConfig,
        basis: TopicBasis,
    ) -> Result<(), ServiceError> {
        let routing = Routing::Modulo;
        let request = ControlRequest::CreateTopic {
            name: name.clone(),
            config: config.clone(),
            routing,
            basis: Some(basis.clone()),
        };
        let created = self.service.change_metadata(request).await;
        // Another client may have created the topic first, with other settings.
        let view = self.service.view();
        let is_stored = |(key, value): &SettingUpdate| {
            view.settings.get(key).map(|stored| &**stored) == value.as_ref()
        };
        let updates: Vec<_> = basis.settings.into_iter().filter(|it| !is_stored(it)).collect();
        let inherited = view.inherited_since(name, &config, &basis.defaults).apply(&config);
        let is_same = |found: &TopicConfig| {
            let has_limits = *found == config || (updates.is_empty() && *found == inherited);
            has_limits && view.settings.routing(name) == routing
        };
        if view.topics.get(name).is_some_and(|topic| !is_same(&topic.config)) {
            return Err(Refused::TopicExists(name.clone()).into());
        }
        created?;
        if updates.is_empty() {
            return Ok(());
        }
        self.service
            .change_metadata(ControlRequest::Set(updates))
            .await
            .map_err(|error| incomplete(&error))
    }
}

fn check_partitions(count: i32) -> Result<u32, AdminError> {
    let valid = u32::try_from(count).ok().filter(|count| (1..=PARTITIONS_MAX).contains(count));
    valid.ok_or_else(|| {
        AdminError::Partitions(format!("a topic must have from 1 to {PARTITIONS_MAX} partitions"))
    })
}

pub(super) fn check_replication(factor: i32) -> Result<u32, AdminError> {
    let (min, max) = REPLICATION.into_inner();
    u32::try_from(factor).ok().filter(|factor| REPLICATION.contains(factor)).ok_or_else(|| {
        AdminError::Replication(format!("the replication factor must be from {min} to {max}"))
    })
}
