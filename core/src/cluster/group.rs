//! The metadata of consumer groups. A group is a subscription of the same name, with settings.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::topic::TopicConfig;
use crate::ids::TopicName;

/// The topic whose partitions hold the state of the group coordinators.
pub const GROUPS_TOPIC: &str = "_sys.groups";
/// The number of partitions of [`GROUPS_TOPIC`]. It never changes.
pub const GROUPS_PARTITIONS: u32 = 4;
/// The default time without a heartbeat after which a member is removed.
pub const SESSION_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// The shortest session timeout.
pub const SESSION_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// The longest session timeout.
pub const SESSION_TIMEOUT_MAX: Duration = Duration::from_secs(3_600);
/// The maximum total size of a group's metadata keys and values, in bytes.
pub const GROUP_METADATA_BYTES_MAX: usize = 16 << 10;

/// The maximum number of topics to which Kafka clients can extend a group.
pub const GROUP_TOPICS_MAX: usize = 10_000;

/// The settings that make a subscription a consumer group.
///
/// This is a stored form.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GroupConfig {
    /// The session timeout of members that do not set their own.
    pub session_timeout: Duration,
    /// Labels for the group's users. The broker does not interpret them.
    pub metadata: BTreeMap<String, String>,
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self { session_timeout: SESSION_TIMEOUT_DEFAULT, metadata: BTreeMap::new() }
    }
}

/// Returns [`GROUPS_TOPIC`] as a name.
#[must_use]
pub fn groups_topic() -> TopicName {
    GROUPS_TOPIC.parse().expect("a valid topic name")
}

/// Returns the configuration of [`GROUPS_TOPIC`]: compacted, and kept forever.
pub(super) fn groups_topic_config() -> TopicConfig {
    let partitions = GROUPS_PARTITIONS;
    TopicConfig { partitions, retention: None, compaction: true, ..TopicConfig::default() }
}
