//! Creating, describing, updating, purging and deleting topics.

pub mod auto_split;
mod dead_letter_retention;
mod dead_letter_route;
mod names;
mod reset;
pub mod resize;
pub mod routes;
pub mod topic_change;
pub mod topic_settings;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::redrive::Marks;
use sprawl_core::broker::request::Request;
use sprawl_core::cluster::access::{Action, Operation};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::cluster::topic::{ConfigPatch, Tier, Topic, TopicConfig};
use sprawl_core::error::Refused;
use sprawl_core::ids::{DiskId, NUMBER_MAX, Offset, PartitionId, SubscriptionId, TopicName};
use sprawl_io::partition_stats::PartitionStats;

use crate::authorization::{HIDDEN_NAME, Need, Visibility};
use crate::cluster::node::StatsByPartition;
use crate::schemas::missing_subject_warning;
use crate::topics::reset::Reset;
use crate::topics::resize::ResizeCounters;
use crate::topics::topic_change::TopicChange;
use crate::topics::topic_settings::{PartitioningSettings, TopicSettings, is_dead_letter_topic};
use crate::{Caller, Protocol, Service, ServiceError, response};

/// The reason for rejecting the name of a system topic.
pub(crate) const RESERVED_NAME: &str = "names that begin with '_' are reserved for the system";

/// The first levels of the topic names that are reserved for Kafka clients too.
const RESERVED_FOR_KAFKA: [&str; 4] = ["_sys", "_dead", "_events", "_audit"];
/// Kafka's internal topics. A tool that reads one must not find an empty topic in its place.
const INTERNAL_TO_KAFKA: [&str; 2] = ["__consumer_offsets", "__transaction_state"];

/// A topic and the state of its partitions.
pub struct TopicInfo {
    /// The metadata from which the topic was read.
    pub view: Arc<View>,
    /// The topic that this describes.
    pub topic: Arc<Topic>,
    /// The setting `dead_letter_topic` as the caller may see it.
    pub dead_letter_topic: Option<String>,
    /// The partitions, ordered by number.
    pub partitions: Vec<PartitionInfo>,
    subscribers: Vec<SubscriptionId>,
}

/// The metadata and statistics of a partition.
pub struct PartitionInfo {
    /// The partition's entry in the cluster's metadata.
    pub metadata: Arc<Partition>,
    /// The leader's statistics, or else those of the local replica, if there is one.
    pub stats: Option<PartitionStats>,
}

/// Selects how a configure request treats a missing topic. Omitted settings keep their values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigureMode {
    /// Creates the topic if needed.
    CreateOrUpdate,
    /// Requires the topic to exist.
    Update,
    /// Creates the topic. If another request has just done so, updates it.
    Create,
}

/// A topic that the caller may configure.
pub struct ConfigureTarget {
    /// The name of the compression to set, if any.
    pub compression: Option<String>,
    /// The names of the settings that return to their defaults, unless the request sets them.
    pub reset: Vec<String>,
    name: TopicName,
    mode: ConfigureMode,
}

/// A topic after a change of its settings.
pub struct ConfigureOutcome {
    /// The metadata from which the topic was read.
    pub view: Arc<View>,
    /// The topic after the change.
    pub topic: Arc<Topic>,
    /// The setting `dead_letter_topic` as the caller may see it.
    pub dead_letter_topic: Option<String>,
    /// Descriptions of settings that are stored but cannot take full effect at present.
    pub warnings: Vec<String>,
}

/// A partition after a purge.
pub struct PurgedPartition {
    /// The number of the partition in its topic.
    pub partition: u32,
    /// The first retained offset.
    pub start: Offset,
}

/// The operations on topics and their partitions.
#[derive(Clone, Copy, Debug)]
pub struct Topics<'a> {
    service: &'a Service,
    resizes: &'a ResizeCounters,
}

impl<'a> Topics<'a> {
    pub(crate) fn new(service: &'a Service, resizes: &'a ResizeCounters) -> Self {
        Self { service, resizes }
    }

