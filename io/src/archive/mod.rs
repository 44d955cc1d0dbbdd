//! The hands of the archive: entries go from the disk into objects and come back from there.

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
use self::misses::Misses;
use self::objects::{Awaited, LISTED_MAX, ObjectError, Objects};
use self::segment::{FOOTER_BYTES, Index, Packed, Packer, unpack};
#[cfg(not(no_compat))]
#[doc(hidden)]
pub use crate::compat::archive::*;
use crate::storage::{ReadError, Storage};

/// How many partitions work in the object store at a time.
const WORKERS_MAX: usize = 4;
/// How many objects are looked for at a time, where there are many.
const AT_ONCE: usize = 8;
/// How long one thing may take there.
const PATIENCE: Duration = Duration::from_secs(60);
/// How many bytes a partition's state has at most that is read back.
const STATE_BYTES_MAX: u64 = wire::STATE_BYTES_MAX as u64;
/// About how many bytes of a log are read at once.
const SCAN_BYTES: usize = 1 << 20;
/// How many bytes of an object are read at first to find its index, which most have room in.
const TAIL_BYTES: u64 = 16 << 10;
/// How many bytes of blocks are read at once, where a reader wants so many.
const AHEAD_BYTES: u64 = 4 << 20;
/// Why no object is made of nothing.
const NOTHING: &str = "there is nothing to archive";
/// How many bytes of what was read are kept.
const CACHE_BYTES: usize = 64 << 20;

/// Where a node archives, and when.
#[derive(Clone, Debug)]
pub struct Archive {
    /// The store: all nodes of a cluster have the same one.
    pub objects: Arc<dyn Objects>,
    /// What goes there, and when.
    pub options: ArchiveOptions,
}

/// Why something of an object was not read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unread {
    /// The object store did not give it; it may have it.
    #[error("{0}")]
    Away(String),
    /// It is missing, or not what was put there.
    #[error("{0}")]
    Damaged(String),
}

impl From<Unread> for String {
    fn from(unread: Unread) -> Self {
        unread.to_string()
    }
}

/// Whose place an object takes.
enum Older {
    /// That of this one.
    This(String),
    /// That of all with lower names, from this one on.
    From(String),
}

/// Works in the object store for a node. A clone is the same one.
#[derive(Clone, Debug)]
pub struct Archivist {
    objects: Arc<Metered>,
    options: ArchiveOptions,
    workers: Arc<Semaphore>,
    /// Whoever is without a partition until it has its state waits for no upload.
    restorers: Arc<Semaphore>,
    /// When the next object may be sent, where a rate is to be kept.
    free: Arc<Mutex<Instant>>,
    cache: Cache,
    /// The metadata as this node has them.
    view: Arc<RwLock<Arc<View>>>,
    /// Whether it is the cluster's.
    marked: Arc<Marked>,
    /// Which nodes archive there too.
    signs: Arc<Signs>,
    /// What readers did not get.
    misses: Arc<Misses>,
    health: Arc<StoreHealth>,
}

