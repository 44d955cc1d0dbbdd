//! Creates the local topics of a mirror, and keeps their settings equal to the source's.

use std::collections::BTreeMap;

use sprawl_core::cluster::metadata::{
    CatalogChange, SettingKey, SettingScope, SettingUpdate, SettingValue, View, WriteMode,
};
use sprawl_core::cluster::topic::{PARTITIONS_MAX, TopicConfig};
use sprawl_core::ids::{ChangeIndex, SettingName, TopicName};
use sprawl_core::small_limits::Limit;
use sprawl_server_service::ServiceError;

use crate::Mirrors;
use crate::definition::{Mirror, TopicFailure, TopicLink};
use crate::protocol::{Listing, SourceTopic};
use crate::source::SEALED_BY;

/// The maximum number of topics in one change of the catalog.
pub(crate) const CHANGE_TOPICS_MAX: Limit<usize> = Limit::new(32, "mirror-change-topics", &[1, 2]);

/// The settings of a topic that its mirror has too.
pub(crate) fn copied_settings(view: &View, topic: &TopicName) -> Vec<(SettingName, SettingValue)> {
    let mut settings = view.settings.for_mirror(topic);
    settings.retain(|(name, _)| name.as_str() != SEALED_BY);
    settings
}

impl Mirrors {
    /// Applies a listing of the source. Returns the topics whose names are taken here.
    pub(crate) async fn sync_topics(
        &self,
        mirror: &Mirror,
        listing: &Listing,
    ) -> Result<Vec<TopicName>, ServiceError> {
        let view = self.service.view();
        let is_stale =
            |topic: &&SourceTopic| !plan_topic(mirror, &view, topic, listing.version).is_empty();
        let mut stale: Vec<&SourceTopic> = listing.topics.iter().filter(is_stale).collect();
        let names = stale.iter().map(|topic| &topic.name);
        let waiting = BTreeMap::from_iter(
            self.service.quotas().topics_over_quota(&mirror.actor(Vec::new()), names),
        );
        stale.retain(|topic| !waiting.contains_key(&topic.name));
        for topics in stale.chunks(CHANGE_TOPICS_MAX.get()) {
            self.edit_following(mirror, |view, change| {
                for topic in topics {
                    let planned = plan_topic(mirror, view, topic, listing.version);
                    change.updates.extend(planned.updates);
                    change.topics.extend(planned.topics);
                }
                let marks = earlier_consumers(mirror, view, &change.topics);
                change.updates.extend(marks);
            })
            .await?;
        }
        for link in mirror.links(&view) {
            let is_listed = listing.topics.iter().any(|topic| topic.name == link.topic);
            if !is_listed && link.seen <= listing.version && link.failure.is_none() {
                let reason = "the source no longer offers the topic: it was deleted, has become a \
                              mirror, or matches no pattern";
                let failure = TopicFailure::Resumable(reason.to_owned());
                self.fail_topic(mirror, &link.topic, failure).await?;
            }
        }
        Ok(conflicts(&self.service.view(), listing))
    }

    /// Stops the copying of one topic until the mirror is resumed.
    pub(crate) async fn fail_topic(
        &self,
        mirror: &Mirror,
        topic: &TopicName,
        reason: TopicFailure,
    ) -> Result<(), ServiceError> {
        tracing::error!(mirror = mirror.name, %topic, %reason, "stopped mirroring a topic");
        self.edit_following(mirror, |view, change| {
            let link = mirror.link(view, topic).filter(|link| link.failure.is_none());
            let failed = link.map(|link| TopicLink { failure: Some(reason.clone()), ..link });
            change.updates.extend(failed.map(|link| mirror.store_link(&link, view.level)));
        })
        .await
    }

    /// Changes the catalog, unless the mirror's promotion has begun or it was replaced.
    pub(crate) async fn edit_following(
        &self,
        mirror: &Mirror,
        plan: impl Fn(&View, &mut CatalogChange),
    ) -> Result<(), ServiceError> {
        self.service
            .edit_catalog(|view| {
                let mut change = CatalogChange::default();
                if mirror.reread(view)?.follows() {
                    plan(view, &mut change);
                }
                Ok((change, ()))
            })
            .await
    }
}