    /// Describes the topics that the caller may see, ordered by name. Internal topics are included
    /// only on request.
    pub async fn list(
        self,
        caller: &Caller,
        with_internal: bool,
    ) -> Result<Vec<TopicInfo>, ServiceError> {
        let visible = self.service.access().visibility(caller)?;
        let view = self.service.view();
        let partitions = view.partitions.values().filter(|one| visible.has_topic(&one.topic));
        let mut stats =
            self.service.partition_stats(partitions.map(|one| one.id).collect()).await?;
        let topics = view.topics.values().filter(|one| with_internal || !one.name.is_internal());
        let topics = topics.filter(|one| visible.has_topic(&one.name));
        Ok(topics.map(|topic| self.info(caller, &visible, &view, topic, &mut stats)).collect())
    }

    /// Describes one topic.
    pub async fn describe(
        self,
        caller: &Caller,
        name: &TopicName,
    ) -> Result<TopicInfo, ServiceError> {
        self.service.access().authorize(caller, Need::DescribeTopic(name.as_str()))?;
        let view = self.service.view();
        let topic = find_topic(&view, name)?;
        let partitions = partitions_of(&view, topic).map(|partition| partition.id).collect();
        let mut stats = self.service.partition_stats(partitions).await?;
        let visible = self.service.access().visibility(caller)?;
        Ok(self.info(caller, &visible, &view, topic, &mut stats))
    }

    /// Checks the topic name for [`configure`](Self::configure). This is a separate
    /// step so that a front end can reject a request before it reads the settings.
    pub fn prepare_configure(
        self,
        caller: &Caller,
        name: TopicName,
        mode: ConfigureMode,
    ) -> Result<ConfigureTarget, ServiceError> {
        self.service.access().authorize(caller, Need::Topics(Action::Manage, name.as_str()))?;
        check_not_internal(&name)?;
        let view = self.service.view();
        if mode == ConfigureMode::Update {
            find_topic(&view, &name)?;
        } else if is_reserved(&view, &name) {
            return Err(ServiceError::invalid("topic", RESERVED_NAME));
        }
        Ok(ConfigureTarget { name, mode, compression: None, reset: Vec::new() })
    }

    /// Creates a topic, or changes its settings and grows it. A rejected request changes nothing.
    /// `subject` sets or clears the subject that the topic requires; `None` keeps it.
    pub async fn configure(
        self,
        caller: &Caller,
        target: ConfigureTarget,
        mut settings: TopicSettings,
        mut partitioning: PartitioningSettings,
        subject: Option<Option<String>>,
    ) -> Result<ConfigureOutcome, ServiceError> {
        self.service
            .access()
            .authorize(caller, Need::Topics(Action::Manage, target.name.as_str()))?;
        let ConfigureTarget { name, mode, compression, reset } = target;
        let visible = self.service.access().visibility(caller)?;
        // A client that sends back the settings that it has read keeps a target that it cannot see.
        if self.service.view().topics.contains_key(&name) {
            settings.dead_letter_topic.take_if(|given| given.as_deref() == Some(HIDDEN_NAME));
        }
        let reset = Reset::new(reset)?;
        let compression = reset.resolve("compression", compression, "producer".to_owned());
        let subject = reset.resolve("schema", subject, None);
        partitioning.auto_split = reset.resolve("auto_split", partitioning.auto_split, None);
        let patch = settings.validate()?;
        if patch.pinned == Some(Some(Tier::Cloud)) {
            self.service.archives().client()?;
        }
        if partitioning.routing.is_some()
            || partitioning.auto_split.is_some()
            || compression.is_some()
            || matches!(subject, Some(Some(_)))
            || patch.compaction == Some(true)
        {
            self.service.await_first_level().await;
        }
        if patch.compaction == Some(true) {
            self.service.archives().check_compaction()?;
        }
        let mut ownership = None;
        if let Some(Some(target)) = &patch.dead_letter_topic {
            ownership = self.claim_dead_letter_route(caller, &name, target, mode).await?;
            check_dead_letter_route(&self.service.view(), &name, target)?;
        }
        let view = self.service.view();
        let complete = reset.complete(&view, &name, patch.clone());
        let mut change = TopicChange::plan(&view, name.clone(), (complete, partitioning))?;
        change.ownership = ownership;
        change.keep_limits(&view, &patch);
        change.inherit(reset.inherited(&patch));
        self.include_dead_letters(caller, &mut change);
        compression.iter().try_for_each(|name| change.compress(name))?;
        if let Some(subject) = subject {
            self.service.schemas().authorize_requirement(caller, subject.as_deref())?;
            change.require_subject(subject)?;
        }
        self.service
            .quotas()
            .within_topic_quota(caller, vec![name.clone()], self.change(change))
            .await?;
        let view = self.service.view();
        let topic = find_topic(&view, &name)?.clone();
        let mut warnings = warnings(&view, &topic, self.service.limits().body_bytes_max);
        let dead_letter_topic = self.shown_dead_letter_target(caller, &visible, &view, &name);
        let shown = dead_letter_topic.as_deref();
        warnings.extend(dead_letter_retention::shorter_retention_warning(&view, &topic, shown));
        Ok(ConfigureOutcome { view, topic, dead_letter_topic, warnings })
    }

