//! A simulated disk: synced writes are durable, unsynced writes may be lost, and faults are
//! injected on demand.
//!
//! The disk outlives the processes that use it. Each process opens it again, and the pending
//! operations of a dead process never complete.

mod atlas;
#[cfg(test)]
mod contract;
mod faults;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::log::{Record, Recovery, Replica, Store};
use sprawl_core::error::Unreadable;
use sprawl_core::ids::{ChangeIndex, EntryIndex, Epoch, Offset, PartitionId};
use sprawl_core::level::{BASE_LEVEL, Versioned as _};
use sprawl_core::time::WallTime;
use sprawl_io::data_dir::IDENTITY_FILE;
use sprawl_io::storage::{
    Batch, Cell, CommitError, Disk, Files, MetadataWrite, OpenError, Progress, ReadError,
    ReadRange, Reclaim, Storage, Usage,
};

pub(crate) use atlas::Atlas;
pub(crate) use faults::Harm;

use crate::invariants::{FeatureLevels, Findings, check_directory_format};
use crate::plan::{DiskPace, Draw};

/// The entry index that denotes a partition's checkpoint.
const STATE: EntryIndex = EntryIndex(0);

/// The contents of a disk.
#[derive(Clone, Default)]
pub(crate) struct Platters {
    files: BTreeMap<String, Vec<u8>>,
    pub(crate) log: BTreeMap<(PartitionId, EntryIndex), Bytes>,
    states: BTreeMap<PartitionId, Bytes>,
    /// Entries, and checkpoints (index 0), that are unreadable until they are overwritten.
    bad: BTreeSet<(PartitionId, EntryIndex)>,
    /// The highest accepted leader epoch of each partition.
    accepted: BTreeMap<PartitionId, Epoch>,
    /// Partitions whose log has been trimmed, and no longer starts at its first entry.
    cut: BTreeSet<PartitionId>,
    /// Number of snapshots that have replaced a log.
    installed: u64,
    changes: BTreeMap<ChangeIndex, Bytes>,
    cells: BTreeMap<Cell, Bytes>,
    /// Batches that the running process has written but not yet synced, in order.
    unsynced: VecDeque<Batch>,
}

/// A disk and its active faults, shared by the world and the process that has it open.
pub(crate) struct State {
    pub(crate) platters: Platters,
    /// Cached recovery results of trimmed but otherwise complete partitions. Appends do not
    /// invalidate an entry; truncation, trimming and corruption do.
    found: BTreeMap<PartitionId, Arc<Replica>>,
    pub(crate) atlas: Atlas,
    pub(crate) findings: Findings,
    /// Whether other disks hold replicas of its partitions. Its logs may then be truncated, so a
    /// synced entry is not necessarily committed.
    is_one_of_many: bool,
    /// Called for each metadata write, once when it is written and once when it is synced.
    witness: Option<Witness>,
    pace: DiskPace,
    dice: Draw,
    /// Identifies the process that has the disk open. Operations of earlier processes never
    /// complete.
    opened: u64,
    pub(crate) full: bool,
    /// Capacity in bytes of log entries, or `None` for unlimited.
    pub(crate) bound: Option<usize>,
    pub(crate) fail_next_sync: bool,
    pub(crate) stalled_until: Option<tokio::time::Instant>,
}

/// The durability of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    /// The write may still be lost.
    Written,
    /// The write is durable.
    Synced,
}

type Witness = Arc<dyn Fn(Moment, &MetadataWrite) + Send + Sync>;

/// A handle to the disk of one node.
#[derive(Clone)]
pub(crate) struct SimDisk {
    state: Arc<Mutex<State>>,
}

/// The disk as opened by one process.
#[derive(Clone)]
pub(crate) struct SimStorage {
    disk: SimDisk,
    opened: u64,
}

