//! A simulated volume for the production segment store: files with a page cache, the table of the
//! index, and the logs of an earlier directory format.
//!
//! All three share one crash. The operation that it strikes may be partly done, and all later ones
//! fail until the volume is restarted. Other simulated threads may run before every operation.

#[cfg(test)]
mod contract;
mod corruption;
mod files;
mod inode;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use sprawl_core::broker::log::Record;
use sprawl_core::ids::PartitionId;
use sprawl_io::storage::segments::{FileId, Key, MARKER_BYTES, MARKER_FILE, decode_marker};

pub(crate) use corruption::EntryDamage;
pub(crate) use inode::Damage;
use inode::Inode;

use crate::env::threads::{StorePoint, pause};
use crate::plan::SimRng;

/// The capacity of a volume that is not meant to fill up.
const AMPLE_BYTES: u64 = 1 << 40;
/// The share of reads at which a crash can strike. Reads far outnumber the other operations.
const CRASHING_READS_PERCENT: u64 = 5;
/// The size of the length that precedes each stored entry.
pub(crate) const LENGTH_BYTES: usize = 4;

/// A fault that strikes one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VolumeFault {
    /// The process dies during any operation.
    Crash,
    /// The process dies just before or after a commit of the table takes effect.
    CrashAtCommit,
    /// A sync of a file or of the directory fails.
    FailedSync,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Read,
    Write,
    Sync,
    Commit,
}

/// A simulated volume. Clones share the state.
#[derive(Clone)]
pub(crate) struct SimVolume(Arc<Mutex<VolumeState>>);

/// A copy of a volume, with its page cache.
#[derive(Clone)]
pub(crate) struct VolumeImage(Arc<VolumeState>);

#[derive(Clone)]
struct VolumeState {
    rng: SimRng,
    sector_bytes: usize,
    capacity: u64,
    /// All files that were ever created. Names and handles hold positions in this list.
    inodes: Vec<Inode>,
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    /// The creations and deletions since the directory was last synced.
    unsynced_names: Vec<(String, Option<usize>)>,
    /// Shared with the open iterators, each of which reads a snapshot.
    table: Arc<BTreeMap<Key, Bytes>>,
    /// The entries of the earlier format. `None` is an entry in a corrupt block.
    legacy: BTreeMap<(PartitionId, u64), Option<Bytes>>,
    /// The next fault, and the number of matching operations that it lets pass.
    armed: Option<(VolumeFault, u64)>,
    /// The latest fault since the last restart.
    struck: Option<VolumeFault>,
    mutations: u64,
    partial_writes: u64,
}

impl SimVolume {
    pub(crate) fn new(sector_bytes: usize, rng: SimRng) -> Self {
        assert!(sector_bytes >= MARKER_BYTES, "the sync marker must fit in one sector");
        Self(Arc::new(Mutex::new(VolumeState {
            rng,
            sector_bytes,
            capacity: AMPLE_BYTES,
            inodes: Vec::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            unsynced_names: Vec::new(),
            table: Arc::default(),
            legacy: BTreeMap::new(),
            armed: None,
            struck: None,
            mutations: 0,
            partial_writes: 0,
        })))
    }

    /// Schedules a fault, which strikes after `passes` matching operations.
    pub(crate) fn arm(&self, fault: VolumeFault, passes: u64) {
        self.lock().armed = Some((fault, passes));
    }

    pub(crate) fn disarm(&self) {
        self.lock().armed = None;
    }

    /// Returns the latest fault that has struck since the last restart.
    pub(crate) fn struck(&self) -> Option<VolumeFault> {
        self.lock().struck
    }

    pub(crate) fn has_crashed(&self) -> bool {
        self.lock().has_crashed()
    }

    /// Sets the capacity so that `free` bytes remain. `None` removes the limit.
    pub(crate) fn set_free_bytes(&self, free: Option<u64>) {
        let mut state = self.lock();
        state.capacity = free.map_or(AMPLE_BYTES, |free| state.used_bytes() + free);
    }

    /// Prepares the volume for a new process. Without a power loss, the page cache survives.
    pub(crate) fn restart(&self, loses_power: bool) {
        let mut guard = self.lock();
        let state = &mut *guard;
        state.armed = None;
        state.struck = None;
        if !loses_power {
            return;
        }
        for (name, inode) in std::mem::take(&mut state.unsynced_names) {
            match (state.rng.percent(50), inode) {
                (true, Some(inode)) => state.durable_names.insert(name, inode),
                (true, None) => state.durable_names.remove(&name),
                (false, _) => None,
            };
        }
        state.names.clone_from(&state.durable_names);
        for inode in state.names.values() {
            state.inodes[*inode].lose_power(&mut state.rng);
        }
    }

    /// Returns a volume with the content of an image, and without faults.
    pub(crate) fn from_image(image: &VolumeImage) -> Self {
        Self::of_new_process(VolumeState::clone(&image.0))
    }

    pub(crate) fn image(&self) -> VolumeImage {
        VolumeImage(Arc::new(self.lock().clone()))
    }

    /// Crashes the process, and moves the content to the returned volume. The old threads may go
    /// on, because this volume fails all their operations.
    pub(crate) fn detach(&self) -> Self {
        let mut state = self.lock();
        let inodes = std::mem::take(&mut state.inodes);
        let next = VolumeState { inodes, ..state.clone() };
        state.struck = Some(VolumeFault::Crash);
        Self::of_new_process(next)
    }

