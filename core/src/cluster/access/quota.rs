//! Quota definitions. These are stored forms.

use serde::{Deserialize, Serialize};

use super::name::{AccessName, Selector};
use super::pattern::GrantPattern;

/// Limits for some principals on some topics.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Quota {
    /// The unique name.
    pub name: AccessName,
    /// The principals that the quota applies to.
    pub principal: Selector,
    /// The topics that the quota applies to.
    pub topics: Vec<GrantPattern>,
    /// Whether all selected principals share one budget, instead of having one each.
    pub is_shared: bool,
    /// The limits.
    pub limits: QuotaLimits,
}

/// The limits of a quota. `None` means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct QuotaLimits {
    /// Published messages per second.
    pub publish_message_rate: Option<u64>,
    /// Published bytes per second.
    pub publish_byte_rate: Option<u64>,
    /// Consumed messages per second.
    pub consume_message_rate: Option<u64>,
    /// Consumed bytes per second.
    pub consume_byte_rate: Option<u64>,
    /// Open connections.
    pub connections: Option<u64>,
    /// Topics that match the quota's patterns.
    pub topics: Option<u64>,
    /// Bytes stored in the topics that match the quota's patterns.
    pub stored_bytes: Option<u64>,
}
