//! The stored forms of a backup: add no fields, but another [`MAGIC`].
//!
//! A [`Summary`] describes a backup, and names its [`Manifest`]. The manifest has the snapshot of
//! the metadata, and the size and SHA-256 of every object. Each of the two is stored as the bytes
//! `sprawlb1`, then its bincode, and then the SHA-256 of both. Chunks have the format of segments.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use sprawl_core::broker::log::Segment;
use sprawl_core::cluster::backups::BackupName;
use sprawl_core::cluster::remote::RemotePartition;
use sprawl_core::ids::{ClusterId, EntryIndex, Offset, PartitionId, SubscriptionId, TopicName};
use sprawl_core::small_limits::Limit;
use sprawl_core::time::WallTime;
use sprawl_core::wire;

/// Starts a summary and a manifest. The last byte is the format version.
const MAGIC: &[u8] = b"sprawlb1";
/// The bytes that are hashed before other tasks get a turn.
const HASH_STEP_BYTES: Limit<usize> = Limit::new(1 << 20, "backup-hash-bytes", &[500, 2_000]);

pub(crate) type Hash = [u8; 32];

/// The description of a complete backup. It is the backup's last object to be written.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Summary {
    /// The name of the backup.
    pub name: BackupName,
    /// The cluster that was backed up.
    pub cluster: ClusterId,
    /// The schedule that made it.
    pub schedule: Option<BackupName>,
    /// The start. All that was acknowledged before it is in the backup.
    pub time: WallTime,
    /// The end of the cut. Nothing later is in the backup.
    pub cut_time: WallTime,
    /// The time for which the cut held acknowledgements back, at most.
    pub pause_millis: u64,
    /// The size of all its objects.
    pub bytes: u64,
    /// The size of the objects that no earlier backup had.
    pub uploaded_bytes: u64,
    /// Whether its objects are encrypted.
    pub is_encrypted: bool,
    /// The topics of clients, sorted by name.
    pub topics: Vec<TopicSummary>,
    /// The number of subscriptions and groups.
    pub subscriptions: u64,
    /// The number of users.
    pub users: u64,
    /// The number of schemas.
    pub schemas: u64,
    /// The number of functions.
    pub functions: u64,
    /// The number of jobs.
    pub jobs: u64,
    /// The number of connectors.
    pub connectors: u64,
    /// The number of its operation.
    pub(crate) operation: u64,
    pub(crate) manifest: ObjectRef,
}

/// A topic in a backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TopicSummary {
    /// The name of the topic.
    pub name: TopicName,
    /// The number of messages.
    pub messages: u64,
    /// The size of its objects.
    pub bytes: u64,
    /// The time of the newest message.
    pub newest: Option<WallTime>,
    /// The first retained offset and the end of each partition.
    pub offsets: Vec<(Offset, Offset)>,
    /// The subscriptions that match it.
    pub subscriptions: Vec<SubscriptionId>,
}

/// The contents of a backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// The snapshot of the metadata at the cut.
    pub(crate) metadata: Bytes,
    /// Sorted by id.
    pub(crate) partitions: Vec<PartitionCopy>,
}

/// The data of one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PartitionCopy {
    pub(crate) id: PartitionId,
    pub(crate) state: StateCopy,
    /// The archived segments, in the order of the state.
    pub(crate) segments: Vec<SegmentCopy>,
    /// The entries that a replica needs on its disk, unless a segment has them unchanged.
    pub(crate) chunks: Vec<Chunk>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum StateCopy {
    Inline(Bytes),
    Object(ObjectRef),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SegmentCopy {
    /// The partition that wrote the segment.
    pub(crate) home: RemotePartition,
    pub(crate) segment: Segment,
    pub(crate) object: ObjectRef,
}

/// Consecutive entries from a leader's disk, in the format of a segment.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Chunk {
    pub(crate) segment: Segment,
    /// The checksum of the last entry, by which a later backup recognizes the same log.
    pub(crate) last_checksum: u32,
    pub(crate) object: ObjectRef,
}

/// An object, with the size and the SHA-256 of its content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ObjectRef {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) hash: Hash,
}

impl Summary {
    /// Finds a topic of clients.
    pub fn topic(&self, name: &TopicName) -> Option<&TopicSummary> {
        self.topics.iter().find(|topic| topic.name == *name)
    }
}

impl Manifest {
    pub(crate) fn partition(&self, id: PartitionId) -> Option<&PartitionCopy> {
        self.partitions.binary_search_by_key(&id, |one| one.id).ok().map(|at| &self.partitions[at])
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = &ObjectRef> {
        self.partitions.iter().flat_map(PartitionCopy::objects)
    }
}

impl PartitionCopy {
    pub(crate) fn objects(&self) -> impl Iterator<Item = &ObjectRef> {
        let state = match &self.state {
            StateCopy::Inline(_) => None,
            StateCopy::Object(object) => Some(object),
        };
        let segments = self.segments.iter().map(|one| &one.object);
        state.into_iter().chain(segments).chain(self.chunks.iter().map(|one| &one.object))
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.objects().map(|object| object.bytes).sum()
    }

    /// Returns the most data that a restore holds at once: the state, and one object with its
    /// decompressed entries.
    pub(crate) fn loading_bytes(&self) -> u64 {
        let state = match &self.state {
            StateCopy::Inline(state) => state.len() as u64,
            StateCopy::Object(object) => object.bytes,
        };
        let segments = self.segments.iter().map(|one| one.object.bytes + one.segment.log_bytes);
        let chunks = self.chunks.iter().map(|one| one.object.bytes + one.segment.log_bytes);
        state + segments.chain(chunks).max().unwrap_or(0)
    }

    /// Finds a chunk, or else an unchanged segment of this partition, that has an entry.
    pub(crate) fn holder_of(&self, index: EntryIndex) -> Option<(&Segment, &ObjectRef)> {
        let chunks = self.chunks.iter().map(|one| (&one.segment, &one.object));
        let unchanged = self.segments.iter().filter(|one| !one.segment.is_compacted());
        let own = unchanged.filter(|one| one.home.partition == self.id);
        let mut all = chunks.chain(own.map(|one| (&one.segment, &one.object)));
        all.find(|(segment, _)| (segment.first..=segment.last).contains(&index))
    }
}

pub(crate) async fn hash(content: &[u8]) -> Hash {
    let mut hash = Sha256::new();
    for step in content.chunks(HASH_STEP_BYTES.get()) {
        hash.update(step);
        tokio::task::yield_now().await;
    }
    hash.finalize().into()
}

/// Encodes a summary or a manifest, followed by its hash.
pub(crate) async fn seal(value: &(impl Serialize + Sync)) -> Bytes {
    let mut bytes = [MAGIC, &wire::encode_state(value)].concat();
    let hash = hash(&bytes).await;
    bytes.extend_from_slice(&hash);
    bytes.into()
}

/// Reverses [`seal`]. Returns `None` if the bytes are corrupt, or of a newer format.
pub(crate) async fn unseal<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (sealed, expected) = bytes.split_last_chunk()?;
    if hash(sealed).await != *expected {
        return None;
    }
    wire::decode_state(sealed.strip_prefix(MAGIC)?).ok()
}
