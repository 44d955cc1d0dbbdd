//! Object store I/O for tiered storage: uploads log entries as segments, and reads them back.
//!
//! The core decides what to archive and when. `ArchiveClient` does the work against an
//! `ObjectStore`.

mod cache;
mod catalogue;
mod compacting;
mod confirming;
#[cfg(not(madsim))]
pub mod folder;
mod health;
mod leftovers;
mod library;
mod looks;
mod mark;
mod metered;
mod misses;
pub mod objects;
#[cfg(not(madsim))]
pub mod s3;
#[cfg(not(madsim))]
mod s3_http;
mod segment;

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::ArchiveOptions;
use sprawl_core::broker::event::{ArchiveDone, ArchiveWork};
use sprawl_core::broker::log::{Record, Segment};
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::origin::{Home, Origin};
use sprawl_core::error::Unreadable;
use sprawl_core::ids::{ClusterId, EntryIndex, Epoch, Offset, PartitionId};
use sprawl_core::time::WallTime;
use sprawl_core::wire;
use sprawl_core::zoo::{Bug, planted};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;

use self::cache::Cache;
pub(crate) use self::catalogue::Copier;
use self::confirming::Signs;
use self::health::StoreHealth;
pub use self::library::{Checked, Legacy};
use self::mark::Marked;
use self::metered::Metered;
pub use self::metered::Requests;
#[cfg(not(no_compat))]
#[doc(hidden)]
pub use crate::compat::archive::*;
use self::misses::Misses;
use self::objects::{Awaited, LISTED_MAX, ObjectError, Objects};
use self::segment::{FOOTER_BYTES, Index, Packed, Packer, unpack};
use crate::storage::{ReadError, Storage};

/// Maximum number of partitions with object store work in progress.
const WORKERS_MAX: usize = 4;
/// Concurrency of bulk object lookups.
const AT_ONCE: usize = 8;
/// Timeout of one object store request.
const PATIENCE: Duration = Duration::from_secs(60);
/// Maximum size of a partition state that is downloaded.
const STATE_BYTES_MAX: u64 = wire::STATE_BYTES_MAX as u64;
/// Approximate size of one read from the local log.
const SCAN_BYTES: usize = 1 << 20;
/// Size of the first read from the end of an object. Most indexes fit in it.
const TAIL_BYTES: u64 = 16 << 10;
/// Limit on block read-ahead.
const AHEAD_BYTES: u64 = 4 << 20;
/// Error for a request to archive no entries.
const NOTHING: &str = "there is nothing to archive";
/// Capacity of the block cache.
const CACHE_BYTES: usize = 64 << 20;

/// A node's archive configuration.
#[derive(Clone, Debug)]
pub struct Archive {
    /// The object store. All nodes of a cluster must use the same one.
    pub objects: Arc<dyn Objects>,
    /// The policy for uploads and eviction.
    pub options: ArchiveOptions,
}

/// An error from reading an archived object.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unread {
    /// The object store is unavailable. The object may be intact.
    #[error("{0}")]
    Away(String),
    /// The object is missing or corrupt.
    #[error("{0}")]
    Damaged(String),
}

impl From<Unread> for String {
    fn from(unread: Unread) -> Self {
        unread.to_string()
    }
}

/// The objects that a new object replaces.
enum Older {
    /// The object with this name.
    This(String),
    /// All objects from this name up to, but excluding, the new object's name.
    From(String),
}

/// A node's client for the archive in the object store. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Archivist {
    objects: Arc<Metered>,
    options: ArchiveOptions,
    workers: Arc<Semaphore>,
    /// Separate permits for restores, so that an unavailable partition never waits behind uploads.
    restorers: Arc<Semaphore>,
    /// Earliest start of the next upload under the rate limit.
    free: Arc<Mutex<Instant>>,
    cache: Cache,
    /// This node's current metadata.
    view: Arc<RwLock<Arc<View>>>,
    /// Cached result of the store marker check.
    marked: Arc<Marked>,
    /// Cached results of node marker checks.
    signs: Arc<Signs>,
    /// Objects that recent reads found missing or corrupt.
    misses: Arc<Misses>,
    health: Arc<StoreHealth>,
}

/// A segment, with the cluster and partition that own it.
#[derive(Clone, Copy)]
pub(crate) struct Place {
    pub(crate) home: Home,
    pub(crate) segment: Segment,
}

impl Place {
    fn name(&self) -> Arc<str> {
        self.segment.name(self.home.cluster, self.home.partition).into()
    }
}

impl Archivist {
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

    /// Counts of object store requests since the node started.
    #[must_use]
    pub fn requests(&self) -> Requests {
        self.objects.requests()
    }

