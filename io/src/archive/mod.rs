//! Object store I/O for tiered storage: uploads log entries as segments, and reads them back.
//!
//! The core decides what to archive and when. `ArchiveClient` does the work against an
//! `ObjectStore`.
//!
//! # Object names
//!
//! Numbers in object names are hexadecimal.
//!
//! - `CLUSTER/log/PARTITION/EPOCH-FIRST-LAST`: a segment; `-COMPACTION` is appended if it replaces
//!   others
//! - `CLUSTER/state/PARTITION/EPOCH-INDEX`: a checkpoint
//! - `CLUSTER/metadata/VERSION`: a metadata snapshot
//! - `CLUSTER/store/MARK`, `CLUSTER/nodes/DISK/BOOT`: store and node markers (O2)
//! - `CLUSTER/keys/KEY`: an archive key, wrapped once under each root key

pub mod backups;
mod browse;
mod cache;
mod compaction;
pub(crate) mod encrypted;
mod error;
#[cfg(not(madsim))]
pub mod folder;
mod gc;
mod health;
mod metadata_backup;
mod metered;
mod newest;
pub mod objects;
mod point_in_time;
mod probe_cache;
mod read;
mod read_failures;
mod restore_copy;
#[cfg(not(madsim))]
pub mod s3;
#[cfg(not(madsim))]
mod s3_http;
pub mod s3_layout;
#[cfg(not(madsim))]
mod s3_transport;
mod segment;
mod store_marker;
mod survivors;
mod transaction_scan;
mod verify;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::ArchiveOptions;
use sprawl_core::broker::event::{ArchiveDone, ArchiveWork};
use sprawl_core::broker::log::{Compaction, CompactionId, Record, Segment};
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::remote::{Origin, RemotePartition};
use sprawl_core::error::ReadFailure;
use sprawl_core::ids::{ClusterId, EntryIndex, Epoch, PartitionId};
use sprawl_core::small_limits::Limit;
use sprawl_core::wire;
use sprawl_core::zoo::is_planted;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;

use crate::keyring::Keyring;
use crate::storage::{ReadError, Storage};
pub use browse::{ArchivedTopic, VerifiedSegment};
use cache::SegmentCache;
use compaction::CompactionJob;
use encrypted::{ArchiveKeysStatus, EncryptedStore, NO_ROOT_KEY, is_encrypted_object};
use error::ArchiveError;
use health::StoreHealth;
use metadata_backup::BackedUpPartitions;
pub(crate) use metadata_backup::MetadataUploader;
use metered::MeteredStore;
pub use metered::RequestCounts;
use objects::{LISTED_MAX, ObjectError, ObjectFuture, ObjectStore};
use read_failures::ReadFailures;
use segment::{EncodedSegment, Generation, SegmentBuilder};
use store_marker::StoreMarkerCache;
use transaction_scan::PartialTransactionsCache;
use verify::NodeMarkerCache;

/// Maximum number of partitions with object store work in progress.
const WORKERS_MAX: usize = 4;
/// Concurrency of bulk object lookups.
const LOOKUP_CONCURRENCY: usize = 8;
/// Timeout of one object store request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum size of a partition state that is downloaded.
const STATE_BYTES_MAX: u64 = wire::STATE_BYTES_MAX as u64;
/// Approximate size of one read from the local log.
const SCAN_BYTES: Limit<usize> = Limit::new(1 << 20, "archive-scan-bytes", &[1, 500]);
/// Size of the first read from the end of an object. Most indexes fit in it.
const TAIL_BYTES: Limit<u64> = Limit::new(16 << 10, "archive-tail-bytes", &[32, 100]);
/// Limit on the bytes read ahead when a segment block is fetched from the object store.
const READ_AHEAD_BYTES: Limit<u64> = Limit::new(4 << 20, "archive-read-ahead-bytes", &[1, 500]);
/// The leader epoch of a new partition. No earlier leader can have left objects behind.
const FIRST_EPOCH: Epoch = Epoch(1);
/// Capacity of the block cache.
const CACHE_BYTES: Limit<usize> = Limit::new(64 << 20, "archive-cache-bytes", &[1, 2_000]);

