//! The metadata snapshot format. A node stores a snapshot beside its Raft log, and receives one if
//! it is too far behind to catch up from the log.
//!
//! A snapshot is a sequence of chunks, each a length and a codec frame, so that no frame exceeds
//! the size limit however large the metadata is. Derived indexes are not written. The last chunk
//! is a CRC32C of all bytes before it, or in the oldest snapshots a digest of the view.
//!
//! From feature level 11 the frames are tagged. Every item then repeats the names of its fields,
//! so a chunk is the byte [`COMPRESSED`], the frame's length, and the frame as an LZ4 block.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdSet;
use serde::{Deserialize, Serialize};

use super::{IsrMember, Node, Partition, Retired, SettingKey, SettingValue, View};
use crate::checksum::crc32c;
use crate::cluster::pattern::TopicPattern;
use crate::cluster::remote::{Origin, StoreMark};
use crate::cluster::subscription::{Delivery, StartFrom, Subscription};
use crate::cluster::topic::Topic;
use crate::ids::{ChangeIndex, ClusterId, DiskId, Epoch, PartitionId, SubscriptionId};
use crate::legacy::snapshot_digest;
use crate::level::{BASE_LEVEL, SAFE_DEFAULTS_LEVEL};
use crate::small_limits::Limit;
use crate::time::WallTime;
use crate::wire;
use crate::wire::BadFrame;
use crate::zoo::is_planted;

/// The maximum number of nodes, topics or partitions in one chunk.
const CHUNK_ITEMS_MAX: Limit<usize> = Limit::new(1_024, "metadata-chunk", &[1, 3]);
/// The maximum number of subscriptions in one chunk; each may name a thousand topics.
const CHUNK_SUBSCRIPTIONS_MAX: usize = 64;
/// The maximum number of settings in one chunk; each may have 64 KiB, and many times that with the
/// names of its fields.
const CHUNK_SETTINGS_MAX: usize = 32;
/// The size of a chunk's length prefix.
const LENGTH_BYTES: usize = 4;
/// The first byte of a chunk that holds a compressed tagged frame. No frame begins with it.
const COMPRESSED: u8 = 0x81;

/// One chunk of a snapshot.
#[derive(Serialize, Deserialize)]
enum Chunk {
    Head {
        version: ChangeIndex,
        cluster: Option<ClusterId>,
        level: u32,
        store: Option<StoreMark>,
        last_partition: PartitionId,
        skipped_ids: Vec<(PartitionId, PartitionId)>,
        replacements: Vec<(PartitionId, PartitionId)>,
    },
    Nodes(Vec<(DiskId, Node)>),
    Retired(Vec<(DiskId, Retired)>),
    Topics(Vec<Topic>),
    Partitions(Vec<StoredPartition>),
    Subscriptions(Vec<StoredSubscription>),
    End {
        digest: u64,
    },
    Settings(Vec<(SettingKey, SettingValue)>),
    Checksum {
        crc: u32,
    },
}

/// The checksum or legacy digest in a snapshot's last chunk, which verifies the preceding chunks.
enum Trailer {
    LegacyDigest(u64),
    Crc(u32),
}

/// The stored form of a partition, without the fields that come from its topic.
#[derive(Serialize, Deserialize)]
struct StoredPartition {
    id: PartitionId,
    created: ChangeIndex,
    epoch: Epoch,
    version: u64,
    leader: DiskId,
    replicas: Vec<DiskId>,
    in_sync: Vec<IsrMember>,
    min_in_sync: u32,
    frozen: bool,
    early: bool,
    trusted: u64,
    origin: Option<Origin>,
}

/// The stored form of a subscription, without the derived list of matching topics.
#[derive(Serialize, Deserialize)]
struct StoredSubscription {
    id: SubscriptionId,
    created: ChangeIndex,
    topics: Vec<TopicPattern>,
    from: StartFrom,
    delivery: Delivery,
    used: WallTime,
}

