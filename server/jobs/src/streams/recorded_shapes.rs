//! The notations of a job's results, as a setting of its topic.
//!
//! They follow from the job's plan and its sources' schemas, but the rows can outlive both: after
//! `DROP`, in a mirror, or in a restored copy.

use std::sync::Arc;

use sprawl_core::cluster::metadata::{SettingKey, SettingScope, SettingUpdate, SettingValue, View};
use sprawl_core::ids::TopicName;
use sprawl_server_service::schemas::Shape;

use super::notations::ResultShapes;

/// The maximum size of the setting. Beyond it, nested notations are left out.
const STORED_BYTES_MAX: usize = 48 << 10;

pub(super) fn read(view: &View, topic: &TopicName) -> ResultShapes {
    let Some(SettingValue::Bytes(stored)) = view.settings.get(&key(topic)).map(Arc::as_ref) else {
        return ResultShapes::new();
    };
    match Shape::from_stored(stored).as_deref() {
        Some(Shape::Record(fields)) => fields.clone(),
        Some(_) | None => ResultShapes::new(),
    }
}

/// Returns the update that records these shapes, unless the topic has them already.
pub(super) fn update(
    view: &View,
    topic: &TopicName,
    mut shapes: ResultShapes,
) -> Option<SettingUpdate> {
    let mut stored = Shape::Record(shapes.clone()).to_stored();
    if stored.len() > STORED_BYTES_MAX {
        shapes.retain(|_, shape| shape.notation().is_some());
        stored = Shape::Record(shapes.clone()).to_stored();
    }
    let is_stored = !shapes.is_empty() && stored.len() <= STORED_BYTES_MAX;
    let value = is_stored.then(|| SettingValue::Bytes(stored.into()));
    let key = key(topic);
    (view.settings.get(&key).map(Arc::as_ref) != value.as_ref()).then_some((key, value))
}

fn key(topic: &TopicName) -> SettingKey {
    let name = "sql.notations".parse().expect("a valid setting name");
    SettingKey { scope: SettingScope::Topic(topic.clone()), name }
}