/// A node's archive configuration.
#[derive(Clone, Debug)]
pub struct Archive {
    /// The object store. All nodes of a cluster must use the same one.
    pub objects: Arc<dyn ObjectStore>,
    /// The policy for uploads and eviction.
    pub options: ArchiveOptions,
}

/// An error from reading an archived object.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveReadError {
    /// The object store is unavailable. The object may be intact.
    #[error("{0}")]
    Away(String),
    /// The object store works, but this node lacks the key of the object, which may be intact.
    #[error("{0}")]
    MissingKey(String),
    /// The object is missing or corrupt.
    #[error("{0}")]
    Damaged(String),
}

impl ArchiveReadError {
    /// Reports a failed request for an object as one that may succeed later.
    fn of_request(verb: &str, name: &str, error: &ObjectError) -> Self {
        let reason = format!("failed to {verb} {name}: {error}");
        match error {
            ObjectError::MissingKey(_) => Self::MissingKey(reason),
            ObjectError::Absent | ObjectError::Failed(_) => Self::Away(reason),
        }
    }
}

impl From<ArchiveReadError> for String {
    fn from(failure: ArchiveReadError) -> Self {
        failure.to_string()
    }
}

/// The objects that a new object replaces.
enum Superseded {
    /// The object with this name.
    Object(String),
    /// All objects from this name up to, but excluding, the new object's name.
    From(String),
}

/// A node's client for the archive in the object store. Clones share the same state.
#[derive(Clone, Debug)]
pub struct ArchiveClient {
    /// The store for all requests: `encrypted` if there is one, and otherwise `metered`.
    objects: Arc<dyn ObjectStore>,
    encrypted: Option<Arc<EncryptedStore>>,
    metered: Arc<MeteredStore>,
    /// The store as it was configured.
    configured: Arc<dyn ObjectStore>,
    options: ArchiveOptions,
    workers: Arc<Semaphore>,
    /// Separate permits for restores, so that an unavailable partition never waits behind uploads.
    restorers: Arc<Semaphore>,
    /// The earliest time at which the rate limit allows the next upload to start.
    next_upload_at: Arc<Mutex<Instant>>,
    cache: SegmentCache,
    /// This node's current metadata.
    view: Arc<RwLock<Arc<View>>>,
    /// Cached result of the store marker check.
    store_marker: Arc<StoreMarkerCache>,
    /// Cached results of node marker checks.
    node_markers: Arc<NodeMarkerCache>,
    /// The partitions whose states need no upload of the metadata first.
    backed_up: Arc<BackedUpPartitions>,
    /// Objects that recent reads found missing or corrupt.
    read_failures: Arc<ReadFailures>,
    health: Arc<StoreHealth>,
    partial_transactions: Arc<PartialTransactionsCache>,
}

/// A segment, with the cluster and partition that own it.
#[derive(Clone, Copy)]
pub(crate) struct SegmentLocation {
    pub(crate) home: RemotePartition,
    pub(crate) segment: Segment,
}

impl SegmentLocation {
    fn name(&self) -> Arc<str> {
        self.segment.name(self.home.cluster, self.home.partition).into()
    }
}