    /// Pins the messages of a topic to a storage tier. With `None`, they move by age again.
    pub async fn pin(
        self,
        caller: &Caller,
        name: &TopicName,
        tier: Option<Tier>,
    ) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::Topics(Action::Manage, name.as_str()))?;
        check_not_internal(name)?;
        find_topic(&self.service.view(), name)?;
        if tier == Some(Tier::Cloud) {
            self.service.archives().client()?;
        }
        let name = name.clone();
        let patch = ConfigPatch { pinned: Some(tier), ..Default::default() };
        self.service
            .change_metadata(ControlRequest::ConfigureTopic { name, patch, reset: false })
            .await
    }

    /// Deletes a topic and its messages.
    pub async fn delete(self, caller: &Caller, name: &TopicName) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::on_topic(Operation::Delete, name))?;
        check_not_internal(name)?;
        self.service.change_metadata(ControlRequest::DeleteTopic { name: name.clone() }).await
    }

    /// Removes the messages of a topic or of one partition, optionally only those below the offset
    /// `before`. After an error, some partitions may have been purged.
    pub async fn purge(
        self,
        caller: &Caller,
        topic: &TopicName,
        partition: Option<u32>,
        before: Option<Offset>,
    ) -> Result<Vec<PurgedPartition>, ServiceError> {
        self.service.access().authorize(caller, Need::Topics(Action::Manage, topic.as_str()))?;
        check_not_internal(topic)?;
        check_purge_range(partition, before)?;
        // One view names all partitions, so that a purge never goes on in a re-created topic.
        let view = self.service.view();
        let count = view.topics.get(topic).map_or(0, |found| found.partitions.len() as u32);
        let last = count.saturating_sub(1);
        let below = before.unwrap_or(Offset(NUMBER_MAX));
        let mut purged = Vec::new();
        for partition in partition.map_or(0..=last, |one| one..=one) {
            let of = view.partition_number(topic, partition).map(|found| found.id);
            let request = Request::Trim { topic: topic.clone(), partition, of, below };
            let start = response::trimmed(self.service.request(request, Duration::ZERO).await)?;
            purged.push(PurgedPartition { partition, start });
        }
        Ok(purged)
    }

    /// Removes the messages below an offset that was read from the partition `of`, and returns the
    /// first retained offset. Fails if the topic and number now name another partition.
    pub async fn trim(
        self,
        topic: &TopicName,
        partition: u32,
        of: PartitionId,
        below: Offset,
    ) -> Result<Offset, ServiceError> {
        let request = Request::Trim { topic: topic.clone(), partition, of: Some(of), below };
        response::trimmed(self.service.request(request, Duration::ZERO).await)
    }

    fn info(
        self,
        caller: &Caller,
        visible: &Visibility,
        view: &Arc<View>,
        topic: &Arc<Topic>,
        stats: &mut StatsByPartition,
    ) -> TopicInfo {
        let subscribers =
            view.subscriptions.by_topic().get(&topic.name).into_iter().flat_map(|ids| ids.iter());
        let subscribers = subscribers.filter(|id| visible.has_group(id)).cloned().collect();
        let partitions = partitions_of(view, topic)
            .map(|one| PartitionInfo { metadata: one.clone(), stats: stats.remove(&one.id) });
        TopicInfo {
            view: view.clone(),
            topic: topic.clone(),
            dead_letter_topic: self.shown_dead_letter_target(caller, visible, view, &topic.name),
            partitions: partitions.collect(),
            subscribers,
        }
    }
}