/// The reason why a snapshot is invalid. An invalid snapshot is never used in part, or treated as
/// empty.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadSnapshot {
    /// The snapshot is truncated.
    #[error("the snapshot is truncated")]
    CutOff,
    /// A chunk cannot be decoded.
    #[error("failed to decode a chunk of the snapshot: {0}")]
    Piece(#[from] BadFrame),
    /// The chunks are inconsistent with each other.
    #[error("the snapshot is inconsistent: {0}")]
    Contradiction(String),
    /// The checksum or digest in the last chunk does not match.
    #[error("the snapshot is corrupt: its checksum does not match")]
    Checksum,
}

impl View {
    /// Encodes the view as a snapshot.
    #[must_use]
    pub fn snapshot(&self) -> Vec<u8> {
        let View { version, cluster, level, store, .. } = *self;
        let is_tagged = level >= SAFE_DEFAULTS_LEVEL || is_planted("snapshot-ahead-of-level");
        let mut writer = ChunkWriter { bytes: Vec::new(), is_tagged };
        let head = Chunk::Head {
            version,
            cluster,
            level,
            store,
            last_partition: self.partitions.last_id,
            skipped_ids: self.partitions.skipped_ids.to_vec(),
            replacements: self.partitions.replacements.to_vec(),
        };
        writer.push(&head);
        let nodes = self.nodes.iter().map(|(disk, node)| (*disk, Node::clone(node)));
        writer.push_all(nodes, CHUNK_ITEMS_MAX.normal(), Chunk::Nodes);
        let retired =
            self.nodes.retired().iter().map(|(disk, retired)| (*disk, Retired::clone(retired)));
        writer.push_all(retired, CHUNK_ITEMS_MAX.normal(), Chunk::Retired);
        let topics = self.topics.values().map(|topic| Topic::clone(topic));
        writer.push_all(topics, CHUNK_ITEMS_MAX.normal(), Chunk::Topics);
        let partitions = self.partitions.values().map(|partition| StoredPartition::of(partition));
        writer.push_all(partitions, CHUNK_ITEMS_MAX.normal(), Chunk::Partitions);
        let stored =
            self.subscriptions.values().map(|subscription| StoredSubscription::of(subscription));
        writer.push_all(stored, CHUNK_SUBSCRIPTIONS_MAX, Chunk::Subscriptions);
        let settings = self.settings.iter().map(|(key, value)| (key.clone(), (**value).clone()));
        writer.push_all(settings, CHUNK_SETTINGS_MAX, Chunk::Settings);
        writer.push(&Chunk::Checksum { crc: crc32c(&writer.bytes) });
        writer.bytes
    }

    /// Decodes a snapshot.
    ///
    /// # Errors
    ///
    /// Returns [`BadSnapshot`] if the bytes are invalid. No input causes a panic.
    pub fn restore(bytes: &[u8]) -> Result<Self, BadSnapshot> {
        let mut builder = ViewBuilder::default();
        let mut left = bytes;
        loop {
            let before = &bytes[..bytes.len() - left.len()];
            match builder.add_chunk(next_chunk(&mut left)?) {
                None => {}
                Some(Trailer::Crc(crc)) if crc == crc32c(before) => {
                    return builder.finish(left);
                }
                Some(Trailer::Crc(_)) => return Err(BadSnapshot::Checksum),
                Some(Trailer::LegacyDigest(digest)) => {
                    let view = builder.finish(left)?;
                    let actual = snapshot_digest::of(
                        &view,
                        &view.partitions.skipped_ids,
                        &view.partitions.replacements,
                    );
                    let is_intact = view.settings.is_empty() && actual == digest;
                    return if is_intact { Ok(view) } else { Err(BadSnapshot::Checksum) };
                }
            }
        }
    }
}

/// Returns the feature level that a node needs to read this snapshot. Nothing in a view is above
/// the view's level, so only the first chunk is decoded.
#[must_use]
pub fn snapshot_level(mut snapshot: &[u8]) -> u32 {
    let is_tagged = snapshot.get(LENGTH_BYTES) == Some(&COMPRESSED);
    let of_form = if is_tagged { SAFE_DEFAULTS_LEVEL } else { BASE_LEVEL };
    let Ok(Chunk::Head { level, .. }) = next_chunk(&mut snapshot) else { return of_form };
    level.max(of_form)
}