impl SimDisk {
    pub(crate) fn new(pace: DiskPace, dice: Draw, findings: Findings) -> Self {
        let state = State {
            platters: Platters::default(),
            found: BTreeMap::new(),
            atlas: Atlas::default(),
            findings,
            is_one_of_many: false,
            witness: None,
            pace,
            dice,
            opened: 0,
            full: false,
            bound: None,
            fail_next_sync: false,
            stalled_until: None,
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Marks the disk as part of a cluster, in which other disks hold replicas of its partitions.
    pub(crate) fn one_of_many(self) -> Self {
        self.lock().is_one_of_many = true;
        self
    }

    /// Sets the observer of metadata writes.
    pub(crate) fn witnessed(
        self,
        witness: impl Fn(Moment, &MetadataWrite) + Send + Sync + 'static,
    ) -> Self {
        self.lock().witness = Some(Arc::new(witness));
        self
    }

    /// Returns the synced contents, as a copy of the data directory would contain them.
    pub(crate) fn image(&self) -> Platters {
        let platters = self.lock().platters.clone();
        Platters { unsynced: VecDeque::new(), ..platters }
    }

    /// Returns the index of the last synced entry of a partition, or `None` if its log is empty.
    pub(crate) fn log_end(&self, partition: PartitionId) -> Option<EntryIndex> {
        let state = self.lock();
        let all = (partition, EntryIndex(0))..=(partition, EntryIndex(u64::MAX));
        state.platters.log.range(all).next_back().map(|(&(_, index), _)| index)
    }

    /// Returns a synced entry of a partition's log.
    pub(crate) fn entry(&self, partition: PartitionId, at: EntryIndex) -> Option<Bytes> {
        self.lock().platters.log.get(&(partition, at)).cloned()
    }

    /// Returns the replica that a restart would recover for a trimmed partition, or `None` if the
    /// partition has not been trimmed.
    pub(crate) fn cut_partition(&self, partition: PartitionId) -> Option<Arc<Replica>> {
        let mut state = self.lock();
        state.platters.cut.contains(&partition).then_some(())?;
        if let Some(found) = state.found.get(&partition) {
            return Some(found.clone());
        }
        let stored = state.platters.states.get(&partition);
        let mut recovery = Recovery::begin(partition, stored.map(|bytes| &bytes[..]));
        let all = (partition, recovery.from())..=(partition, EntryIndex(u64::MAX));
        let mut log = state.platters.log.range(all);
        while log.next().is_some_and(|(&(_, at), bytes)| recovery.feed(at, bytes.clone())) {}
        let found = Arc::new(recovery.finish());
        if !found.is_filling() && found.damaged().is_none() {
            state.found.insert(partition, found.clone());
        }
        Some(found)
    }

    /// Returns the total size of all log entries.
    pub(crate) fn log_bytes(&self) -> usize {
        self.lock().platters.log_bytes()
    }

    /// Returns the size of each partition's log entries.
    pub(crate) fn log_bytes_of_each(&self) -> BTreeMap<PartitionId, usize> {
        let mut all = BTreeMap::new();
        for ((partition, _), entry) in &self.lock().platters.log {
            *all.entry(*partition).or_default() += entry.len();
        }
        all
    }

    /// Returns the number of snapshots that have replaced a log on this disk.
    pub(crate) fn installed(&self) -> u64 {
        self.lock().platters.installed
    }

    /// Replaces the contents with an image. The disk's process must be dead.
    pub(crate) fn restore(&self, image: Platters) {
        let mut state = self.lock();
        state.platters = image;
        state.found.clear();
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a random latency in the given range, and then until any stall ends.
    async fn take_time(&self, (us_min, us_max): (u64, u64)) {
        let span = Duration::from_micros(self.lock().dice.range(us_min, us_max));
        tokio::time::sleep(span).await;
        loop {
            let until = self.lock().stalled_until;
            match until {
                Some(until) if until > tokio::time::Instant::now() => {
                    tokio::time::sleep_until(until).await;
                }
                Some(_) | None => return,
            }
        }
    }
}

impl State {
    /// Checks that data formats up to feature level `level` may be written to this disk.
    fn check_level(&self, level: u32) {
        if level == BASE_LEVEL {
            return;
        }
        if self.is_one_of_many {
            FeatureLevels::on_cluster_write(level, &self.findings);
        }
        if let Some(identity) = self.platters.files.get(IDENTITY_FILE) {
            check_directory_format(level, identity, &self.findings);
        }
    }

    /// Returns the used bytes and the capacity, if the capacity is limited.
    fn usage(&self) -> Option<(usize, usize)> {
        self.bound.map(|bound| (self.platters.log_bytes(), bound))
    }
}

impl SimStorage {
    /// Returns at once if the calling process is alive, and never if it is dead.
    async fn alive(&self) {
        if self.disk.lock().opened != self.opened {
            std::future::pending::<()>().await;
        }
    }

    async fn read_time(&self) {
        let us_max = self.disk.lock().pace.read_us_max;
        self.disk.take_time((20, us_max)).await;
    }
}

impl Storage for SimStorage {
    async fn write(&self, batch: &Batch) -> Result<(), CommitError> {
        self.alive().await;
        let mut state = self.disk.lock();
        // Space is reserved for deletions, metadata, and checkpoints that allow entries to be
        // trimmed.
        let is_small = batch.stores.iter().all(Store::makes_room);
        if !is_small && (state.full || state.usage().is_some_and(|(used, bound)| used >= bound)) {
            return Err(CommitError::NoSpace);
        }
        state.check_level(batch.level());
        state.written(batch);
        state.platters.unsynced.push_back(batch.clone());
        Ok(())
    }

    async fn sync(&self) -> Result<(), CommitError> {
        self.alive().await;
        let (written, pace) = {
            let state = self.disk.lock();
            (state.platters.unsynced.len(), (state.pace.sync_us_min, state.pace.sync_us_max))
        };
        self.disk.take_time(pace).await;
        self.alive().await;
        let mut state = self.disk.lock();
        if std::mem::take(&mut state.fail_next_sync) {
            return Err(CommitError::Failed("input/output error".to_owned()));
        }
        for _ in 0..written {
            let batch = state.platters.unsynced.pop_front().expect("the batch was written before the sync");
            state.settle(&batch);
        }
        Ok(())
    }

    /// Does nothing: deleted data takes no space on this disk.
    async fn reclaim(&self, _: Reclaim, _: Progress) {}

    async fn read(&self, range: ReadRange) -> Result<Vec<Record>, ReadError> {
        self.read_time().await;
        self.alive().await;
        let state = self.disk.lock();
        Ok(state.platters.messages(range)?)
    }

    async fn seek(
        &self,
        partition: PartitionId,
        at: WallTime,
        first: EntryIndex,
        below: EntryIndex,
    ) -> Result<Option<Offset>, ReadError> {
        self.read_time().await;
        self.alive().await;
        let state = self.disk.lock();
        let (mut low, mut high, mut found) = (first.0, below.0, None);
        while low < high {
            let middle = low + (high - low) / 2;
            let record = state.platters.entry(partition, EntryIndex(middle))?;
            if record.header().time < at {
                low = middle + 1;
            } else {
                high = middle;
                found = Some(record.header().offset);
            }
        }
        Ok(found)
    }

    async fn partitions(&self) -> Result<Vec<PartitionId>, ReadError> {
        self.alive().await;
        let state = self.disk.lock();
        let logs = state.platters.log.keys().map(|&(partition, _)| partition);
        let others = state.platters.states.keys().chain(state.platters.accepted.keys()).copied();
        let mut all: Vec<_> = logs.chain(others).collect();
        all.sort();
        all.dedup();
        Ok(all)
    }

    async fn checkpoint(&self, partition: PartitionId) -> Result<Option<Bytes>, ReadError> {
        self.read_time().await;
        self.alive().await;
        let platters = &self.disk.lock().platters;
        platters.reads((partition, STATE))?;
        Ok(platters.states.get(&partition).cloned())
    }

    async fn accepted(&self, partition: PartitionId) -> Result<Option<Epoch>, ReadError> {
        self.read_time().await;
        self.alive().await;
        Ok(self.disk.lock().platters.accepted.get(&partition).copied())
    }

    async fn scan(
        &self,
        partition: PartitionId,
        from: EntryIndex,
        bytes_max: usize,
    ) -> Result<Vec<(EntryIndex, Bytes)>, ReadError> {
        self.read_time().await;
        self.alive().await;
        let state = self.disk.lock();
        let (mut found, mut bytes) = (Vec::new(), 0);
        let all = (partition, from)..=(partition, EntryIndex(u64::MAX));
        for (&(_, index), record) in state.platters.log.range(all) {
            let reads = state.platters.reads((partition, index));
            if (bytes >= bytes_max || reads.is_err()) && !found.is_empty() {
                break;
            }
            reads?;
            bytes += record.len();
            found.push((index, record.clone()));
        }
        Ok(found)
    }

    async fn changes(
        &self,
        from: ChangeIndex,
        bytes_max: usize,
    ) -> Result<Vec<(ChangeIndex, Bytes)>, ReadError> {
        self.read_time().await;
        self.alive().await;
        let state = self.disk.lock();
        let (mut found, mut bytes) = (Vec::new(), 0);
        for (&index, change) in state.platters.changes.range(from..) {
            if bytes >= bytes_max && !found.is_empty() {
                break;
            }
            bytes += change.len();
            found.push((index, change.clone()));
        }
        Ok(found)
    }

    async fn cell(&self, cell: Cell) -> Result<Option<Bytes>, ReadError> {
        self.read_time().await;
        self.alive().await;
        Ok(self.disk.lock().platters.cells.get(&cell).cloned())
    }

    async fn usage(&self) -> Result<Usage, ReadError> {
        self.alive().await;
        let state = self.disk.lock();
        let (used, capacity) = match state.usage() {
            _ if state.full => (100, 100),
            Some((used, bound)) => (used.min(bound) as u64, bound as u64),
            None => (10, 100),
        };
        Ok(Usage { used, capacity })
    }

    async fn close(&self) {}
}

impl Platters {
    /// Whether no node has used this data directory yet.
    pub(crate) fn are_new(&self) -> bool {
        self.files.is_empty()
    }

    fn log_bytes(&self) -> usize {
        self.log.values().map(Bytes::len).sum()
    }

    /// Reads and verifies the messages of a range. Corruption before the first requested message is
    /// ignored. A missing entry counts as corrupt.
    fn messages(&self, range: ReadRange) -> Result<Vec<Record>, Unreadable> {
        let ReadRange { partition, from, first: lowest, below, count_max, bytes_max } = range;
        let (mut found, mut bytes, mut damage) = (Vec::<Record>::new(), 0, None);
        let first = self.log.range((partition, lowest)..).next();
        let Some(first) = first.map(|(&(at, index), _)| (at, index)) else {
            return Ok(found);
        };
        if first.0 != partition {
            return Ok(found);
        }
        // An entry's index is greater than its offset, so index `from` + 1 is not past the first
        // requested message.
        let mut index = first.1.max(EntryIndex(from.0.saturating_add(1)).min(below));
        while index < below && found.len() < count_max {
            match self.entry(partition, index) {
                Ok(record) => {
                    let header = *record.header();
                    if header.offset <= from {
                        damage = None;
                    }
                    if damage.is_some() {
                        break;
                    }
                    if header.is_message && header.offset >= from {
                        bytes += record.len();
                        if bytes > bytes_max && !found.is_empty() {
                            break;
                        }
                        found.push(record);
                    }
                }
                Err(_) if !found.is_empty() => break,
                Err(unreadable) => {
                    damage.get_or_insert(unreadable);
                }
            }
            index = index.next();
        }
        match damage {
            Some(damage) if found.is_empty() => Err(damage),
            Some(_) | None => Ok(found),
        }
    }

    /// Fails if the entry or checkpoint is on a bad sector.
    fn reads(&self, (partition, index): (PartitionId, EntryIndex)) -> Result<(), Unreadable> {
        let reason = || "input/output error".to_owned();
        let is_bad = self.bad.contains(&(partition, index));
        if is_bad { Err(Unreadable { partition, index, reason: reason() }) } else { Ok(()) }
    }

    fn entry(&self, partition: PartitionId, index: EntryIndex) -> Result<Record, Unreadable> {
        let unreadable = |reason: String| Unreadable { partition, index, reason };
        let stored = self.log.get(&(partition, index));
        let stored = stored.ok_or_else(|| unreadable("the entry is missing".to_owned()))?;
        self.reads((partition, index))?;
        let record = Record::open(partition, stored.clone())
            .map_err(|error| unreadable(error.to_string()))?;
        if record.header().index != index {
            let found = record.header().index;
            return Err(unreadable(format!("found entry {found} at this index")));
        }
        Ok(record)
    }
}

impl Files for SimDisk {
    async fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.lock().platters.files.get(name).cloned())
    }

    async fn replace(&self, name: &str, content: &[u8]) -> io::Result<()> {
        self.lock().platters.files.insert(name.to_owned(), content.to_vec());
        Ok(())
    }

    async fn holds_data(&self) -> io::Result<bool> {
        let platters = &self.lock().platters;
        Ok(!platters.changes.is_empty() || !platters.cells.is_empty())
    }
}

impl Disk for SimDisk {
    type Storage = SimStorage;
    type Files = SimDisk;

    fn files(&self) -> &SimDisk {
        self
    }

    async fn open(&self) -> Result<SimStorage, OpenError> {
        let mut state = self.lock();
        state.opened += 1;
        Ok(SimStorage { disk: self.clone(), opened: state.opened })
    }
}
