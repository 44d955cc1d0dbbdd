//! Recognizes the topics that a job or a source connector once wrote.

use sprawl_core::cluster::metadata::{
    SettingKey, SettingScope, SettingUpdate, SettingValue, View, WriteMode,
};
use sprawl_core::ids::TopicName;
use sprawl_core::streams::RowType;
use sprawl_core::tasks::connectors::SourceTable;

use super::job::JobEntry;
use crate::Connectors;

/// Returns whether a topic's rows may come from a job or a source, now or earlier.
pub(crate) fn is_derived(view: &View, topic: &TopicName) -> bool {
    view.settings.contains_key(&key(topic))
        || RowType::of_topic(view, topic).is_some()
        || SourceTable::find(view, topic).is_some()
        || Connectors::has_source(view, topic)
        || JobEntry::all(view).any(|job| job.definition.output == *topic)
}

/// Says what became of the writer of a topic that has none now. A mirror's is in another cluster.
pub(super) fn removal(view: &View, topic: &TopicName) -> Option<&'static str> {
    if matches!(view.settings.write_mode(topic), WriteMode::Mirror(_)) {
        None
    } else if view.settings.contains_key(&key(topic)) || RowType::of_topic(view, topic).is_some() {
        Some("job was dropped")
    } else {
        SourceTable::find(view, topic).map(|_| "source connector no longer writes it")
    }
}

/// Returns the update that marks a job's output, unless its recorded columns do so already.
pub(super) fn mark(view: &View, topic: &TopicName) -> Option<SettingUpdate> {
    let is_needed = view.topics.contains_key(topic)
        && !matches!(view.settings.write_mode(topic), WriteMode::Mirror(_))
        && removal(view, topic).is_none();
    is_needed.then(|| (key(topic), Some(SettingValue::Flag(true))))
}

fn key(topic: &TopicName) -> SettingKey {
    let name = "sql.output".parse().expect("a valid setting name");
    SettingKey { scope: SettingScope::Topic(topic.clone()), name }
}