impl ArchiveClient {
    /// The type of object store, such as `s3` or `folder`.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        self.objects.kind()
    }

    /// The policy for uploads and eviction.
    #[must_use]
    pub fn options(&self) -> ArchiveOptions {
        self.options
    }

    /// The size of the cached blocks in bytes.
    #[must_use]
    pub fn cached_bytes(&self) -> usize {
        self.cache.bytes()
    }

    /// Counts of object store requests since the node started.
    #[must_use]
    pub fn requests(&self) -> RequestCounts {
        self.metered.requests()
    }

    /// The state of the keys in the object store, if this node encrypts.
    #[must_use]
    pub fn keys(&self) -> Option<ArchiveKeysStatus> {
        self.encrypted.as_ref().map(|store| store.status())
    }

    /// Rotates the archive key, after checking that the store is the cluster's.
    pub(crate) async fn rotate_key(&self) -> Result<(), ArchiveError> {
        let Some(store) = &self.encrypted else { return Ok(()) };
        let cluster = self.view().cluster.ok_or(ArchiveError::NoCluster)?;
        self.check_store(cluster).await?;
        Ok(store.rotate_key().await?)
    }

    /// Returns an error message for each object that a recent read found missing or corrupt.
    #[must_use]
    pub fn misses(&self) -> Vec<String> {
        self.read_failures.all(Instant::now())
    }

    fn view(&self) -> Arc<View> {
        self.view.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn new(
        Archive { objects, options }: Archive,
        keyring: Option<Keyring>,
        view: Arc<RwLock<Arc<View>>>,
    ) -> Self {
        let configured = objects.clone();
        let metered = Arc::new(MeteredStore::new(objects));
        let encrypted =
            keyring.map(|keys| Arc::new(EncryptedStore::new(metered.clone(), keys, view.clone())));
        let objects: Arc<dyn ObjectStore> = match &encrypted {
            Some(store) => store.clone(),
            None => metered.clone(),
        };
        // Each worker holds a whole segment in memory.
        let workers = Arc::new(Semaphore::new(crate::memory::scaled(WORKERS_MAX).max(1)));
        let restorers = Arc::new(Semaphore::new(WORKERS_MAX));
        let next_upload_at = Arc::new(Mutex::new(Instant::now()));
        let cache = SegmentCache::new(crate::memory::scaled(CACHE_BYTES.get()));
        Self {
            objects,
            encrypted,
            metered,
            configured,
            options,
            workers,
            restorers,
            next_upload_at,
            cache,
            view,
            store_marker: Arc::default(),
            node_markers: Arc::default(),
            backed_up: Arc::default(),
            read_failures: Arc::default(),
            health: StoreHealth::new(),
            partial_transactions: Arc::default(),
        }
    }

    /// Awaits a request for at most `REQUEST_TIMEOUT`.
    async fn timed<T>(&self, request: ObjectFuture<'_, T>) -> Result<T, ObjectError> {
        with_timeout(REQUEST_TIMEOUT, request).await
    }

    /// Uploads an object under the rate limit, with a timeout that grows with its size.
    async fn upload(&self, name: &str, content: Bytes) -> Result<(), ObjectError> {
        if let Some(rate) = self.options.rate {
            // Delay the next upload by the time that this one takes at the configured rate.
            let mut next_upload_at = self.next_upload_at.lock().await;
            tokio::time::sleep_until(*next_upload_at).await;
            let takes = Duration::from_secs_f64(content.len() as f64 / rate.get() as f64);
            *next_upload_at = Instant::now() + takes;
        }
        let timeout = REQUEST_TIMEOUT + objects::upload_time(content.len());
        let result = with_timeout(timeout, self.objects.put(name, content)).await;
        self.health.on_upload(&result);
        result
    }

    /// Executes archive work for a partition leader.
    pub(crate) async fn execute<S: Storage>(
        &self,
        storage: &S,
        cluster: ClusterId,
        partition: PartitionId,
        number: u64,
        work: ArchiveWork,
    ) -> Result<ArchiveDone, ArchiveError> {
        let is_restore = matches!(work, ArchiveWork::Restore { .. });
        let permits = if is_restore { &self.restorers } else { &self.workers };
        // Each shard runs one large compaction at a time, and no upload should wait for that.
        let _permit = if work.is_large_compaction() {
            None
        } else {
            Some(permits.acquire().await.expect("the semaphore is never closed"))
        };
        // A restore reads objects that another cluster may have written: skip the marker check.
        if !is_restore {
            self.check_store_cached(cluster).await?;
        }
        let home = RemotePartition { cluster, partition };
        match work {
            ArchiveWork::Put { epoch, first, below, bytes_max } => {
                let packer = match try_pack(storage, partition, first..below, bytes_max).await? {
                    Ok(packer) => packer,
                    Err(failure) => return Ok(ArchiveDone::Unread(failure)),
                };
                let generation = Generation { epoch, compaction: CompactionId::default() };
                let packed = packer.finish(generation).ok_or(ArchiveError::NothingToArchive)?;
                let segment = packed.segment;
                let uploaded = self.upload_segment(home, packed).await;
                if !is_planted("failed-upload-reported") {
                    uploaded?;
                }
                Ok(ArchiveDone::Put(Box::new(segment)))
            }
            ArchiveWork::Compact {
                epoch,
                segments,
                sources,
                aborted,
                options,
                moves_horizon,
                bytes_max,
            } => {
                let compaction = CompactionId { number, moves_horizon };
                let generation = Generation { epoch, compaction };
                let job = CompactionJob { home, generation, segments, sources, bytes_max };
                self.compact(job, Compaction::new(options).without(&aborted)).await
            }
            ArchiveWork::Sweep { epoch, referenced } => {
                let swept = self.sweep(cluster, partition, epoch, &referenced).await;
                swept.map_err(ArchiveError::Request)?;
                Ok(ArchiveDone::Done)
            }
            ArchiveWork::Confirm { epoch, begins: start, segments, runs } => {
                let generation = Generation { epoch, compaction: CompactionId::new(number) };
                self.verify(storage, start, home, generation, segments, &runs).await
            }
            ArchiveWork::PutSurvivors { blocks, bounds, runs } => {
                self.put_survivors(storage, home, number, &blocks, &bounds, &runs).await
            }
            ArchiveWork::Remove { segments } => {
                let names = segments.iter().map(|one| one.name(cluster, partition));
                self.remove(names.collect()).await.map(|()| ArchiveDone::Done)
            }
            ArchiveWork::Keep { origin, state, before } => {
                if !is_planted("checkpoint-precedes-metadata") {
                    self.ensure_metadata_of(cluster, partition).await?;
                }
                // Keep the states of earlier lineages: they may be newer than this lineage knows.
                let first = Origin { epoch: origin.epoch.line(), index: EntryIndex(0), ..origin };
                let older = before
                    .map_or(Superseded::From(first.name()), |one| Superseded::Object(one.name()));
                let prefix = Origin::prefix(origin.home);
                let name = origin.name();
                self.replace(cluster, &prefix, &name, state, older)
                    .await
                    .map(|()| ArchiveDone::Done)
            }
            ArchiveWork::Restore { origin } => {
                let state = self.download_state(origin).await?;
                let state = self.abort_cut_transactions(partition, origin.home, state).await?;
                Ok(ArchiveDone::State(state))
            }
            ArchiveWork::Copy { epoch, segments } => {
                self.copy_segments(
                    home,
                    Generation { epoch, compaction: CompactionId::new(number) },
                    segments,
                )
                .await
            }
            // Uploads that are still in flight are left to garbage collection.
            ArchiveWork::Abandon => {
                let removed = self.delete_partition(home).await;
                removed.map(|()| ArchiveDone::Done)
            }
        }
    }

    /// Downloads the state that a partition is restored from.
    async fn download_state(&self, origin: Origin) -> Result<Bytes, ArchiveError> {
        let mut name = origin.name();
        let mut state = self.download(&name, STATE_BYTES_MAX).await;
        if state == Err(ObjectError::Absent) {
            // The source's leader may have replaced that state before it learned of the
            // restore.
            let newer = self.list_all(&Origin::prefix(origin.home)).await;
            let newer = newer.map_err(ArchiveError::Request)?.pop();
            name = newer.unwrap_or(name);
            state = self.download(&name, STATE_BYTES_MAX).await;
        }
        state.map_err(|error| ArchiveError::Download { name, error })
    }

    async fn remove(&self, names: Vec<String>) -> Result<(), ArchiveError> {
        for name in names {
            let removed = self.timed(self.objects.remove(&name)).await;
            removed.map_err(|error| ArchiveError::Delete { name, error })?;
        }
        Ok(())
    }

    /// Uploads an object, then deletes the objects under `prefix` that it supersedes.
    async fn replace(
        &self,
        cluster: ClusterId,
        prefix: &str,
        name: &str,
        content: Bytes,
        older: Superseded,
    ) -> Result<(), ArchiveError> {
        let tail = content.len().saturating_sub(TAIL_BYTES.normal() as usize);
        self.upload_verified(cluster, name, content, tail).await?;
        // The new object is now current even if deletion fails. The next leader cleans up.
        let older = match older {
            Superseded::Object(older) => Ok(vec![older]),
            Superseded::From(first) => self.list_all(prefix).await.map(|all| {
                let is_older = |one: &String| (first.as_str()..name).contains(&one.as_str());
                all.into_iter().filter(is_older).collect::<Vec<_>>()
            }),
        };
        let removed = match older {
            Ok(_) if is_planted("oldest-state-restored") => Ok(()),
            Ok(older) => self.remove(older).await,
            Err(error) => Err(ArchiveError::Request(error)),
        };
        if let Err(error) = removed {
            tracing::warn!(%error, "failed to delete the objects superseded by {name}");
        }
        Ok(())
    }

    /// Lists the distinct path components that directly follow `prefix`.
    async fn list_folders(&self, prefix: &str) -> Result<BTreeSet<String>, ObjectError> {
        let folder = |name: &String| {
            let (folder, _) = name.strip_prefix(prefix)?.split_once('/')?;
            Some(folder.to_owned())
        };
        let mut folders = BTreeSet::new();
        let mut after = String::new();
        loop {
            let found = self.list_page(prefix, &after).await?;
            folders.extend(found.iter().filter_map(folder));
            let Some(last) = found.last() else { return Ok(folders) };
            if !LISTED_MAX.is_reached(found.len()) {
                return Ok(folders);
            }
            // Skip the rest of the last folder: `0` is the character after `/`.
            let past_folder = folder(last).map(|folder| format!("{prefix}{folder}0"));
            after = past_folder.unwrap_or_else(|| last.clone());
        }
    }

    /// Lists all names under `prefix` in ascending order.
    async fn list_all(&self, prefix: &str) -> Result<Vec<String>, ObjectError> {
        let mut all = Vec::new();
        let mut after = String::new();
        loop {
            let mut found = self.list_page(prefix, &after).await?;
            let is_last = !LISTED_MAX.is_reached(found.len());
            all.append(&mut found);
            match all.last() {
                Some(last) if !is_last => after.clone_from(last),
                Some(_) | None => return Ok(all),
            }
        }
    }

    /// Downloads a whole object. Fails if it is larger than `bytes_max`.
    async fn download(&self, name: &str, bytes_max: u64) -> Result<Bytes, ObjectError> {
        let (content, end) = self.timed(self.objects.get(name, 0..bytes_max)).await?;
        if is_encrypted_object(&content) {
            Err(ObjectError::MissingKey(NO_ROOT_KEY.to_owned()))
        } else if content.len() as u64 == end {
            Ok(content)
        } else {
            Err(ObjectError::Failed(format!(
                "object has {end} bytes, but only {} were read",
                content.len()
            )))
        }
    }

    /// Uploads an object and verifies it by reading back the bytes from `tail` on.
    ///
    /// The store marker is checked between the two steps. If the store is swapped meanwhile, either
    /// the marker or the object is missing.
    async fn upload_verified(
        &self,
        cluster: ClusterId,
        name: &str,
        object: Bytes,
        tail: usize,
    ) -> Result<(), ArchiveError> {
        let failed = |error| ArchiveError::Upload { name: name.to_owned(), error };
        self.upload(name, object.clone()).await.map_err(failed)?;
        self.check_store(cluster).await?;
        let bytes = object.slice(tail..);
        let end = object.len() as u64;
        let read = self.timed(self.objects.get(name, tail as u64..end)).await.map_err(failed)?;
        if read == (bytes, end) {
            Ok(())
        } else {
            Err(ArchiveError::ReadBackDiffers { name: name.to_owned() })
        }
    }

    async fn upload_segment(
        &self,
        home: RemotePartition,
        packed: EncodedSegment,
    ) -> Result<(), ArchiveError> {
        let EncodedSegment { object, segment, tail } = packed;
        let name = segment.name(home.cluster, home.partition);
        self.upload_verified(home.cluster, &name, object, tail as usize).await
    }

    /// Deletes a partition's unreferenced segments that were uploaded in earlier leader epochs of
    /// the same lineage as `epoch`.
    async fn sweep(
        &self,
        cluster: ClusterId,
        partition: PartitionId,
        epoch: Epoch,
        referenced: &[Segment],
    ) -> Result<(), ObjectError> {
        if epoch == FIRST_EPOCH {
            return Ok(());
        }
        let prefix = Segment::prefix(cluster, partition);
        let referenced: BTreeSet<String> =
            referenced.iter().map(|segment| segment.name(cluster, partition)).collect();
        for name in self.list_all(&prefix).await? {
            let earlier = epoch.line()..epoch;
            let is_older = Segment::epoch_of(&name).is_some_and(|of| earlier.contains(&of));
            if is_older && !referenced.contains(&name) {
                tracing::info!(name, "deleting unreferenced segment");
                self.timed(self.objects.remove(&name)).await?;
            }
        }
        Ok(())
    }
}