/// Marks the subscriptions as local that wait for one of `topics`, and that the mirror cannot have
/// created, because they match none of its earlier copies (rule F14b).
fn earlier_consumers(
    mirror: &Mirror,
    view: &View,
    topics: &[(TopicName, TopicConfig)],
) -> Vec<SettingUpdate> {
    let names = topics.iter().map(|(name, _)| name);
    let new: Vec<&TopicName> = names.filter(|name| !view.topics.contains_key(*name)).collect();
    // After a failback, the former primary's consumers follow the new one.
    if new.is_empty() || mirror.reverses.is_some() {
        return Vec::new();
    }
    let links = mirror.links(view);
    let mut marks = Vec::new();
    for consumer in view.subscriptions.values() {
        let matches = |name: &TopicName| consumer.topics.iter().any(|it| it.matches(name));
        if new.iter().any(|name| matches(name)) && !links.iter().any(|link| matches(&link.topic)) {
            marks.extend(view.local_consumer_mark(&consumer.id, mirror.token));
        }
    }
    marks
}

/// The listed topics that exist here, but not as a mirror.
pub(crate) fn conflicts(view: &View, listing: &Listing) -> Vec<TopicName> {
    let is_taken = |name: &&TopicName| {
        view.topics.contains_key(*name)
            && !matches!(view.settings.write_mode(name), WriteMode::Mirror(_))
    };
    listing.topics.iter().map(|topic| &topic.name).filter(is_taken).cloned().collect()
}

/// Returns the change that makes the local topic follow `source`; an empty one if there is nothing
/// to do.
pub(crate) fn plan_topic(
    mirror: &Mirror,
    view: &View,
    source: &SourceTopic,
    version: ChangeIndex,
) -> CatalogChange {
    let name = &source.name;
    let mut change = CatalogChange::default();
    let count = source.partitions.len() as u32;
    let is_wanted = mirror.wants(name);
    let local = view.topics.get(name);
    let is_foreign = local.is_some() && !mirror.owns(view, name);
    if !is_wanted
        || is_foreign
        || !(1..=PARTITIONS_MAX).contains(&count)
        || source.config.partitions != count
    {
        return change;
    }
    // A topic that was deleted here is copied again, whatever became of its source.
    let old = if local.is_some() { mirror.link(view, name) } else { None };
    let mut link = old.clone().unwrap_or_else(|| TopicLink::new(name.clone(), Vec::new(), version));
    if version < link.seen || link.failure.is_some() {
        return change;
    }
    if !source.partitions.starts_with(&link.source_partitions) {
        link.failure = Some(TopicFailure::Resumable(RECREATED.to_owned()));
        change.updates.push(mirror.store_link(&link, view.level));
        return change;
    }
    let wanted = &source.settings;
    let existing = copied_settings(view, name);
    if local.is_some_and(|local| local.config == source.config)
        && *wanted == existing
        && link.source_partitions == source.partitions
    {
        return change;
    }
    let key = |setting: &SettingName| SettingKey {
        scope: SettingScope::Topic(name.clone()),
        name: setting.clone(),
    };
    change.updates.extend(existing.iter().map(|(setting, _)| (key(setting), None)));
    let plain = wanted.iter().filter(|(_, value)| !matches!(value, SettingValue::Access(_)));
    change.updates.extend(plain.map(|(setting, value)| (key(setting), Some(value.clone()))));
    change.updates.push(WriteMode::Mirror(mirror.token).to_update(name));
    let source_partitions = source.partitions.clone();
    let seen = version;
    change
        .updates
        .push(mirror.store_link(&TopicLink { source_partitions, seen, ..link }, view.level));
    change.topics.push((name.clone(), source.config.clone()));
    change
}

/// The failure of a topic whose source has other partitions than before.
pub(crate) const RECREATED: &str = "the source topic was re-created, so its offsets no longer \
    match; promote the mirror to keep the copy, or delete the copy to start again";

pub(crate) fn has_lost_messages(link: &TopicLink) -> bool {
    matches!(link.failure, Some(TopicFailure::LostMessages(_)))
}