    fn of_new_process(mut state: VolumeState) -> Self {
        state.armed = None;
        state.struck = None;
        state.capacity = AMPLE_BYTES;
        // No handle is open, so a file without any name is gone.
        let unsynced = state.unsynced_names.iter().filter_map(|(_, inode)| inode.as_ref());
        let named: BTreeSet<usize> =
            state.durable_names.values().chain(unsynced).copied().collect();
        let unnamed = state.inodes.iter_mut().enumerate().filter(|(at, _)| !named.contains(at));
        unnamed.for_each(|(_, inode)| *inode = Inode::default());
        Self(Arc::new(Mutex::new(state)))
    }

    /// Returns the number of frames that the sync marker reports as durable.
    pub(crate) fn synced_frames(&self) -> u64 {
        let state = self.lock();
        let marker = state.names.get(MARKER_FILE).map(|inode| state.inodes[*inode].content());
        marker.and_then(decode_marker).unwrap_or(0)
    }

    /// Returns the name and length of the newest log file.
    pub(crate) fn last_log_file(&self) -> Option<(String, usize)> {
        let is_log = |name: &str| FileId::parse(name).is_some_and(|id| !id.is_packed());
        self.lengths().into_iter().rfind(|(name, _)| is_log(name))
    }

    /// Returns the name and length of each file, in the order of the names.
    pub(crate) fn lengths(&self) -> Vec<(String, usize)> {
        let state = self.lock();
        let length = |inode: usize| state.inodes[inode].content().len();
        state.names.iter().map(|(name, inode)| (name.clone(), length(*inode))).collect()
    }

    /// Finds the intact entries of `partitions` in a file, without the help of frames or the index.
    pub(crate) fn entries_in(&self, name: &str, partitions: &[PartitionId]) -> Vec<StoredEntry> {
        let state = self.lock();
        let Some(inode) = state.names.get(name) else { return Vec::new() };
        let content = Bytes::copy_from_slice(state.inodes[*inode].content());
        let mut found = Vec::new();
        let mut position = 0;
        while position < content.len() {
            let entry = StoredEntry::at(&content, position, partitions);
            position = entry.as_ref().map_or(position + 1, |entry| entry.positions.end);
            found.extend(entry);
        }
        found
    }

    /// Corrupts a file, and returns the affected positions.
    pub(crate) fn damage(&self, name: &str, damage: Damage) -> Range<usize> {
        let mut guard = self.lock();
        let state = &mut *guard;
        state.inodes[state.names[name]].damage(damage, &mut state.rng)
    }

    /// The number of operations so far, other than reads.
    pub(crate) fn mutations(&self) -> u64 {
        self.lock().mutations
    }

    /// The number of writes so far that ran out of space after their first byte.
    pub(crate) fn partial_writes(&self) -> u64 {
        self.lock().partial_writes
    }

    /// Lets other threads run, and then locks the volume for an operation.
    fn enter(&self, point: StorePoint) -> MutexGuard<'_, VolumeState> {
        pause(point);
        self.lock()
    }

    fn lock(&self) -> MutexGuard<'_, VolumeState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl VolumeState {
    fn has_crashed(&self) -> bool {
        self.struck.is_some_and(|fault| fault != VolumeFault::FailedSync)
    }

    fn used_bytes(&self) -> u64 {
        self.names.values().map(|inode| self.inodes[*inode].content().len() as u64).sum()
    }

    fn free_bytes(&self) -> u64 {
        if self.capacity == AMPLE_BYTES {
            return AMPLE_BYTES;
        }
        self.capacity.saturating_sub(self.used_bytes())
    }

    /// Starts an operation, and returns the fault that strikes it, if any. Fails after a crash.
    fn begin(&mut self, operation: Operation) -> io::Result<Option<VolumeFault>> {
        if self.has_crashed() {
            return Err(injected_error());
        }
        self.mutations += u64::from(operation != Operation::Read);
        let Some((fault, passes)) = self.armed else { return Ok(None) };
        let is_matching = match fault {
            VolumeFault::Crash => {
                operation != Operation::Read || self.rng.percent(CRASHING_READS_PERCENT)
            }
            VolumeFault::CrashAtCommit => operation == Operation::Commit,
            VolumeFault::FailedSync => operation == Operation::Sync,
        };
        if !is_matching {
            return Ok(None);
        }
        self.armed = passes.checked_sub(1).map(|passes| (fault, passes));
        if self.armed.is_some() {
            return Ok(None);
        }
        self.struck = Some(fault);
        Ok(self.struck)
    }

    /// Runs an operation. If a fault strikes, it fails, and is done completely or not at all.
    fn atomically<T>(
        &mut self,
        operation: Operation,
        work: impl FnOnce(&mut Self) -> io::Result<T>,
    ) -> io::Result<T> {
        if self.begin(operation)?.is_none() {
            return work(self);
        }
        if self.rng.percent(50) {
            drop(work(self));
        }
        Err(injected_error())
    }
}

fn injected_error() -> io::Error {
    io::Error::other("simulated fault")
}

/// An entry that was found in a file.
pub(crate) struct StoredEntry {
    pub(crate) partition: PartitionId,
    pub(crate) record: Record,
    /// The positions of the entry and of the length before it.
    pub(crate) positions: Range<usize>,
}

impl StoredEntry {
    fn at(content: &Bytes, position: usize, partitions: &[PartitionId]) -> Option<Self> {
        let length = u32::from_le_bytes(*content[position..].first_chunk()?) as usize;
        let start = position + LENGTH_BYTES;
        let end = position + LENGTH_BYTES + length;
        if end > content.len() {
            return None;
        }
        partitions.iter().find_map(|&partition| {
            let record = Record::open(partition, content.slice(start..end)).ok()?;
            Some(Self { partition, record, positions: position..end })
        })
    }
}