fn next_chunk(bytes: &mut &[u8]) -> Result<Chunk, BadSnapshot> {
    let (length, rest) = bytes.split_first_chunk::<LENGTH_BYTES>().ok_or(BadSnapshot::CutOff)?;
    let length = u32::from_le_bytes(*length) as usize;
    let (frame, rest) = rest.split_at_checked(length).ok_or(BadSnapshot::CutOff)?;
    *bytes = rest;
    match frame.split_first() {
        Some((&COMPRESSED, block)) => Ok(wire::tagged::decode(&decompress(block)?)?),
        Some(_) | None => Ok(wire::decode(frame)?),
    }
}

fn decompress(block: &[u8]) -> Result<Vec<u8>, BadSnapshot> {
    let (length, block) = block.split_first_chunk::<LENGTH_BYTES>().ok_or(BadSnapshot::CutOff)?;
    let length = u32::from_le_bytes(*length) as usize;
    if length > wire::FRAME_BYTES_MAX {
        return Err(BadFrame::TooLong.into());
    }
    match lz4_flex::block::decompress(block, length) {
        Ok(frame) if frame.len() == length => Ok(frame),
        Ok(_) | Err(_) => Err(BadFrame::Malformed("invalid LZ4 block".to_owned()).into()),
    }
}

/// A snapshot that is being encoded.
struct ChunkWriter {
    bytes: Vec<u8>,
    is_tagged: bool,
}

impl ChunkWriter {
    fn push(&mut self, chunk: &Chunk) {
        let frame = if self.is_tagged {
            let block = lz4_flex::block::compress_prepend_size(&wire::tagged::encode(chunk));
            [&[COMPRESSED], block.as_slice()].concat()
        } else {
            wire::encode(chunk)
        };
        let length = u32::try_from(frame.len()).expect("the frame size limit is far below 4 GiB");
        self.bytes.extend_from_slice(&length.to_le_bytes());
        self.bytes.extend_from_slice(&frame);
    }

    fn push_all<T>(
        &mut self,
        mut items: impl Iterator<Item = T>,
        count_max: usize,
        chunk: impl Fn(Vec<T>) -> Chunk,
    ) {
        loop {
            let part: Vec<T> =
                items.by_ref().take(CHUNK_ITEMS_MAX.resized(count_max).get()).collect();
            if part.is_empty() {
                return;
            }
            self.push(&chunk(part));
        }
    }
}

impl StoredPartition {
    fn of(partition: &Partition) -> Self {
        Self {
            id: partition.id,
            created: partition.created,
            epoch: partition.epoch,
            version: partition.version,
            leader: partition.leader,
            replicas: partition.replicas.clone(),
            in_sync: partition.in_sync.clone(),
            min_in_sync: partition.min_in_sync,
            frozen: partition.frozen,
            early: partition.early,
            trusted: partition.trusted,
            origin: partition.origin,
        }
    }
}

impl StoredSubscription {
    fn of(subscription: &Subscription) -> Self {
        Self {
            id: subscription.id.clone(),
            created: subscription.created,
            topics: subscription.topics.clone(),
            from: subscription.from,
            delivery: subscription.delivery.clone(),
            used: subscription.used,
        }
    }
}

/// A view that is being decoded from a snapshot.
#[derive(Default)]
struct ViewBuilder {
    view: View,
    partitions: BTreeMap<PartitionId, StoredPartition>,
    subscriptions: Vec<StoredSubscription>,
}

impl ViewBuilder {
    /// Adds a chunk to the view. Returns the trailer if it is the last chunk.
    fn add_chunk(&mut self, chunk: Chunk) -> Option<Trailer> {
        match chunk {
            Chunk::Head {
                version,
                cluster,
                level,
                store,
                last_partition,
                skipped_ids,
                replacements,
            } => {
                self.view = View { version, cluster, level, store, ..View::default() };
                self.view.partitions.last_id = last_partition;
                self.view.partitions.skipped_ids = Arc::new(skipped_ids);
                self.view.partitions.replacements = Arc::new(replacements);
            }
            Chunk::Nodes(nodes) => {
                for (disk, node) in nodes {
                    self.view.nodes.insert(disk, Arc::new(node));
                }
            }
            Chunk::Retired(retired) => {
                for (disk, retired) in retired {
                    self.view.nodes.insert_retired(disk, Arc::new(retired));
                }
            }
            Chunk::Topics(topics) => {
                let named = topics.into_iter().map(|topic| (topic.name.clone(), Arc::new(topic)));
                self.view.topics.extend(named);
            }
            Chunk::Partitions(stored) => {
                self.partitions.extend(stored.into_iter().map(|stored| (stored.id, stored)));
            }
            Chunk::Subscriptions(mut held) => self.subscriptions.append(&mut held),
            Chunk::Settings(settings) => {
                for (key, value) in settings {
                    self.view.settings.put(key, Some(value));
                }
            }
            Chunk::End { digest } => return Some(Trailer::LegacyDigest(digest)),
            Chunk::Checksum { crc } => return Some(Trailer::Crc(crc)),
        }
        None
    }

