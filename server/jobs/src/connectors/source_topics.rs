//! The topics of a source, and the descriptions of their tables that SQL reads.

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_core::cluster::metadata::{CatalogChange, SettingUpdate, View};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::TopicName;
use sprawl_core::limits::CHANGE_SETTINGS_BYTES_MAX;
use sprawl_core::tasks::connectors::SourceTable;
use sprawl_core::wire;
use sprawl_server_service::ServiceError;
use sprawl_server_service::messages::prepare::parse_topic;
use tokio::time::timeout;

use super::dead_letter::check_accepts_any_payload;
use super::definition::Definition;
use crate::Connectors;

/// The time for which a request waits for the columns. The worker supplies them otherwise.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The size of the descriptions that are stored together with a connector.
const DESCRIPTIONS_BYTES_MAX: usize = CHANGE_SETTINGS_BYTES_MAX / 2;

impl Connectors {
    /// Asks the outside system for the tables of a source, if it answers in time.
    pub(super) async fn describe_source(&self, source: &Definition) -> Vec<Option<SourceTable>> {
        let (None, Ok(config)) = (&source.start, source.config()) else { return Vec::new() };
        let mut connector = source.open(&config, 0, &self.service.security().connectors);
        let tables = timeout(DESCRIBE_TIMEOUT, connector.describe_tables()).await;
        tables.ok().and_then(Result::ok).unwrap_or_default()
    }

    /// Releases the jobs that wait for the snapshots of a source that is being deleted.
    pub(super) async fn end_loading(&self, source: &Definition) -> Result<(), ServiceError> {
        for topic in source.source_topics() {
            if loaded(&self.service.view(), &topic).is_some() {
                self.update_description(|view| loaded(view, &topic)).await?;
            }
        }
        Ok(())
    }

    /// Applies the write that `plan` derives from the current catalog, if there is one.
    pub(super) async fn update_description(
        &self,
        plan: impl Fn(&View) -> Option<SettingUpdate>,
    ) -> Result<(), ServiceError> {
        self.service
            .edit_catalog(|view| {
                let updates = Vec::from_iter(plan(view));
                Ok((CatalogChange { updates, topics: Vec::new() }, ()))
            })
            .await
    }
}

/// Checks the topics of a new or edited source, and adds them and their descriptions to `change`.
pub(super) fn plan(
    view: &View,
    old: Option<&Definition>,
    new: &Definition,
    tables: &[Option<SourceTable>],
    change: &mut CatalogChange,
) -> Result<(), ServiceError> {
    let known = old.map(Definition::source_tables).unwrap_or_default();
    let shared = of_other_sources(view, new);
    let mut topics = BTreeSet::new();
    let mut bytes = 0;
    for (index, entry) in new.source_tables().iter().enumerate() {
        let invalid =
            |why: String| ServiceError::invalid("topic", format!("{why} (for table {})", entry.0));
        let topic = parse_topic(&entry.1).map_err(|error| invalid(error.to_string()))?;
        if topic == new.settings.dead_letter_topic || !topics.insert(topic.clone()) {
            return Err(invalid(format!("the connector already writes \"{topic}\"")));
        }
        check_accepts_any_payload(view, &topic).map_err(invalid)?;
        // A topic that was deleted would come back without its snapshot.
        if known.contains(entry) {
            continue;
        }
        let table = tables.get(index).cloned().flatten();
        bytes += wire::length(&table);
        let is_stored = bytes <= DESCRIPTIONS_BYTES_MAX && !shared.contains(&topic);
        let mut table = match table {
            Some(table) if is_stored => table,
            Some(_) | None => SourceTable::default(),
        };
        table.is_loading = true;
        change.updates.push(table.to_update(&topic, view.level));
        let config = TopicConfig { retention: None, compaction: true, ..TopicConfig::default() };
        change.topics.push((topic, config));
    }
    let before = old.map(Definition::source_topics).unwrap_or_default();
    let removed = before.iter().filter(|topic| !topics.contains(*topic));
    change.updates.extend(removed.filter_map(|topic| loaded(view, topic)));
    Ok(())
}

/// Returns the topics that sources other than `own` write.
pub(super) fn of_other_sources(view: &View, own: &Definition) -> BTreeSet<TopicName> {
    let others = Definition::all(view).filter(|other| other.log != own.log);
    others.flat_map(|other| other.source_topics()).collect()
}

/// Returns the write that stores a worker's description of a topic, unless it is stored already.
pub(super) fn described(
    view: &View,
    topic: &TopicName,
    table: &SourceTable,
) -> Option<SettingUpdate> {
    let stored = SourceTable::find(view, topic);
    let mut table = table.clone();
    // A deposed worker must not make jobs wait for a snapshot that is complete.
    table.is_loading &= stored.as_ref().is_none_or(|stored| stored.is_loading);
    let is_new = view.topics.contains_key(topic) && stored.as_ref() != Some(&table);
    is_new.then(|| table.to_update(topic, view.level))
}

/// Returns the write that ends the loading of a topic, if it is loading.
fn loaded(view: &View, topic: &TopicName) -> Option<SettingUpdate> {
    let mut table = SourceTable::find(view, topic)?;
    std::mem::take(&mut table.is_loading).then(|| table.to_update(topic, view.level))
}