    /// Returns an error message for each object that a recent read found missing or corrupt.
    #[must_use]
    pub fn misses(&self) -> Vec<String> {
        self.misses.all(Instant::now())
    }

    fn view(&self) -> Arc<View> {
        self.view.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn new(Archive { objects, options }: Archive, view: Arc<RwLock<Arc<View>>>) -> Self {
        let objects = Arc::new(Metered::new(objects));
        let workers = Arc::new(Semaphore::new(WORKERS_MAX));
        let restorers = Arc::new(Semaphore::new(WORKERS_MAX));
        let free = Arc::new(Mutex::new(Instant::now()));
        let (cache, marked) = (Cache::scaled(CACHE_BYTES), Arc::default());
        let (signs, misses, health) = (Arc::default(), Arc::default(), StoreHealth::new());
        Self {
            objects,
            options,
            workers,
            restorers,
            free,
            cache,
            view,
            marked,
            signs,
            misses,
            health,
        }
    }

    /// Awaits a request for at most `REQUEST_TIMEOUT`.
    async fn within<T>(&self, awaited: Awaited<'_, T>) -> Result<T, ObjectError> {
        answered(PATIENCE, awaited).await
    }

    /// Uploads an object under the rate limit, with a timeout that grows with its size.
    async fn send(&self, name: &str, content: Bytes) -> Result<(), ObjectError> {
        if let Some(rate) = self.options.rate {
            // Delay the next upload by the time that this one takes at the configured rate.
            let mut free = self.free.lock().await;
            tokio::time::sleep_until(*free).await;
            let takes = Duration::from_secs_f64(content.len() as f64 / rate.get() as f64);
            *free = Instant::now() + takes;
        }
        let span = PATIENCE + objects::time_for(content.len());
        let result = answered(span, self.objects.put(name, content)).await;
        self.health.on_upload(&result);
        result
    }

    /// Executes archive work for a partition leader. An error is a one-line message.
    pub(crate) async fn work<S: Storage>(
        &self,
        storage: &S,
        (cluster, partition): (ClusterId, PartitionId),
        (number, work): (u64, ArchiveWork),
    ) -> Result<ArchiveDone, String> {
        let is_awaited = matches!(work, ArchiveWork::Restore { .. });
        let turn = if is_awaited { &self.restorers } else { &self.workers }.acquire();
        let _turn = turn.await.expect("the semaphore is never closed");
        // A restore reads objects that another cluster may have written: skip the marker check.
        if !is_awaited {
            self.belongs(cluster).await?;
        }
        match work {
            ArchiveWork::Put { epoch, first, below, bytes_max } => {
                let packer = match packed(storage, partition, (first, below), bytes_max).await? {
                    Ok(packer) => packer,
                    Err(unread) => return Ok(ArchiveDone::Unread(unread)),
                };
                let packed = packer.finish((epoch, 0)).ok_or(NOTHING)?;
                let segment = packed.segment;
                self.put(Home { cluster, partition }, packed).await?;
                Ok(ArchiveDone::Put(Box::new(segment)))
            }
            ArchiveWork::Compact { epoch, segments, terms, bytes_max } => {
                let (home, made) = (Home { cluster, partition }, (epoch, number));
                let compacted = self.compact(home, made, &segments, terms, bytes_max).await;
                compacted.map(ArchiveDone::Compacted)
            }
            ArchiveWork::Sweep { epoch, named } => {
                let swept = self.sweep((cluster, partition), epoch, &named).await;
                swept.map_err(|error| format!("object store request failed: {error}"))?;
                Ok(ArchiveDone::Done)
            }
            ArchiveWork::Confirm { epoch, begins, segments, runs } => {
                let made = (Home { cluster, partition }, (epoch, number));
                self.confirm((storage, begins), made, segments, &runs).await
            }
            ArchiveWork::Remove { segments } => {
                let names = segments.iter().map(|one| one.name(cluster, partition));
                self.remove(names.collect()).await.map(|()| ArchiveDone::Done)
            }
            ArchiveWork::Keep { origin, state, before } => {
                // Keep the states of earlier lineages: they may be newer than this lineage knows.
                let first = Origin { epoch: origin.epoch.line(), index: EntryIndex(0), ..origin };
                let older = before.map_or(Older::From(first.name()), |one| Older::This(one.name()));
                let (prefix, name) = (Origin::prefix(origin.home), origin.name());
                self.keep(cluster, (&prefix, &name), state, older).await.map(|()| ArchiveDone::Done)
            }
            ArchiveWork::Restore { origin } => {
                let mut name = origin.name();
                let mut state = self.whole(&name, STATE_BYTES_MAX).await;
                if state == Err(ObjectError::Absent) {
                    // The source's leader may have replaced that state before it learned of the
                    // restore.
                    let newer = self.all(&Origin::prefix(origin.home)).await;
                    let newer = newer.map_err(|error| format!("object store request failed: {error}"))?.pop();
                    name = newer.unwrap_or(name);
                    state = self.whole(&name, STATE_BYTES_MAX).await;
                }
                state.map(ArchiveDone::State).map_err(|error| format!("failed to read the object {name}: {error}"))
            }
            // Uploads that are still in flight are left to garbage collection.
            ArchiveWork::Abandon => {
                let left = self.abandon(Home { cluster, partition }).await;
                left.map(|()| ArchiveDone::Done)
            }
        }
    }

    async fn remove(&self, names: Vec<String>) -> Result<(), String> {
        for name in names {
            let removed = self.within(self.objects.remove(&name)).await;
            removed.map_err(|error| format!("failed to delete the object {name}: {error}"))?;
        }
        Ok(())
    }

    /// Uploads an object, then deletes the objects under `prefix` that it supersedes.
    async fn keep(
        &self,
        cluster: ClusterId,
        (prefix, name): (&str, &str),
        content: Bytes,
        older: Older,
    ) -> Result<(), String> {
        let tail = content.len().saturating_sub(TAIL_BYTES as usize);
        self.put_whole(cluster, name, content, tail).await?;
        // The new object is now current even if deletion fails. The next leader cleans up.
        let older = match older {
            Older::This(older) => Ok(vec![older]),
            Older::From(first) => self.all(prefix).await.map(|all| {
                let is_older = |one: &String| (first.as_str()..name).contains(&one.as_str());
                all.into_iter().filter(is_older).collect::<Vec<_>>()
            }),
        };
        let removed = match older {
            Ok(_) if planted(Bug::OldestStateRestored) => Ok(()),
            Ok(older) => self.remove(older).await,
            Err(error) => Err(format!("object store request failed: {error}")),
        };
        if let Err(error) = removed {
            tracing::warn!(%error, "failed to delete the objects superseded by {name}");
        }
        Ok(())
    }

    /// Lists the distinct path components that directly follow `prefix`.
    async fn folders(&self, prefix: &str) -> Result<BTreeSet<String>, ObjectError> {
        let folder = |name: &String| {
            let (folder, _) = name.strip_prefix(prefix)?.split_once('/')?;
            Some(folder.to_owned())
        };
        let (mut folders, mut after) = (BTreeSet::new(), String::new());
        loop {
            let found = self.within(self.objects.list(prefix, &after)).await?;
            folders.extend(found.iter().filter_map(folder));
            let Some(last) = found.last().filter(|_| found.len() >= LISTED_MAX) else {
                return Ok(folders);
            };
            // Skip the rest of the last folder: `0` is the character after `/`.
            let behind = folder(last).map(|folder| format!("{prefix}{folder}0"));
            after = behind.unwrap_or_else(|| last.clone());
        }
    }

    /// Lists all names under `prefix` in ascending order.
    async fn all(&self, prefix: &str) -> Result<Vec<String>, ObjectError> {
        let (mut all, mut after) = (Vec::new(), String::new());
        loop {
            let mut found = self.within(self.objects.list(prefix, &after)).await?;
            let is_last = found.len() < LISTED_MAX;
            all.append(&mut found);
            match all.last().filter(|_| !is_last) {
                Some(last) => after.clone_from(last),
                None => return Ok(all),
            }
        }
    }

    /// Downloads a whole object. Fails if it is larger than `bytes_max`.
    async fn whole(&self, name: &str, bytes_max: u64) -> Result<Bytes, ObjectError> {
        let (content, end) = self.within(self.objects.get(name, 0..bytes_max)).await?;
        if content.len() as u64 == end {
            Ok(content)
        } else {
            Err(ObjectError::Failed(format!("object has {end} bytes, but only {} were read", content.len())))
        }
    }

    /// Uploads an object and verifies it by reading back the bytes from `tail` on.
    ///
    /// The store marker is checked between the two steps. If the store is swapped meanwhile, either
    /// the marker or the object is missing.
    async fn put_whole(
        &self,
        cluster: ClusterId,
        name: &str,
        object: Bytes,
        tail: usize,
    ) -> Result<(), String> {
        let failed = |error: ObjectError| format!("failed to upload the object {name}: {error}");
        self.send(name, object.clone()).await.map_err(failed)?;
        self.still_belongs(cluster).await?;
        let (bytes, end) = (object.slice(tail..), object.len() as u64);
        let read = self.within(self.objects.get(name, tail as u64..end)).await.map_err(failed)?;
        if read == (bytes, end) {
            Ok(())
        } else {
            Err(format!("the object {name} read back differs from what was uploaded"))
        }
    }

    async fn put(&self, home: Home, packed: Packed) -> Result<(), String> {
        let Packed { object, segment, tail } = packed;
        let name = segment.name(home.cluster, home.partition);
        self.put_whole(home.cluster, &name, object, tail as usize).await
    }

    /// Deletes segments from earlier leader epochs of the same lineage that no entry references.
    async fn sweep(
        &self,
        (cluster, partition): (ClusterId, PartitionId),
        epoch: Epoch,
        named: &[Segment],
    ) -> Result<(), ObjectError> {
        let prefix = Segment::prefix(cluster, partition);
        let named: BTreeSet<String> =
            named.iter().map(|segment| segment.name(cluster, partition)).collect();
        for name in self.all(&prefix).await? {
            let earlier = epoch.line()..epoch;
            let is_older = Segment::epoch_of(&name).is_some_and(|of| earlier.contains(&of));
            if is_older && !named.contains(&name) {
                tracing::info!(name, "deleting unreferenced segment");
                self.within(self.objects.remove(&name)).await?;
            }
        }
        Ok(())
    }

    /// Reads messages from offset `from` on. Returns at least one if there is one.
    pub(crate) async fn recall(
        &self,
        place: &Place,
        from: Offset,
        (count_max, bytes_max): (usize, usize),
    ) -> Result<Vec<Record>, String> {
        let name = place.name();
        let index = self.index(&name, place).await?;
        let (mut found, mut bytes) = (Vec::new(), 0);
        for number in index.holder(from)..index.rows.len() {
            let block = self.block(&name, place, (&index, number), bytes_max).await?;
            for record in block.iter().filter(|one| one.header().is_message) {
                if record.header().offset < from {
                    continue;
                }
                bytes += record.len();
                if found.len() >= count_max || bytes > bytes_max && !found.is_empty() {
                    return Ok(found);
                }
                found.push(record.clone());
            }
        }
        Ok(found)
    }

    /// Returns the offset at the first entry with a timestamp at or after `at`.
    pub(crate) async fn recall_since(
        &self,
        place: &Place,
        at: WallTime,
    ) -> Result<Option<Offset>, String> {
        let name = place.name();
        let index = self.index(&name, place).await?;
        let number = index.rows.partition_point(|row| row.to < at);
        if number == index.rows.len() {
            // Compaction removed the entries from that time; the next message follows the segment.
            return Ok(Some(place.segment.end).filter(|_| place.segment.to >= at));
        }
        let block = self.block(&name, place, (&index, number), 0).await?;
        Ok(block.iter().find(|one| one.header().time >= at).map(|one| one.header().offset))
    }

    async fn index(&self, name: &Arc<str>, place: &Place) -> Result<Arc<Index>, String> {
        if let Some(index) = self.cache.index(name) {
            return Ok(index);
        }
        let index = self.read_index(name, place).await;
        self.misses.note(name, &index, Instant::now());
        let index = Arc::new(index?);
        self.cache.keep_index(name, &index);
        Ok(index)
    }

    async fn read_index(&self, name: &Arc<str>, place: &Place) -> Result<Index, Unread> {
        let (partition, end) = (place.home.partition, place.segment.object_bytes);
        let mut at = end.saturating_sub(TAIL_BYTES);
        let mut tail = self.part(name, at..end).await?;
        let bad = |error| Unread::Damaged(format!("failed to read the object {name}: {error}"));
        let begins = Index::begins(partition, &tail).map_err(bad)?;
        if begins < at {
            at = begins;
            tail = self.part(name, at..end).await?;
        }
        let skipped = usize::try_from(begins - at).unwrap_or(usize::MAX);
        let tail = tail.get(skipped..).filter(|tail| tail.len() >= FOOTER_BYTES);
        let tail = tail.ok_or_else(|| Unread::Damaged(format!("the object {name} is truncated")))?;
        Index::open(partition, tail).map_err(bad)
    }

    /// Reads a byte range of an object. A short read is an error.
    async fn part(&self, name: &str, part: std::ops::Range<u64>) -> Result<Bytes, Unread> {
        let (wanted, until) = (part.end - part.start, part.end);
        let why = |error| format!("failed to read the object {name}: {error}");
        let (bytes, end) = match self.within(self.objects.get(name, part)).await {
            Ok(read) => read,
            Err(error @ ObjectError::Absent) => return Err(Unread::Damaged(why(error))),
            Err(error @ ObjectError::Failed(_)) => return Err(Unread::Away(why(error))),
        };
        match bytes.len() as u64 == wanted {
            true => Ok(bytes),
            false if end < until => Err(Unread::Damaged(format!("the object {name} is truncated"))),
            false => Err(Unread::Away(format!("incomplete response for the object {name}"))),
        }
    }

    /// Returns a block from the cache, or reads and caches it with read-ahead.
    async fn block(
        &self,
        name: &Arc<str>,
        place: &Place,
        (index, number): (&Index, usize),
        bytes_max: usize,
    ) -> Result<Arc<[Record]>, String> {
        if let Some(block) = self.cache.block(name, number) {
            return Ok(block);
        }
        let blocks = self.blocks(name, place, (index, number), bytes_max).await;
        self.misses.note(name, &blocks, Instant::now());
        let blocks = blocks?;
        let blocks: Vec<Arc<[Record]>> = blocks.into_iter().map(Arc::from).collect();
        (number..).zip(&blocks).for_each(|(at, block)| self.cache.keep_block(name, at, block));
        Ok(blocks[0].clone())
    }

    /// Reads a block and the blocks after it, until they hold `bytes_max` bytes of entries.
    async fn blocks(
        &self,
        name: &Arc<str>,
        place: &Place,
        (index, number): (&Index, usize),
        bytes_max: usize,
    ) -> Result<Vec<Vec<Record>>, Unread> {
        let (rows, mut raw, mut bytes) = (&index.rows[number..], 0, 0);
        let wanted = rows.iter().take_while(|row| {
            let is_first = raw == 0;
            let is_wanted = raw < bytes_max && bytes < AHEAD_BYTES;
            (raw, bytes) = (raw + row.raw as usize, bytes + u64::from(row.bytes));
            is_first || is_wanted
        });
        let rows = &rows[..wanted.count()];
        let (begin, last) = (rows[0].at, &rows[rows.len() - 1]);
        let all = self.part(name, begin..last.at + u64::from(last.bytes)).await?;
        let is_compacted = place.segment.compaction > 0;
        let unpacked = rows.iter().map(|row| {
            let block = &all[(row.at - begin) as usize..][..row.bytes as usize];
            let records = unpack(place.home.partition, (row, is_compacted), block);
            records.map_err(|error| Unread::Damaged(format!("failed to read the object {name}: {error}")))
        });
        unpacked.collect()
    }
}

async fn answered<T>(span: Duration, awaited: Awaited<'_, T>) -> Result<T, ObjectError> {
    let late = |_| ObjectError::Failed("request timed out".to_owned());
    tokio::time::timeout(span, awaited).await.map_err(late)?
}

/// Packs entries from the disk. The inner error names a corrupt entry; the outer one is a disk
/// error that may be transient.
async fn packed<S: Storage>(
    storage: &S,
    partition: PartitionId,
    range: (EntryIndex, EntryIndex),
    bytes_max: u64,
) -> Result<Result<Packer, Unreadable>, String> {
    match pack(storage, partition, range, bytes_max).await {
        Ok(packer) => Ok(Ok(packer)),
        Err(ReadError::Unreadable(unread)) => Ok(Err(unread)),
        Err(ReadError::Failed(reason)) => Err(reason),
    }
}

/// Packs entries from the disk. Each is verified, so that corrupt data is never archived.
async fn pack<S: Storage>(
    storage: &S,
    partition: PartitionId,
    (first, below): (EntryIndex, EntryIndex),
    bytes_max: u64,
) -> Result<Packer, ReadError> {
    let unreadable = |index, reason| Unreadable { partition, index, reason };
    let (mut packer, mut next) = (Packer::new(partition), first);
    loop {
        let part = storage.scan(partition, next, SCAN_BYTES).await?;
        if part.first().is_none_or(|(index, _)| *index != next) {
            return Err(unreadable(next, "the entry is missing".to_owned()).into());
        }
        for (index, bytes) in part {
            if index >= below || index > first && packer.log_bytes() >= bytes_max {
                return Ok(packer);
            }
            let record = Record::open(partition, bytes).map_err(|error| error.to_string());
            let record = record.and_then(|record| match record.header().index {
                found if found == index && index == next => Ok(record),
                found => Err(format!("found entry {found} in its place")),
            });
            let record = record.map_err(|reason| unreadable(next, reason))?;
            next = next.next();
            if packer.add(&record) {
                // Compressing a block is slow: let other tasks run.
                tokio::task::yield_now().await;
            }
        }
        if next >= below {
            return Ok(packer);
        }
    }
}