    fn finish(mut self, left: &[u8]) -> Result<View, BadSnapshot> {
        let contradiction = |detail: String| Err(BadSnapshot::Contradiction(detail));
        self.link_partitions()?;
        for stored in std::mem::take(&mut self.subscriptions) {
            self.add_subscription(stored);
        }
        if !left.is_empty() {
            return contradiction(format!("{} unexpected bytes after the last chunk", left.len()));
        }
        if let Err(violation) = self.view.check() {
            return contradiction(violation);
        }
        Ok(self.view)
    }

    fn link_partitions(&mut self) -> Result<(), BadSnapshot> {
        for topic in self.view.topics.clone().values() {
            let config = Arc::new(topic.config.clone());
            for (number, range) in (0..).zip(&topic.partitions) {
                let id = range.partition;
                let Some(stored) = self.partitions.remove(&id) else {
                    let detail = format!("partition {id} of topic '{}' is missing", topic.name);
                    return Err(BadSnapshot::Contradiction(detail));
                };
                let partition = Partition {
                    id,
                    topic: topic.name.clone(),
                    config: config.clone(),
                    number,
                    created: stored.created,
                    epoch: stored.epoch,
                    version: stored.version,
                    leader: stored.leader,
                    replicas: stored.replicas,
                    in_sync: stored.in_sync,
                    min_in_sync: stored.min_in_sync,
                    frozen: stored.frozen,
                    early: stored.early,
                    trusted: stored.trusted,
                    origin: stored.origin,
                };
                self.view.partitions.insert(partition);
            }
        }
        match self.partitions.keys().next() {
            Some(id) => {
                let detail = format!("partition {id} belongs to no topic");
                Err(BadSnapshot::Contradiction(detail))
            }
            None => Ok(()),
        }
    }

