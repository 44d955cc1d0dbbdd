//! The topic setting `schema`: the subject under which a topic's messages must be valid.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use sprawl_core::cluster::metadata::{SettingKey, SettingScope, SettingUpdate, SettingValue, View};
use sprawl_core::ids::{SettingName, TopicName};

use super::store::Registry;
use super::subject::SubjectName;
use crate::ServiceError;

const SETTING: &str = "schema.subject";

/// Returns the subject that a topic requires.
pub fn required_subject(view: &View, topic: &TopicName) -> Option<String> {
    let SettingValue::Text(subject) = &**view.settings.get(&key(topic))? else { return None };
    Some(subject.clone())
}

/// Returns the topics that require each subject.
pub(super) fn requirements(view: &View) -> BTreeMap<String, Vec<TopicName>> {
    let mut found = BTreeMap::<_, Vec<_>>::new();
    for (key, value) in view.settings.iter().filter(|(key, _)| key.name.as_str() == SETTING) {
        if let (SettingScope::Topic(topic), SettingValue::Text(subject)) = (&key.scope, &**value) {
            found.entry(subject.clone()).or_default().push(topic.clone());
        }
    }
    found
}

/// Checks that a topic can require `subject`, which need not exist yet.
pub(crate) fn check_requirement(subject: &str) -> Result<(), ServiceError> {
    subject.parse::<SubjectName>().map_err(|error| ServiceError::invalid("schema", error))?;
    Ok(())
}

/// Returns the update that makes a topic require `subject`, unless it already does.
pub(crate) fn requirement_update(
    view: &View,
    topic: &TopicName,
    subject: Option<String>,
) -> Option<SettingUpdate> {
    (subject != required_subject(view, topic))
        .then(|| (key(topic), subject.map(SettingValue::Text)))
}

/// Returns a warning if a topic requires a subject that has no version.
pub(crate) fn missing_subject_warning(view: &View, topic: &TopicName) -> Option<String> {
    let name: SubjectName = required_subject(view, topic)?.parse().ok()?;
    Registry(view).subject(&name).ok()?.listed(false).is_err().then(|| {
        format!("subject '{name}' has no version; messages are rejected until one is registered")
    })
}

fn key(topic: &TopicName) -> SettingKey {
    static NAME: LazyLock<SettingName> =
        LazyLock::new(|| SETTING.parse().expect("the setting's name is valid"));
    SettingKey { scope: SettingScope::Topic(topic.clone()), name: NAME.clone() }
}