async fn with_timeout<T>(
    timeout: Duration,
    request: ObjectFuture<'_, T>,
) -> Result<T, ObjectError> {
    let timed_out = |_| ObjectError::Failed("request timed out".to_owned());
    tokio::time::timeout(timeout, request).await.map_err(timed_out)?
}

/// Builds a segment from entries on the local disk. The inner error names a corrupt entry; the
/// outer one is a disk error that may be transient.
async fn try_pack<S: Storage>(
    storage: &S,
    partition: PartitionId,
    range: Range<EntryIndex>,
    bytes_max: u64,
) -> Result<Result<SegmentBuilder, ReadFailure>, ArchiveError> {
    match pack(storage, partition, range, bytes_max).await {
        Ok(packer) => Ok(Ok(packer)),
        Err(ReadError::Unreadable(failure, _)) => Ok(Err(failure)),
        Err(ReadError::Failed(reason)) => Err(ArchiveError::Disk(reason)),
    }
}

/// Builds a segment from entries on the local disk. Each entry is verified, so that corrupt data is
/// never archived.
async fn pack<S: Storage>(
    storage: &S,
    partition: PartitionId,
    range: Range<EntryIndex>,
    bytes_max: u64,
) -> Result<SegmentBuilder, ReadError> {
    let unreadable = |index, reason| ReadFailure { partition, index, reason };
    let mut packer = SegmentBuilder::new(partition);
    let mut next = range.start;
    // A segment has at least one entry, and never ends inside an atomic batch (rule A1).
    let mut may_end = false;
    loop {
        let part = storage.scan(partition, next, SCAN_BYTES.get()).await?;
        if part.first().is_none_or(|(index, _)| *index != next) {
            return Err(unreadable(next, "the entry is missing".to_owned()).into());
        }
        for (index, bytes) in part {
            if index >= range.end || may_end && packer.log_bytes() >= bytes_max {
                return Ok(packer);
            }
            let record = Record::open(partition, bytes).map_err(|error| error.to_string());
            let record = record.and_then(|record| match record.header().index {
                found if found == index && index == next => Ok(record),
                found => Err(format!("found entry {found} in its place")),
            });
            let record = record.map_err(|reason| unreadable(next, reason))?;
            next = next.next();
            may_end = !record.is_continued();
            if packer.add(&record) {
                // Compressing a block is slow: let other tasks run.
                tokio::task::yield_now().await;
            }
        }
        if next >= range.end {
            return Ok(packer);
        }
    }
}

#[cfg(test)]
#[cfg(not(madsim))]
mod tests {
    use super::*;
    use crate::storage::sample;

    #[tokio::test]
    async fn segment_continues_to_the_end_of_a_batch() {
        let (storage, _folder) = sample::batches(1..=15).await;
        for (bytes_max, last) in [(0, 5), (1_000_000, 5), (1_100_000, 10), (u64::MAX, 15)] {
            let range = EntryIndex(1)..EntryIndex(16);
            let packed = pack(&storage, sample::PARTITION, range, bytes_max).await;
            let end = packed.expect("a segment").end.map(|end| end.entry);
            assert_eq!(end, Some(EntryIndex(last)), "{bytes_max} bytes");
        }
    }
}
