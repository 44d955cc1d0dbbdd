//! A change of a topic's settings that may also create it, grow it, or change `auto_split`,
//! `compression` or `schema`.
//!
//! These are separate metadata changes. All are validated against one view before the first starts.

use sprawl_core::cluster::access::Action;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{
    ClusterDefault, ClusterDefaults, SettingUpdate, TopicBasis, View, compression_update,
};
use sprawl_core::cluster::topic::{ConfigPatch, Resize, Routing, TopicConfig};
use sprawl_core::error::{Refused, ResizeError};
use sprawl_core::ids::TopicName;
use sprawl_core::insight::partitions::AutoSplit;
use sprawl_core::records::Compression;

use super::Topics;
use super::dead_letter_retention::overtaken_targets;
use super::topic_settings::{PartitioningSettings, parse_routing};
use crate::authorization::Need;
use crate::schemas::{check_requirement, requirement_update};
use crate::{Caller, ServiceError};

/// The validated steps of a configure request, in order.
pub struct TopicChange {
    name: TopicName,
    /// The configuration and routing of a new topic, unless it gets the default routing.
    creation: Option<(TopicConfig, Routing)>,
    /// The routing that the request names.
    routing: Option<Routing>,
    growth: Option<Resize>,
    /// The configuration after the change.
    config: TopicConfig,
    /// The defaults from which `config` was planned.
    defaults: ClusterDefaults,
    /// The dead-letter topics that take the retention time of `config`.
    overtaken: Vec<TopicName>,
    patch: ConfigPatch,
    auto_split: Vec<SettingUpdate>,
    /// The subject that the topic is to require. `None` keeps the current one.
    subject: Option<Option<String>>,
    compression: Option<SettingUpdate>,
    own_limits: Vec<SettingUpdate>,
    /// The settings that are to count as defaults again.
    inherited: Vec<ClusterDefault>,
    /// The write that records the owner of the dead-letter target in `patch`.
    pub(super) ownership: Option<SettingUpdate>,
}

impl TopicChange {
    /// Checks the request as a whole. Omitted settings keep their values.
    pub fn plan(
        view: &View,
        name: TopicName,
        (mut patch, partitioning): (ConfigPatch, PartitioningSettings),
    ) -> Result<Self, ServiceError> {
        let refuse = |error| Err(Refused::Resize(error).into());
        let existing = view.topics.get(&name).map(|topic| &topic.config);
        let config = view.patched_config(&name, &patch);
        let named_routing = partitioning.routing.as_deref().map(parse_routing).transpose()?;
        let routing = named_routing.unwrap_or(view.settings.routing(&name));
        let count = patch.partitions.or(existing.map(|config| config.partitions));
        let grows_to = count.filter(|count| existing.is_some_and(|old| old.partitions != *count));
        let current = AutoSplit::of(view, &name);
        let auto_split = match partitioning.auto_split {
            Some(Some(limits)) => {
                let floor = current.map(|current| current.partitions_min);
                Some(limits.validate(floor.unwrap_or_else(|| keyed_count(view, &name, count)))?)
            }
            Some(None) => None,
            None => current,
        };
        if let Some((min_in_sync, replication)) = view.min_in_sync_conflict(&name, &patch, false) {
            return Err(Refused::MinInSyncAboveReplication { min_in_sync, replication }.into());
        }
        if existing.is_some() && routing != view.settings.routing(&name) {
            return refuse(ResizeError::RoutingFixed(
                name.clone(),
                view.settings.routing(&name).name(),
            ));
        }
        let growth = grows_to.map(|partitions| Resize::Grow { partitions });
        let moves = growth.map(|growth| view.plan_resize(&name, &growth)).transpose()?;
        // Only key ranges can split, so a new topic with `auto_split` gets them by default.
        let needed_routing = named_routing.or(auto_split.is_some().then_some(Routing::Range));
        if auto_split.is_some() && routing == Routing::Modulo {
            return refuse(ResizeError::Modulo(name));
        }
        let moves_keys = auto_split.is_some() || moves.is_some_and(|moves| !moves.is_empty());
        if moves_keys && config.compaction && routing == Routing::Range {
            return refuse(ResizeError::Compacted(name));
        }
        let auto_split = match auto_split == current {
            true => Vec::new(),
            false => AutoSplit::updates(auto_split, &name),
        };
        if existing.is_some() && !auto_split.is_empty() {
            view.validate_settings(&auto_split).map_err(Refused::Settings)?;
        }
        if growth.is_some() {
            patch.partitions = None;
        }
        let creation = if existing.is_none() {
            // A topic that is created with `CreateTopic` and modulo routing counts as a Kafka
            // client's, and would follow a lower default retention.
            let is_default = |mode| mode == Routing::Modulo && mode == view.default_routing(&name);
            needed_routing.filter(|mode| !is_default(*mode)).map(|mode| (config.clone(), mode))
        } else {
            None
        };
        Ok(Self {
            name,
            creation,
            routing: named_routing,
            growth,
            config,
            defaults: view.settings.defaults(),
            overtaken: Vec::new(),
            patch,
            auto_split,
            subject: None,
            compression: None,
            own_limits: Vec::new(),
            inherited: Vec::new(),
            ownership: None,
        })
    }