    fn add_subscription(&mut self, stored: StoredSubscription) {
        let StoredSubscription { id, created, topics, from, delivery, used } = stored;
        let matched = OrdSet::new();
        let subscription = Subscription { id, created, topics, matched, from, delivery, used };
        self.view.insert_subscription(subscription);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::metadata::{
        CAPACITY_NORMAL, Change, FEATURE_LEVEL, Leaving, Registration, SettingScope,
    };
    use crate::cluster::topic::TopicConfig;
    use crate::ids::{Boot, TopicName};
    use crate::level::SETTINGS_LEVEL;

    fn registered(disk: u128, name: &str) -> Change {
        let address = core::net::SocketAddr::from(([127, 0, 0, 1], 7946));
        Change::Register(Registration {
            disk: DiskId(disk),
            boot: Boot(2),
            run: 5,
            name: name.to_owned(),
            address,
            http: address,
            zone: "a".to_owned(),
            capacity: CAPACITY_NORMAL,
            level: FEATURE_LEVEL,
            clean: true,
        })
    }

    /// A view with nodes, a retired node, topics and subscriptions.
    fn view() -> View {
        let name = |text: &str| text.parse::<TopicName>().expect("valid topic name");
        let pattern = |text: &str| text.parse::<TopicPattern>().expect("valid pattern");
        let config = TopicConfig { partitions: 3, ..TopicConfig::default() };
        let subscribe = |id: &str, topics: &[&str]| Change::Subscribe {
            id: id.parse().expect("valid subscription id"),
            topics: topics.iter().map(|text| pattern(text)).collect(),
            from: StartFrom::Latest,
            delivery: Box::default(),
            at: WallTime(5),
            group: None,
            creatable: None,
        };
        let changes = [
            Change::Bootstrap { cluster: ClusterId(9) },
            registered(7, "n"),
            registered(8, "m"),
            Change::create_topic(name("orders.eu"), config),
            subscribe("all", &["orders.>", "later"]),
            subscribe("one", &["plain"]),
            Change::create_topic(name("orders.us"), TopicConfig::default()),
            Change::DeleteTopic { name: name("plain"), first: PartitionId(5), requester: None },
            Change::Decommission { disk: DiskId(8), mode: Leaving::AtOnce },
            Change::Retire { disk: DiskId(8), boot: Boot(2) },
        ];
        let mut view = View::default();
        for (index, change) in (1..).zip(&changes) {
            view.apply(ChangeIndex(index * 3), change);
        }
        view
    }

    /// The same view at the settings level, with a setting.
    fn upgraded() -> View {
        let mut view = view();
        let key = SettingKey { scope: SettingScope::Cluster, name: "a".parse().expect("a name") };
        let updates = vec![(key, Some(SettingValue::Number(7)))];
        for change in [Change::Raise { level: SETTINGS_LEVEL }, Change::Set { updates }] {
            view.apply(view.version.next(), &change);
        }
        assert_eq!(view.settings.len(), 1);
        view
    }

    /// The same view at the level of tagged snapshots.
    fn tagged() -> View {
        let mut view = upgraded();
        view.apply(view.version.next(), &Change::Raise { level: SAFE_DEFAULTS_LEVEL });
        view
    }

    #[test]
    fn large_snapshot_does_not_grow_with_its_tags() {
        let mut view = tagged();
        // Real disk ids are random, and take 17 bytes in the positional form.
        view.apply(view.version.next(), &registered(u128::MAX / 7, "k"));
        for number in 0..100 {
            let name = format!("topic-{number}").parse().expect("a name");
            let config = TopicConfig { partitions: 30, ..TopicConfig::default() };
            view.apply(view.version.next(), &Change::create_topic(name, config));
        }
        let tagged_bytes = view.snapshot().len();
        view.level = SAFE_DEFAULTS_LEVEL - 1;
        assert!(tagged_bytes < view.snapshot().len(), "{tagged_bytes}");
    }

    #[test]
    fn snapshot_level_does_not_exceed_the_view_level() {
        assert_eq!(snapshot_level(&view().snapshot()), BASE_LEVEL);
        assert_eq!(snapshot_level(&upgraded().snapshot()), SETTINGS_LEVEL);
        assert_eq!(snapshot_level(&tagged().snapshot()), SAFE_DEFAULTS_LEVEL);
    }

    #[test]
    fn restored_view_is_equal_and_applies_changes_identically() {
        [view(), upgraded(), tagged()].into_iter().for_each(round_trip);
    }

    fn round_trip(mut first: View) {
        let mut second = View::restore(&first.snapshot()).expect("the snapshot is valid");
        assert_eq!(second.fingerprint(), first.fingerprint());
        let again =
            Change::create_topic("orders.late".parse().expect("a name"), TopicConfig::default());
        for view in [&mut first, &mut second] {
            view.apply(ChangeIndex(100), &again);
        }
        assert_eq!(second.fingerprint(), first.fingerprint());
        assert_eq!(second.subscriptions, first.subscriptions);
        assert_eq!(second.nodes, first.nodes);
        assert_eq!(second.partitions, first.partitions);
    }

    #[test]
    fn truncated_or_corrupt_snapshot_is_rejected() {
        [view(), upgraded(), tagged()].iter().for_each(corrupt_each_byte);
    }

    fn corrupt_each_byte(original: &View) {
        let good = original.snapshot();
        for end in 0..good.len() {
            assert!(View::restore(&good[..end]).is_err(), "truncated at {end}");
        }
        let mut longer = good.clone();
        longer.push(0);
        assert!(View::restore(&longer).is_err());
        for at in 0..good.len() {
            let mut bytes = good.clone();
            bytes[at] ^= 4;
            if let Ok(read) = View::restore(&bytes) {
                assert_eq!(read.fingerprint(), original.fingerprint(), "bit flipped in byte {at}");
            }
        }
    }
}
