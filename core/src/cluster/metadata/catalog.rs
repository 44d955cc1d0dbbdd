//! The catalog: the settings that hold schemas, jobs, functions and connectors.
//!
//! Their changes depend on one another, as when a schema takes the next free id. So a change
//! applies only to the revision of the catalog from which it was planned (rule F1).

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{SettingKey, SettingScope, SettingUpdate, SettingValue, Settings, View, WriteMode};
use crate::cluster::topic::TopicConfig;
use crate::error::{Refused, SettingsError};
use crate::ids::{ChangeIndex, SettingName, TopicName};

/// The setting that holds the index of the catalog's newest change.
const REVISION: &str = "catalog.revision";

/// An atomic change of the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CatalogChange {
    /// The writes, applied in order.
    pub updates: Vec<SettingUpdate>,
    /// Topics to create before the writes. An existing one stays as it is, with two exceptions. A
    /// mirror whose write mode the writes repeat takes the configuration and the added partitions.
    /// A topic that is listed as compacted, with no retention time, loses its unstated limits.
    pub topics: Vec<(TopicName, TopicConfig)>,
}

impl CatalogChange {
    /// Whether the change has no effect. It then only proves that a revision is current.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.updates.is_empty() && self.topics.is_empty()
    }

    /// Returns the view after this change, which was planned from the revision `basis`.
    pub(crate) fn applied_to(&self, view: &View, basis: ChangeIndex) -> Result<View, Refused> {
        if basis != view.settings.catalog_revision() {
            return Err(Refused::Changed("the catalog".to_owned()));
        }
        let mut next = view.clone();
        if self.is_empty() {
            return Ok(next);
        }
        for (name, config) in &self.topics {
            if config.compaction && config.retention.is_none() {
                next.adopt_for_rows(name);
            }
            // A mirror has the routing of its source, which is range if the writes name none.
            let (write_mode, _) = WriteMode::Writable.to_update(name);
            if self.updates.iter().any(|(key, _)| *key == write_mode) {
                next.create_topic(name, config);
            } else {
                next.create_with_default_routing(name, config);
            }
            // Only the mirror's own changes repeat the topic's write mode.
            if self.updates.contains(&view.settings.write_mode(name).to_update(name)) {
                next.reconfigure_mirror(name, config);
            }
        }
        let revision = (revision_key(), Some(SettingValue::Number(view.version.0)));
        let updates = [&self.updates[..], &[revision]].concat();
        match next.validate_settings(&updates) {
            Ok(()) => next.apply_settings(&updates),
            // Removals must work in a full map, or it would stay full.
            Err(SettingsError::Full) if self.updates.iter().all(|(_, new)| new.is_none()) => {
                updates.into_iter().for_each(|(key, value)| next.settings.put(key, value));
            }
            Err(error) => return Err(Refused::Settings(error)),
        }
        for (name, _) in &self.topics {
            if next.settings.write_mode(name) != WriteMode::Writable {
                next.adopt_layout(name);
            }
        }
        Ok(next)
    }
}

impl View {
    /// Returns the names of the topics that start with `prefix`, sorted.
    pub fn topics_with_prefix<'a>(
        &'a self,
        prefix: &str,
    ) -> impl Iterator<Item = &'a TopicName> + use<'a> {
        let first = first_name::<TopicName>(prefix);
        let prefix = prefix.to_owned();
        let names = self.topics.range(first..).map(|(name, _)| name);
        names.take_while(move |name| name.as_str().starts_with(&prefix))
    }

    /// Applies a change of the catalog, if it is valid.
    pub(super) fn change_catalog(&mut self, basis: ChangeIndex, change: &CatalogChange) {
        if let Ok(next) = change.applied_to(self, basis) {
            *self = next;
        }
    }
}

impl Settings {
    /// The index of the catalog's newest change.
    #[must_use]
    pub fn catalog_revision(&self) -> ChangeIndex {
        if let Some(SettingValue::Number(index)) = self.get(&revision_key()).map(|v| &**v) {
            return ChangeIndex(*index);
        }
        ChangeIndex(0)
    }

    /// Returns an owner's settings whose names start with `prefix`, sorted by name.
    pub fn with_prefix<'a>(
        &'a self,
        scope: &SettingScope,
        prefix: &str,
    ) -> impl Iterator<Item = (&'a SettingName, &'a Arc<SettingValue>)> + use<'a> {
        let scope = scope.clone();
        let prefix = prefix.to_owned();
        let first = SettingKey { scope: scope.clone(), name: first_name(&prefix) };
        let settings = self.range(first..);
        settings
            .take_while(move |(key, _)| {
                key.scope == scope && key.name.as_str().starts_with(&prefix)
            })
            .map(|(key, value)| (&key.name, value))
    }
}

pub(super) fn revision_key() -> SettingKey {
    SettingKey { scope: SettingScope::Cluster, name: REVISION.parse().expect("a valid name") }
}

/// Returns the smallest valid name that starts with `prefix`.
fn first_name<N: std::str::FromStr>(prefix: &str) -> N {
    let name = prefix.parse().or_else(|_| format!("{prefix}-").parse());
    name.or_else(|_| "-".parse()).ok().expect("the smallest valid name")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::metadata::{Change, single_node_view};
    use crate::level::STREAMS_LEVEL;

    fn edit(view: &mut View, basis: ChangeIndex, topic: &str, value: SettingValue) {
        let topic: TopicName = topic.parse().expect("a valid name");
        let name = "job.definition".parse().expect("a valid name");
        let updates =
            vec![(SettingKey { scope: SettingScope::Topic(topic.clone()), name }, Some(value))];
        let change = CatalogChange { updates, topics: vec![(topic, TopicConfig::default())] };
        view.apply(view.version.next(), &Change::Catalog { basis, change, requester: None });
        assert_eq!(view.check(), Ok(()));
    }

    #[test]
    fn change_applies_whole_and_only_to_its_own_revision() {
        let mut view = single_node_view();
        view.apply(view.version.next(), &Change::Raise { level: STREAMS_LEVEL });
        let first = view.settings.catalog_revision();
        edit(&mut view, first, "a.large", SettingValue::Text("x".repeat(1 << 17)));
        edit(&mut view, first, "a.first", SettingValue::Flag(true));
        assert_eq!(view.settings.catalog_revision(), view.version);
        edit(&mut view, first, "a.stale", SettingValue::Flag(true));

        let topics: Vec<&TopicName> = view.topics_with_prefix("a.").collect();
        assert_eq!(topics.iter().map(|name| name.as_str()).collect::<Vec<_>>(), ["a.first"]);
        let scope = SettingScope::Topic(topics[0].clone());
        assert_eq!(view.settings.with_prefix(&scope, "job.").count(), 1);
        assert_eq!(view.settings.with_prefix(&scope, "jobs").count(), 0);
    }
}