/// A segment, and whose it is.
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
    /// What the object store is, in a word.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        self.objects.kind()
    }

    /// What goes there, and when.
    #[must_use]
    pub fn options(&self) -> ArchiveOptions {
        self.options
    }

    /// What was asked of the object store since the node started.
    #[must_use]
    pub fn requests(&self) -> Requests {
        self.objects.requests()
    }

    /// What readers wanted lately of objects that are gone or damaged: of each, why they did not
    /// get it.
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

    /// Waits for an answer, not for ever.
    async fn within<T>(&self, awaited: Awaited<'_, T>) -> Result<T, ObjectError> {
        answered(PATIENCE, awaited).await
    }

    /// Puts an object there, for as long as that may take over a slow link.
    async fn send(&self, name: &str, content: Bytes) -> Result<(), ObjectError> {
        if let Some(rate) = self.options.rate {
            // Whoever comes next waits for as long as this one takes at the rate.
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

    /// Does what a partition's leader wants done, or says in one line why it is not done.
    pub(crate) async fn work<S: Storage>(
        &self,
        storage: &S,
        (cluster, partition): (ClusterId, PartitionId),
        (number, work): (u64, ArchiveWork),
    ) -> Result<ArchiveDone, String> {
        let is_awaited = matches!(work, ArchiveWork::Restore { .. });
        let turn = if is_awaited { &self.restorers } else { &self.workers }.acquire();
        let _turn = turn.await.expect("it is never closed");
        // What a partition begins with was put there by others.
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
                swept.map_err(|error| format!("the object store: {error}"))?;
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
                // What earlier lines have left may be newer than all that this one knows of them.
                let first = Origin { epoch: origin.epoch.line(), index: EntryIndex(0), ..origin };
                let older = before.map_or(Older::From(first.name()), |one| Older::This(one.name()));
                let (prefix, name) = (Origin::prefix(origin.home), origin.name());
                self.keep(cluster, (&prefix, &name), state, older).await.map(|()| ArchiveDone::Done)
            }
            ArchiveWork::Restore { origin } => {
                let mut name = origin.name();
                let mut state = self.whole(&name, STATE_BYTES_MAX).await;
                if state == Err(ObjectError::Absent) {
                    // Whoever led there had not heard yet that the partition begins anew here.
                    let newer = self.all(&Origin::prefix(origin.home)).await;
                    let newer = newer.map_err(|error| format!("the object store: {error}"))?.pop();
                    name = newer.unwrap_or(name);
                    state = self.whole(&name, STATE_BYTES_MAX).await;
                }
                state.map(ArchiveDone::State).map_err(|error| format!("the object {name}: {error}"))
            }
            // What is under way for it is found later, with what others left.
            ArchiveWork::Abandon => {
                let left = self.abandon(Home { cluster, partition }).await;
                left.map(|()| ArchiveDone::Done)
            }
        }
    }

    async fn remove(&self, names: Vec<String>) -> Result<(), String> {
        for name in names {
            let removed = self.within(self.objects.remove(&name)).await;
            removed.map_err(|error| format!("the object {name}: {error}"))?;
        }
        Ok(())
    }

    /// Puts an object there that takes the place of others below its prefix.
    async fn keep(
        &self,
        cluster: ClusterId,
        (prefix, name): (&str, &str),
        content: Bytes,
        older: Older,
    ) -> Result<(), String> {
        let tail = content.len().saturating_sub(TAIL_BYTES as usize);
        self.put_whole(cluster, name, content, tail).await?;
        // It counts from now on, whatever becomes of the older ones: who leads next removes them.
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
            Err(error) => Err(format!("the object store: {error}")),
        };
        if let Err(error) = removed {
            tracing::warn!(%error, "what {name} takes the place of is left there");
        }
        Ok(())
    }

    /// What stands between a prefix and the next slash, of all names below it.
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
            // What comes after all that begins so: the digit 0 follows the slash.
            let behind = folder(last).map(|folder| format!("{prefix}{folder}0"));
            after = behind.unwrap_or_else(|| last.clone());
        }
    }

    /// The names below a prefix, ascending.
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

    /// All of an object that has no more bytes than that.
    async fn whole(&self, name: &str, bytes_max: u64) -> Result<Bytes, ObjectError> {
        let (content, end) = self.within(self.objects.get(name, 0..bytes_max)).await?;
        if content.len() as u64 == end {
            Ok(content)
        } else {
            Err(ObjectError::Failed(format!("of {end} bytes {} came", content.len())))
        }
    }

    /// Puts an object there, and reads back that all of it is, by its end from `tail` on. Between
    /// the two it looks for the mark of the cluster's store: should another one take its place just
    /// now, one of them is missing.
    async fn put_whole(
        &self,
        cluster: ClusterId,
        name: &str,
        object: Bytes,
        tail: usize,
    ) -> Result<(), String> {
        let failed = |error: ObjectError| format!("the object {name}: {error}");
        self.send(name, object.clone()).await.map_err(failed)?;
        self.still_belongs(cluster).await?;
        let (bytes, end) = (object.slice(tail..), object.len() as u64);
        let read = self.within(self.objects.get(name, tail as u64..end)).await.map_err(failed)?;
        if read == (bytes, end) {
            Ok(())
        } else {
            Err(format!("the object {name} is not what was put there"))
        }
    }

    /// Puts a segment there.
    async fn put(&self, home: Home, packed: Packed) -> Result<(), String> {
        let Packed { object, segment, tail } = packed;
        let name = segment.name(home.cluster, home.partition);
        self.put_whole(home.cluster, &name, object, tail as usize).await
    }

    /// Removes what earlier reigns of its line have left and no entry names.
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
                tracing::info!(name, "removing an object that nothing names");
                self.within(self.objects.remove(&name)).await?;
            }
        }
        Ok(())
    }

    /// Reads messages from `from` on; at least one if there is one.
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

    /// The offset of the first message that is not older, or that follows an entry which is not.
    pub(crate) async fn recall_since(
        &self,
        place: &Place,
        at: WallTime,
    ) -> Result<Option<Offset>, String> {
        let name = place.name();
        let index = self.index(&name, place).await?;
        let number = index.rows.partition_point(|row| row.to < at);
        if number == index.rows.len() {
            // What came then is left out, and what follows the segment came later.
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
        let bad = |error| Unread::Damaged(format!("the object {name}: {error}"));
        let begins = Index::begins(partition, &tail).map_err(bad)?;
        if begins < at {
            at = begins;
            tail = self.part(name, at..end).await?;
        }
        let skipped = usize::try_from(begins - at).unwrap_or(usize::MAX);
        let tail = tail.get(skipped..).filter(|tail| tail.len() >= FOOTER_BYTES);
        let tail = tail.ok_or_else(|| Unread::Damaged(format!("the object {name} is cut off")))?;
        Index::open(partition, tail).map_err(bad)
    }

    /// All of a part of an object.
    async fn part(&self, name: &str, part: std::ops::Range<u64>) -> Result<Bytes, Unread> {
        let (wanted, until) = (part.end - part.start, part.end);
        let why = |error| format!("the object {name}: {error}");
        let (bytes, end) = match self.within(self.objects.get(name, part)).await {
            Ok(read) => read,
            Err(error @ ObjectError::Absent) => return Err(Unread::Damaged(why(error))),
            Err(error @ ObjectError::Failed(_)) => return Err(Unread::Away(why(error))),
        };
        match bytes.len() as u64 == wanted {
            true => Ok(bytes),
            false if end < until => Err(Unread::Damaged(format!("the object {name} is cut off"))),
            false => Err(Unread::Away(format!("of the object {name} only a part came"))),
        }
    }

    /// Reads a block, and with it those that follow as far as the reader will want them.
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

    /// Reads a block, and with it those that follow, until there are so many bytes of entries.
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
            records.map_err(|error| Unread::Damaged(format!("the object {name}: {error}")))
        });
        unpacked.collect()
    }
}

async fn answered<T>(span: Duration, awaited: Awaited<'_, T>) -> Result<T, ObjectError> {
    let late = |_| ObjectError::Failed("it does not answer in time".to_owned());
    tokio::time::timeout(span, awaited).await.map_err(late)?
}

/// Entries of the disk, or which of them is unreadable there; an error is one of the disk's that
/// may pass.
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

/// Gathers entries from the disk, each checked: what is damaged is archived by nobody.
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
            return Err(unreadable(next, "it is missing".to_owned()).into());
        }
        for (index, bytes) in part {
            if index >= below || index > first && packer.log_bytes() >= bytes_max {
                return Ok(packer);
            }
            let record = Record::open(partition, bytes).map_err(|error| error.to_string());
            let record = record.and_then(|record| match record.header().index {
                found if found == index && index == next => Ok(record),
                found => Err(format!("entry {found} stands there")),
            });
            let record = record.map_err(|reason| unreadable(next, reason))?;
            next = next.next();
            if packer.add(&record) {
                // Others have their turn on the thread.
                tokio::task::yield_now().await;
            }
        }
        if next >= below {
            return Ok(packer);
        }
    }
}
