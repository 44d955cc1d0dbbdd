//! The ids of groups whose names are shortened, which listings cannot derive from the name.

use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{SettingKey, SettingScope, SettingValue, View};
use sprawl_core::ids::SubscriptionId;
use sprawl_core::tasks::groups::unescape_name;

use crate::Kafka;

/// The length of the longest id that is stored. Every node holds these ids in memory.
const STORED_ID_BYTES_MAX: usize = 4096;

/// Returns the id under which Kafka clients know a group.
pub(crate) fn listed_id(view: &View, name: &SubscriptionId) -> String {
    if let Some(value) = view.settings.get(&key(name))
        && let SettingValue::Text(id) = &**value
    {
        return id.clone();
    }
    unescape_name(name)
}

impl Kafka {
    /// Stores the id of an existing group, unless its name tells it.
    pub(super) async fn store_group_id(&self, name: &SubscriptionId, id: &str) {
        let is_known = name.as_str() == id || listed_id(&self.service.view(), name) == id;
        if is_known || id.len() > STORED_ID_BYTES_MAX {
            return;
        }
        let update = (key(name), Some(SettingValue::Text(id.to_owned())));
        // Only listings need the id, so the member's request goes on. Its next one tries again.
        if let Err(error) = self.service.change_metadata(ControlRequest::Set(vec![update])).await {
            tracing::debug!(group = %name, %error, "cannot store the id of a group");
        }
    }
}

fn key(group: &SubscriptionId) -> SettingKey {
    let name = "kafka.group.id".parse().expect("a valid name");
    SettingKey { scope: SettingScope::Subscription(group.clone()), name }
}