impl TopicInfo {
    /// Returns the number of retained messages, or `None` if a leader did not report. A follower's
    /// count is not used: it may lack messages, or still hold removed ones.
    pub fn message_count(&self) -> Option<u64> {
        let count = |partition: &PartitionInfo| {
            let stats = partition.stats.as_ref().filter(|one| one.serving)?;
            let marks = Marks::of(&self.view, &self.topic.name, partition.metadata.number);
            Some(stats.messages.saturating_sub(marks.count(stats.start, stats.end)))
        };
        self.partitions.iter().map(count).sum()
    }

    /// Returns the lowest number of in-sync replicas of a partition that are up in `observed`.
    pub fn replication_in_effect(&self, observed: &View) -> usize {
        let running = |one: &PartitionInfo| {
            one.metadata.members().filter(|disk| observed.nodes.is_up(*disk)).count()
        };
        self.partitions.iter().map(running).min().unwrap_or(0)
    }

    /// Returns the nodes that hold a replica.
    pub fn replica_nodes(&self) -> BTreeSet<DiskId> {
        self.partitions.iter().flat_map(|one| &one.metadata.replicas).copied().collect()
    }

    /// Returns the subscriptions that receive from the topic, and that the caller may see.
    pub fn subscribers(&self) -> &[SubscriptionId] {
        &self.subscribers
    }

    /// Returns the tier of the oldest messages: the cloud if some are only in the object store.
    pub fn oldest_tier(&self) -> Tier {
        let mut stats = self.partitions.iter().filter_map(|one| one.stats.as_ref());
        if stats.any(|one| one.on_disk < one.messages) { Tier::Cloud } else { Tier::Disk }
    }
}

/// Returns a topic of a view, or the error that it does not exist.
pub fn find_topic<'a>(view: &'a View, name: &TopicName) -> Result<&'a Arc<Topic>, ServiceError> {
    view.topics.get(name).ok_or_else(|| Refused::NoTopic(name.clone()).into())
}

/// Returns a topic's partitions, by number.
pub fn partitions_of<'a>(
    view: &'a View,
    topic: &'a Topic,
) -> impl Iterator<Item = &'a Arc<Partition>> {
    topic.partitions.iter().filter_map(|range| view.partitions.get(&range.partition))
}

/// Returns the configuration that a topic would get from a patch, and a reset of named settings.
pub(crate) fn planned_config(
    view: &View,
    name: &TopicName,
    patch: ConfigPatch,
    reset: Vec<String>,
) -> Result<TopicConfig, ServiceError> {
    Ok(view.patched_config(name, &Reset::new(reset)?.complete(view, name, patch)))
}

/// Checks that a purge below an offset names its partition.
pub(crate) fn check_purge_range(
    partition: Option<u32>,
    before: Option<Offset>,
) -> Result<(), ServiceError> {
    if before.is_some() && partition.is_none() {
        let reason = "offsets are per partition; specify the partition";
        return Err(ServiceError::invalid("before", reason));
    }
    Ok(())
}