    /// Keeps the limits that the request states from counting as defaults.
    pub(crate) fn keep_limits(&mut self, view: &View, stated: &ConfigPatch) {
        self.own_limits = view.own_limits(&self.name, stated);
    }

    /// Makes these settings count as defaults again.
    pub fn inherit(&mut self, settings: impl IntoIterator<Item = ClusterDefault>) {
        self.inherited.extend(settings);
    }

    /// Adds a change of the compression. `producer` stores batches as they arrive.
    pub(crate) fn compress(&mut self, name: &str) -> Result<(), ServiceError> {
        let compression = Compression::named(name);
        if compression.is_none() && name != "producer" {
            let known = "must be producer, uncompressed, gzip, snappy, lz4 or zstd";
            return Err(ServiceError::invalid("compression", known));
        }
        self.compression = Some(compression_update(&self.name, compression));
        Ok(())
    }

    /// Adds a change of the subject that the topic requires.
    pub(crate) fn require_subject(&mut self, subject: Option<String>) -> Result<(), ServiceError> {
        subject.iter().try_for_each(|subject| check_requirement(subject))?;
        self.subject = Some(subject);
        Ok(())
    }
}

impl Topics<'_> {
    /// Commits the steps of a change, and waits a few seconds for the key ranges that it moves.
    pub async fn change(self, change: TopicChange) -> Result<(), ServiceError> {
        let TopicChange { name, creation, growth, patch, ownership, .. } = change;
        if patch.compaction == Some(true) {
            self.check_compactable(&name).await?;
        }
        let mut has_begun = creation.is_some() || growth.is_some();
        if let Some((mut config, routing)) = creation {
            config.dead_letter_topic.take_if(|_| ownership.is_some());
            let defaults = change.defaults.clone();
            let basis = Some(TopicBasis { defaults, settings: change.own_limits.clone() });
            let request =
                ControlRequest::CreateTopic { name: name.clone(), config, routing, basis };
            self.service.change_metadata(request).await?;
        }
        let moves = match growth {
            Some(growth) => self.start_resize(&name, growth).await?,
            None => Vec::new(),
        };
        // A target never exists without its owner, which is a setting of the topic (rule Z10).
        if let Some(ownership) = ownership {
            if !self.service.view().topics.contains_key(&name) {
                let patch = ConfigPatch { dead_letter_topic: None, ..patch.clone() };
                let request =
                    ControlRequest::ConfigureTopic { name: name.clone(), patch, reset: false };
                self.service.change_metadata(request).await?;
                has_begun = true;
            }
            let stored = self.service.change_metadata(ControlRequest::Set(vec![ownership])).await;
            stored.map_err(|error| if has_begun { incomplete(&error) } else { error })?;
            has_begun = true;
        }
        // Each target precedes its source, so that a repeated request completes all of them.
        let retention = Some(change.config.retention);
        for target in change.overtaken.into_iter().rev() {
            let patch = ConfigPatch { retention, ..ConfigPatch::default() };
            let request = ControlRequest::ConfigureTopic { name: target, patch, reset: false };
            let extended = self.service.change_metadata(request).await;
            extended.map_err(|error| if has_begun { incomplete(&error) } else { error })?;
            has_begun = true;
        }
        // After a creation, this has an effect only if another request created the topic first.
        let request = ControlRequest::ConfigureTopic { name: name.clone(), patch, reset: false };
        let configured = self.service.change_metadata(request).await;
        configured.map_err(|error| if has_begun { incomplete(&error) } else { error })?;
        let routing = self.service.view().settings.routing(&name);
        if change.routing.is_some_and(|named| named != routing) {
            // Another request has created the topic first.
            return Err(Refused::Resize(ResizeError::RoutingFixed(name, routing.name())).into());
        }
        // The view has the change above, and so every earlier change of the subject.
        let required =
            change.subject.and_then(|new| requirement_update(&self.service.view(), &name, new));
        let mut updates: Vec<_> =
            change.auto_split.into_iter().chain(required).chain(change.compression).collect();
        for setting in change.inherited {
            updates.extend(self.service.view().settings.mark_removal(&name, setting));
        }
        updates.extend(change.own_limits);
        if !updates.is_empty() {
            let stored = self.service.change_metadata(ControlRequest::Set(updates)).await;
            stored.map_err(|error| incomplete(&error))?;
        }
        // A reset writes the defaults that this node knew, which may not have been the latest.
        let missed = self.service.view().missed_defaults(&name, &change.defaults);
        if let Some(patch) = missed {
            let request =
                ControlRequest::ConfigureTopic { name: name.clone(), patch, reset: false };
            self.service.change_metadata(request).await.map_err(|error| incomplete(&error))?;
        }
        self.await_moves(&name, &moves).await;
        Ok(())
    }

    /// Adds the dead-letter topics that follow a longer retention time to a change.
    pub fn include_dead_letters(self, caller: &Caller, change: &mut TopicChange) {
        let may_manage = |target: &TopicName| {
            self.service.access().permits(caller, Need::Topics(Action::Manage, target.as_str()))
        };
        change.overtaken =
            overtaken_targets(&self.service.view(), &change.name, &change.config, may_manage);
    }

    /// Checks that no key can have values in two partitions, which are compacted separately.
    async fn check_compactable(self, name: &TopicName) -> Result<(), ServiceError> {
        let view = self.service.view();
        let Some(topic) = view.topics.get(name) else { return Ok(()) };
        // With modulo routing, tombstones follow a key into its former partitions (rule V13).
        let has_ranges = view.settings.routing(name) == Routing::Range;
        if topic.config.compaction || !has_ranges || !view.settings.has_moved_ranges(name) {
            return Ok(());
        }
        let ids: Vec<_> = topic.partitions.iter().map(|range| range.partition).collect();
        let stats = self.service.partition_stats(ids.clone()).await?;
        let is_empty = |id| stats.get(id).is_some_and(|it| it.serving && it.messages == 0);
        if view.settings.range_moves(name).is_empty() && ids.iter().all(is_empty) {
            return Ok(());
        }
        Err(ServiceError::Conflict(format!(
            "compaction: key ranges of '{name}' have moved, so a deleted key could keep its old \
             value in another partition; purge the topic first, or copy it to a compacted one"
        )))
    }
}

/// Returns the number of partitions that have a key range once the topic has `count` partitions.
fn keyed_count(view: &View, name: &TopicName, count: Option<u32>) -> u32 {
    let count = count.unwrap_or_else(|| view.settings.topic_defaults(name, None).partitions);
    if view.topics.get(name).is_none_or(|topic| topic.config.partitions != count) {
        return count;
    }
    let moves = view.settings.range_moves(name);
    let has_keys = |number: &u32| {
        view.key_range(name, *number).is_some() || moves.iter().any(|one| one.to == *number)
    };
    (0..count).filter(has_keys).count().max(1) as u32
}

/// Reports the failure of a later step. A rejection would claim that nothing has changed.
pub fn incomplete(error: &ServiceError) -> ServiceError {
    ServiceError::OutcomeUnknown(format!(
        "only part of the change may have taken effect; send the request again: {error}"
    ))
}
