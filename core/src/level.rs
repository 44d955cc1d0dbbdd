//! Feature levels of disk and wire formats, which make rolling upgrades safe.
//!
//! A node reads the formats of every level, but serves only from [`OLDEST_LEVEL`] on (rule U3). It
//! writes a format only when the cluster's feature level (`View::level`) is at least that format's
//! level. The controller raises the cluster's level once every node supports the new one.
//!
//! The levels below [`OLDEST_LEVEL`] remain to replay old Raft logs, and to choose the format of a
//! data directory (rule U2). Each implementation of [`Versioned`] matches exhaustively, so a new
//! variant does not compile until it has a level.

/// The feature level of the formats that release 0.1.0 can read.
pub const BASE_LEVEL: u32 = 0;
/// The feature level that adds the settings map, metadata snapshots that end in a CRC, and
/// multi-part checkpoints.
pub const SETTINGS_LEVEL: u32 = 3;
/// The feature level that adds partition commands, extended messages, local compaction, consumer
/// groups and key range moves.
pub const GROUPS_LEVEL: u32 = 4;
/// The feature level that adds the access policy, encrypted gossip and encrypted objects.
pub const SECURITY_LEVEL: u32 = 5;

/// The feature level that adds transactions, Kafka consumer groups and their offsets, and the index
/// of create times.
pub const KAFKA_LEVEL: u32 = 6;
/// The feature level that adds `_sys.sessions` and MQTT filters in subscriptions. No release has
/// Kafka without MQTT, so they share a level.
pub const MQTT_LEVEL: u32 = KAFKA_LEVEL;
/// The feature level that adds the catalog, and the tasks of jobs and connectors.
pub(crate) const STREAMS_LEVEL: u32 = KAFKA_LEVEL;

/// The feature level that adds the owners of long-lived objects, token rotation, and the optional
/// parts of checkpoints.
pub const OWNERS_LEVEL: u32 = 7;

/// The feature level that adds packs: entries that hold a whole batch.
pub const PACKS_LEVEL: u32 = 8;

/// The feature level that adds ACLs, the consumer protocol of KIP-848, the transactions of KIP-890,
/// share groups, and users with one SCRAM mechanism.
pub const KAFKA_4_LEVEL: u32 = 9;
/// The feature level that adds named backups, and their restore.
pub(crate) const BACKUPS_LEVEL: u32 = KAFKA_4_LEVEL;
/// The feature level that adds grants on MQTT topics.
pub(crate) const MQTT_GRANTS_LEVEL: u32 = KAFKA_4_LEVEL;

/// The feature level that adds the thinning of time indexes.
pub const AGEING_LEVEL: u32 = 10;
/// The feature level that adds topics whose names have empty levels, such as `db..orders`.
pub(crate) const TOPIC_NAMES_LEVEL: u32 = AGEING_LEVEL;
/// The feature level that adds the cluster's defaults for topics and groups.
pub(crate) const DEFAULTS_LEVEL: u32 = AGEING_LEVEL;
/// The level from which a mirror's changes of cursors and consumers carry its token.
pub const MIRROR_CURSORS_LEVEL: u32 = AGEING_LEVEL;

/// The lowest feature level at which a node serves: that of release 0.3.0 (rule U3).
pub const OLDEST_LEVEL: u32 = 10;

/// The first feature level after release 0.3.0. It changes the defaults that could lose or repeat
/// data, and adds the records that the new defaults need.
pub const SAFE_DEFAULTS_LEVEL: u32 = 11;

/// A value that is stored on disk or sent to another node.
pub trait Versioned {
    /// The lowest feature level at which this value may be stored or sent. Partitions work only
    /// from [`OLDEST_LEVEL`] on, so their values up to that level all have [`BASE_LEVEL`].
    fn level(&self) -> u32;
}

impl<T: Versioned> Versioned for [T] {
    fn level(&self) -> u32 {
        self.iter().map(T::level).max().unwrap_or(BASE_LEVEL)
    }
}
