//! Validation of a topic's settings.

use std::ops::RangeInclusive;
use std::time::Duration;

use sprawl_core::broker::log::PAYLOAD_BYTES_MAX;
use sprawl_core::cluster::placement::OWNERS_MAX;
use sprawl_core::cluster::topic::{
    ConfigPatch, DEAD_LETTERS, Durability, PARTITIONS_MAX, Routing, Tier,
};
use sprawl_core::ids::{NUMBER_MAX, TopicName};

use super::auto_split::AutoSplitSettings;
use crate::ServiceError;

/// The allowed size limits of a partition, in bytes.
pub const RETENTION_BYTES: RangeInclusive<u64> = 1 << 20..=NUMBER_MAX;
/// The allowed replication factors.
pub const REPLICATION: RangeInclusive<u32> = 1..=OWNERS_MAX as u32;
/// The allowed retention times and TTLs.
pub const LIFETIME: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(100 * 365 * 24 * 3_600);

/// Topic settings before validation. `None` omits a setting, and `Some(None)` clears it.
pub struct TopicSettings {
    /// The number of partitions.
    pub partitions: Option<u32>,
    /// The number of replicas of each partition.
    pub replication: Option<u32>,
    /// The smallest ISR that commits.
    pub min_in_sync: Option<Option<u32>>,
    /// The point at which a publish is acknowledged: `fsync`, `replicated` or `leader`.
    pub durability: Option<String>,
    /// Retention by age.
    pub retention: Option<Option<Duration>>,
    /// Retention by size.
    pub retention_bytes: Option<Option<u64>>,
    /// The default lifetime of a message.
    pub ttl: Option<Option<Duration>>,
    /// The maximum size of a message.
    pub max_message_bytes: Option<Option<u32>>,
    /// The topic that receives dead letters.
    pub dead_letter_topic: Option<Option<String>>,
    /// Whether only the latest message of each key is kept.
    pub compaction: Option<bool>,
    /// The storage tier to pin messages to: `memory`, `disk` or `cloud`.
    pub tier: Option<Option<String>>,
}

/// The settings that govern how keys map to partitions, before validation.
pub struct PartitioningSettings {
    /// The routing mode: `range` or `modulo`.
    pub routing: Option<String>,
    /// `None` omits the setting, and `Some(None)` turns it off.
    pub auto_split: Option<Option<AutoSplitSettings>>,
}

impl TopicSettings {
    /// Checks every value against its range.
    pub fn validate(self) -> Result<ConfigPatch, ServiceError> {
        let invalid = |field, reason: String| Err(ServiceError::invalid(field, reason));
        if self.partitions.is_some_and(|count| !(1..=PARTITIONS_MAX).contains(&count)) {
            return invalid("partitions", format!("must be from 1 to {PARTITIONS_MAX}"));
        }
        let min = REPLICATION.start();
        let max = REPLICATION.end();
        if self.replication.is_some_and(|count| !REPLICATION.contains(&count)) {
            return invalid("replication", format!("must be from {min} to {max}"));
        }
        if self.min_in_sync.flatten().is_some_and(|count| !REPLICATION.contains(&count)) {
            return invalid("min_in_sync", format!("must be from {min} to {max}, or null"));
        }
        if self.retention_bytes.flatten().is_some_and(|bytes| !RETENTION_BYTES.contains(&bytes)) {
            let min = RETENTION_BYTES.start();
            let max = RETENTION_BYTES.end();
            return invalid("retention_bytes", format!("must be from {min} to {max}, or null"));
        }
        let largest = u32::try_from(PAYLOAD_BYTES_MAX).unwrap_or(u32::MAX);
        if self.max_message_bytes.flatten().is_some_and(|bytes| bytes > largest) {
            return invalid("max_message_bytes", format!("must be at most {largest}"));
        }
        Ok(ConfigPatch {
            partitions: self.partitions,
            replication: self.replication,
            min_in_sync: self.min_in_sync,
            durability: self.durability.as_deref().map(parse_durability).transpose()?,
            retention: check_lifetime("retention", self.retention)?,
            retention_bytes: self.retention_bytes,
            ttl: check_lifetime("ttl", self.ttl)?,
            message_bytes_max: self.max_message_bytes,
            dead_letter_topic: parse_nullable(self.dead_letter_topic, parse_dead_letter_topic)?,
            compaction: self.compaction,
            pinned: parse_nullable(self.tier, parse_tier)?,
        })
    }
}

/// Parses the name of a storage tier.
pub fn parse_tier(name: &str) -> Result<Tier, ServiceError> {
    let known = Tier::ALL.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    let unknown = || ServiceError::invalid("tier", "must be memory, disk or cloud");
    known.map(|(_, tier)| *tier).ok_or_else(unknown)
}

/// Parses the name of a routing mode.
pub(crate) fn parse_routing(name: &str) -> Result<Routing, ServiceError> {
    let known = Routing::ALL.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    let unknown = || ServiceError::invalid("routing", "must be range or modulo");
    known.map(|(_, routing)| *routing).ok_or_else(unknown)
}

/// Checks a retention time or a TTL.
pub fn check_lifetime(
    field: &str,
    given: Option<Option<Duration>>,
) -> Result<Option<Option<Duration>>, ServiceError> {
    if given.flatten().is_some_and(|lifetime| !LIFETIME.contains(&lifetime)) {
        let min = LIFETIME.start().as_secs();
        let max = LIFETIME.end().as_secs();
        let reason = format!("must be from {min} s to {max} s, or null");
        return Err(ServiceError::invalid(field, reason));
    }
    Ok(given)
}

/// Returns whether a topic is one of the system's dead-letter topics.
pub(crate) fn is_dead_letter_topic(topic: &TopicName) -> bool {
    topic.as_str().split('.').next() == Some(DEAD_LETTERS)
}

fn parse_nullable<T>(
    given: Option<Option<String>>,
    parse: fn(&str) -> Result<T, ServiceError>,
) -> Result<Option<Option<T>>, ServiceError> {
    given.map(|text| text.as_deref().map(parse).transpose()).transpose()
}

fn parse_durability(name: &str) -> Result<Durability, ServiceError> {
    let known = Durability::ALL.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    let unknown = || ServiceError::invalid("durability", "must be fsync, replicated or leader");
    known.map(|(_, level)| *level).ok_or_else(unknown)
}

fn parse_dead_letter_topic(name: &str) -> Result<TopicName, ServiceError> {
    let topic: TopicName =
        name.parse().map_err(|error| ServiceError::invalid("dead_letter_topic", error))?;
    if topic.is_system() && !is_dead_letter_topic(&topic) {
        let reason = format!("the only system topics allowed are those under '{DEAD_LETTERS}'");
        return Err(ServiceError::invalid("dead_letter_topic", reason));
    }
    Ok(topic)
}