/// Returns whether using this name would create a system topic that clients may not create: any
/// system topic other than a dead-letter topic.
pub(crate) fn is_reserved(view: &View, topic: &TopicName) -> bool {
    topic.is_system() && !is_dead_letter_topic(topic) && !view.topics.contains_key(topic)
}

/// Returns whether Kafka clients may not create or write a topic. Their tools use other names that
/// begin with `_`, such as `_schemas`.
pub fn is_reserved_for_kafka(topic: &TopicName) -> bool {
    topic.as_str().split('.').next().is_some_and(|first| RESERVED_FOR_KAFKA.contains(&first))
        || INTERNAL_TO_KAFKA.contains(&topic.as_str())
}

/// Rejects a topic that clients of this protocol may not create or write.
pub fn check_not_reserved(protocol: Protocol, topic: &TopicName) -> Result<(), ServiceError> {
    let is_reserved = match protocol {
        Protocol::Kafka => is_reserved_for_kafka(topic),
        Protocol::Http | Protocol::WebSocket | Protocol::Mqtt | Protocol::Grpc => topic.is_system(),
    };
    if is_reserved {
        return Err(ServiceError::invalid(
            "topic",
            format!("'{topic}' is reserved for the system"),
        ));
    }
    Ok(())
}

/// Rejects a client's change to a topic that holds the state of the broker's own tasks.
pub fn check_not_internal(topic: &TopicName) -> Result<(), ServiceError> {
    if topic.is_internal() {
        let reason = format!("'{topic}' is reserved for the system, and cannot be changed");
        return Err(ServiceError::invalid("topic", reason));
    }
    Ok(())
}

/// Checks that the dead letters of `topic` cannot return to it through a chain of dead-letter
/// topics, where they would circulate and multiply.
fn check_dead_letter_route(
    view: &View,
    topic: &TopicName,
    target: &TopicName,
) -> Result<(), ServiceError> {
    if is_dead_letter_topic(topic) {
        let reason = format!("'{topic}' holds dead letters, which are never dead-lettered again");
        return Err(ServiceError::invalid("dead_letter_topic", reason));
    }
    let mut next = Some(target);
    let mut visited = BTreeSet::new();
    while let Some(current) = next.filter(|name| visited.insert(*name)) {
        if current == topic {
            let reason = format!("the dead letters of '{topic}' would come back to it");
            return Err(ServiceError::invalid("dead_letter_topic", reason));
        }
        next = view.topics.get(current).and_then(|one| one.config.dead_letter_topic.as_ref());
    }
    Ok(())
}

/// Describes the settings that cannot take full effect in the current cluster. They are still
/// saved, because nodes may be added or restarted with other options.
fn warnings(view: &View, topic: &Topic, body_bytes_max: usize) -> Vec<String> {
    let config = &topic.config;
    let mut warnings = Vec::new();
    if config.compaction && view.settings.has_moved_ranges(&topic.name) {
        let warning = "keys of this topic have moved between partitions; compaction keeps a key's \
             newest message in each partition that has held the key";
        warnings.push(warning.to_owned());
    }
    let in_effect = view.min_in_sync_wanted(config);
    if let Some(wanted) = config.min_in_sync.filter(|wanted| *wanted > in_effect) {
        warnings.push(format!(
            "min_in_sync is {wanted}, but only {in_effect} is in effect: it is limited by \
             `replication` and by the number of nodes"
        ));
    }
    if let Some(wanted) = config.message_bytes_max.filter(|max| *max as usize > body_bytes_max) {
        warnings.push(format!(
            "max_message_bytes is {wanted}, but this node accepts requests of at most \
             {body_bytes_max} bytes, except from Kafka clients; raise --body-max-size"
        ));
    }
    warnings.extend(missing_subject_warning(view, &topic.name));
    warnings
}
