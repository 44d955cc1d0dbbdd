//! A simulated disk: synced writes are durable, unsynced writes may be lost, and faults are
//! injected on demand.
//!
//! The disk outlives the processes that use it. Each process opens it again, and the pending
//! operations of a dead process never complete.
//!
//! The disk keeps a model of its content, which the checkers read. Either that model also serves
//! the node, or the production segment store does ([`segments`]).

#[cfg(test)]
mod contract;
mod damage;
mod encryption;
mod faults;
mod recovery;
mod segments;
mod storage;
mod stripes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::log::{Record, Replica, WriteBatch};
use sprawl_core::error::ReadFailure;
use sprawl_core::ids::{ChangeIndex, EntryIndex, Epoch, Offset, PartitionId};
use sprawl_core::level::{BASE_LEVEL, Versioned as _};
use sprawl_io::data_dir::IDENTITY_FILE;
use sprawl_io::encryption::KEYS_FILE;
use sprawl_io::storage::{Batch, Cell, Files, MetadataWrite, ReadRange};

pub(crate) use damage::DamageLog;
use encryption::DiskEncryption;
pub(crate) use faults::Corruption;
use segments::SegmentDisk;
pub(crate) use storage::SimStorage;
use stripes::StripeState;

use super::volume::{SimVolume, VolumeImage};
use crate::invariants::claims::{DiskProbe, SyncedLog, SyncedLogs};
use crate::invariants::{FeatureLevels, Findings, check_directory_format};
use crate::plan::{DiskLatency, SimRng};

/// The entry index that denotes a partition's checkpoint.
const CHECKPOINT_INDEX: EntryIndex = EntryIndex(0);

/// The contents of a disk.
#[derive(Clone, Default)]
pub(crate) struct DurableState {
    files: BTreeMap<String, Vec<u8>>,
    pub(crate) log: BTreeMap<(PartitionId, EntryIndex), Bytes>,
    checkpoints: BTreeMap<PartitionId, Bytes>,
    /// Entries, and checkpoints (index 0), that are unreadable until they are overwritten.
    bad_sectors: BTreeSet<(PartitionId, EntryIndex)>,
    /// Synced entries that a fault has removed. A later truncation can leave one as the last.
    lost_writes: BTreeSet<(PartitionId, EntryIndex)>,
    /// The highest accepted leader epoch of each partition.
    accepted: BTreeMap<PartitionId, Epoch>,
    /// The writes that were synced, whatever faults have done to them since.
    synced: BTreeMap<PartitionId, SyncedLog>,
    /// Partitions whose log has been trimmed, and no longer starts at its first entry.
    trimmed: BTreeSet<PartitionId>,
    /// Number of snapshots that have replaced a log.
    snapshots_installed: u64,
    changes: BTreeMap<ChangeIndex, Bytes>,
    cells: BTreeMap<Cell, Bytes>,
    /// Batches that the running process has written but not yet synced, in order.
    /// Under the segment store, they stay here until a recovery shows which have survived.
    unsynced: VecDeque<Batch>,
    /// Only the model has several stripes. `unsynced` belongs to the first.
    stripes: StripeState,
    /// The number of synced batches that were not empty. Each is one frame of the segment store.
    frames: u64,
    /// Partitions whose log or checkpoint a fault has corrupted since they were last replaced.
    corrupt: BTreeSet<PartitionId>,
}

/// A copy of a data directory.
#[derive(Clone, Default)]
pub(crate) struct DiskImage {
    durable: DurableState,
    volume: Option<VolumeImage>,
}

/// A disk and its active faults, shared by the world and the process that has it open.
pub(crate) struct DiskState {
    pub(crate) durable: DurableState,
    /// Cached recovery results of trimmed but otherwise complete partitions. A cached result
    /// survives appends, but not truncation, trimming or corruption.
    recovered: BTreeMap<PartitionId, Arc<Replica>>,
    pub(crate) damage_log: DamageLog,
    pub(crate) findings: Findings,
    /// Whether other disks hold replicas of this disk's partitions. If so, logs may be truncated,
    /// and a synced entry is not necessarily committed.
    is_replicated: bool,
    /// Called for each metadata write, once when it is written and once when it is synced.
    observer: Option<MetadataObserver>,
    /// Set once a process with a root key has started on the disk.
    encryption: Option<DiskEncryption>,
    /// Set if the production segment store serves the node.
    segments: Option<SegmentDisk>,
    latency: DiskLatency,
    rng: SimRng,
    /// Identifies the process that has the disk open. Operations of earlier processes never
    /// complete.
    generation: u64,
    pub(crate) full: bool,
    /// Capacity in bytes of log entries, or `None` for unlimited.
    pub(crate) capacity: Option<usize>,
    pub(crate) fail_next_sync: bool,
    /// Whether a fault has struck that can fail a sync of the running process.
    pub(crate) has_failed: bool,
    pub(crate) stalled_until: Option<tokio::time::Instant>,
}

/// The durability of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteStage {
    /// The write may still be lost.
    Written,
    /// The write is durable.
    Synced,
}

type MetadataObserver = Arc<dyn Fn(WriteStage, &MetadataWrite) + Send + Sync>;

/// A handle to the disk of one node.
#[derive(Clone)]
pub(crate) struct SimDisk {
    state: Arc<Mutex<DiskState>>,
}

impl SimDisk {
    pub(crate) fn new(latency: DiskLatency, rng: SimRng, findings: Findings) -> Self {
        let state = DiskState {
            durable: DurableState::default(),
            recovered: BTreeMap::new(),
            damage_log: DamageLog::default(),
            findings,
            is_replicated: false,
            observer: None,
            encryption: None,
            segments: None,
            latency,
            rng,
            generation: 0,
            full: false,
            capacity: None,
            fail_next_sync: false,
            has_failed: false,
            stalled_until: None,
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Marks the disk as part of a cluster, in which other disks hold replicas of its partitions.
    pub(crate) fn replicated(self) -> Self {
        self.lock().is_replicated = true;
        self
    }

    /// Sets the observer of metadata writes.
    pub(crate) fn with_observer(
        self,
        observer: impl Fn(WriteStage, &MetadataWrite) + Send + Sync + 'static,
    ) -> Self {
        self.lock().observer = Some(Arc::new(observer));
        self
    }

    /// Returns the synced contents, as a copy of the data directory would contain them.
    /// A copy of segment files also holds what was written but not synced.
    pub(crate) fn image(&self) -> DiskImage {
        let state = self.lock();
        let mut durable = state.durable.clone();
        let volume = state.segments.as_ref().map(|segments| segments.volume.image());
        if volume.is_none() {
            durable.unsynced.clear();
            durable.stripes.unsynced.clear();
        }
        DiskImage { durable, volume }
    }

    /// Returns the index of the last synced entry of a partition, or `None` if its log is empty.
    /// A lost write counts, like any other corrupt entry.
    pub(crate) fn log_end(&self, partition: PartitionId) -> Option<EntryIndex> {
        let state = self.lock();
        let all = (partition, EntryIndex(0))..=(partition, EntryIndex(u64::MAX));
        let lost = state.durable.lost_writes.range(all.clone()).next_back();
        let stored = state.durable.log.range(all).next_back().map(|(key, _)| key);
        stored.max(lost).map(|&(_, index)| index)
    }

    /// Returns a synced entry of a partition's log, decrypted.
    pub(crate) fn entry(&self, partition: PartitionId, at: EntryIndex) -> Option<Bytes> {
        let state = self.lock();
        state.durable.log.get(&(partition, at)).map(|stored| state.plain_entry(partition, stored))
    }

    /// Returns the replica that a restart would recover for a trimmed partition, or `None` if the
    /// partition has not been trimmed.
    pub(crate) fn trimmed_replica(&self, partition: PartitionId) -> Option<Arc<Replica>> {
        let mut state = self.lock();
        if !state.durable.trimmed.contains(&partition) {
            return None;
        }
        if let Some(found) = state.recovered.get(&partition) {
            return Some(found.clone());
        }
        let found = Arc::new(state.replay(partition, state.begin_recovery(partition), false));
        if !found.is_filling() && found.damaged().is_none() {
            state.recovered.insert(partition, found.clone());
        }
        Some(found)
    }

    /// Whether an entry is not before the start of the log that a restart would recover.
    pub(crate) fn retains(&self, partition: PartitionId, index: EntryIndex) -> bool {
        self.trimmed_replica(partition).is_none_or(|replica| replica.first() <= index)
    }

    /// Whether a replica has to repair an entry if it is damaged.
    pub(crate) fn must_repair(&self, partition: PartitionId, index: EntryIndex) -> bool {
        self.retains(partition, index) && !self.has_released(partition, index)
    }

    /// Whether a replica needs an entry no more, once its whole log is committed. Retention and
    /// compaction release entries at once, but only a later checkpoint deletes them.
    fn has_released(&self, partition: PartitionId, index: EntryIndex) -> bool {
        let state = self.lock();
        let mut replica = state.replay(partition, state.begin_recovery(partition), false);
        if replica.damaged().is_some() || replica.is_filling() {
            return false;
        }
        replica.apply_to(replica.last());
        index < replica.begins()
    }

    /// Returns the total size of all log entries.
    pub(crate) fn log_bytes(&self) -> usize {
        self.lock().durable.log_bytes()
    }

    /// Returns the size of each partition's log entries.
    pub(crate) fn log_bytes_by_partition(&self) -> BTreeMap<PartitionId, usize> {
        let mut all = BTreeMap::new();
        for ((partition, _), entry) in &self.lock().durable.log {
            *all.entry(*partition).or_default() += entry.len();
        }
        all
    }

    /// Returns the offset after the first message of a partition that is stored in plain text.
    pub(crate) fn end_of_first_message(&self, partition: PartitionId) -> Option<Offset> {
        let state = self.lock();
        let entries = state.durable.log.iter().filter(|((of, _), _)| *of == partition);
        let mut records = entries.flat_map(|(_, entry)| Record::open(partition, entry.clone()));
        records.find(|record| record.count() > 0).map(|record| record.end())
    }

    /// Returns the number of snapshots that have replaced a log on this disk.
    pub(crate) fn snapshots_installed(&self) -> u64 {
        self.lock().durable.snapshots_installed
    }

    /// Replaces the contents with an image. The disk's process must be dead.
    pub(crate) fn restore(&self, image: DiskImage) {
        let mut state = self.lock();
        state.durable = image.durable;
        if let Some((segments, volume)) = state.segments.as_mut().zip(image.volume) {
            segments.volume = SimVolume::from_image(&volume);
        }
        state.recovered.clear();
        state.load_data_keys();
    }

    /// Returns the access through which the checker of claims reads this disk.
    pub(crate) fn probe(&self) -> DiskProbe {
        let state = Arc::downgrade(&self.state);
        DiskProbe(state)
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a random latency in the given range, and then until any stall ends.
    async fn delay(&self, latency_us: (u64, u64)) {
        // A world without a runtime delays the operations itself.
        if madsim::time::TimeHandle::try_current().is_none() {
            return;
        }
        let (us_min, us_max) = latency_us;
        let latency = Duration::from_micros(self.lock().rng.range(us_min, us_max));
        tokio::time::sleep(latency).await;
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

impl DiskState {
    /// Checks that the cluster's feature level and the directory's format both allow a write with
    /// encodings up to `level`.
    fn check_level(&self, level: u32) {
        if level == BASE_LEVEL {
            return;
        }
        if self.is_replicated {
            FeatureLevels::on_cluster_write(level, &self.findings);
        }
        if let Some(identity) = self.durable.files.get(IDENTITY_FILE) {
            check_directory_format(level, identity, &self.findings);
        }
    }

    /// Whether a batch fits. Space is reserved for deletions, metadata, and checkpoints that allow
    /// entries to be trimmed.
    fn has_room_for(&self, batch: &Batch) -> bool {
        batch.stores.iter().all(WriteBatch::makes_room)
            || !self.full && self.usage().is_none_or(|(used, capacity_bytes)| used < capacity_bytes)
    }

    /// Checks a batch, reports it to the checkers, and keeps it until it is synced.
    fn accept(&mut self, stripe: usize, batch: &Batch) {
        let plain = self.check_and_decrypt(batch);
        self.check_level(plain.level());
        self.on_write(&plain);
        self.check_stripe_write(stripe, batch);
        self.durable.unsynced_in(stripe).push_back(batch.clone());
    }

    /// Makes the oldest unsynced batches of a stripe durable.
    fn on_synced(&mut self, stripe: usize, batches: usize) {
        for _ in 0..batches {
            let batch = self.durable.unsynced_in(stripe).pop_front();
            self.apply_in(stripe, &batch.expect("the batch was written before the sync"));
        }
    }

    /// Returns the used bytes and the capacity, if the capacity is limited.
    fn usage(&self) -> Option<(usize, usize)> {
        self.capacity.map(|capacity_bytes| (self.durable.log_bytes(), capacity_bytes))
    }
}

impl SyncedLogs for DiskState {
    fn synced_log(&self, partition: PartitionId) -> Option<&SyncedLog> {
        self.durable.synced.get(&partition)
    }
}

impl DiskImage {
    /// Whether no node has used this data directory yet.
    pub(crate) fn is_new(&self) -> bool {
        !self.durable.files.contains_key(IDENTITY_FILE)
    }
}

impl DurableState {
    fn log_bytes(&self) -> usize {
        self.log.values().map(Bytes::len).sum()
    }

    /// Reads and verifies the messages of a range. Corruption before the first requested message is
    /// ignored. A missing entry counts as corrupt.
    fn messages(&self, range: ReadRange) -> Result<Vec<Record>, ReadFailure> {
        let ReadRange { partition, from, first: lowest, below, count_max, bytes_max } = range;
        let mut found = Vec::<Record>::new();
        let mut bytes = 0;
        let mut corruption = None;
        let first = self.log.range((partition, lowest)..).next();
        let Some(first) = first.map(|(&(at, index), _)| (at, index)) else {
            return Ok(found);
        };
        if first.0 != partition {
            return Ok(found);
        }
        // Searches for the last intact entry that starts at or before the requested message.
        let mut index = first.1;
        let mut high = below.0;
        let mut count = 0;
        while index.0 + 1 < high {
            let middle = index.0.midpoint(high);
            let intact = (middle..high).find_map(|at| self.entry(partition, EntryIndex(at)).ok());
            match intact.map(|record| *record.header()).filter(|header| header.offset <= from) {
                Some(header) => {
                    index = header.index.clamp(EntryIndex(middle), EntryIndex(high - 1))
                }
                None => high = middle,
            }
        }
        while index < below && count < count_max {
            match self.entry(partition, index) {
                Ok(record) => {
                    let header = *record.header();
                    if header.offset <= from {
                        corruption = None;
                    }
                    if corruption.is_some() {
                        break;
                    }
                    if record.count_from(from) > 0 {
                        count += record.count_from(from);
                        bytes += record.len();
                        if bytes > bytes_max && !found.is_empty() {
                            break;
                        }
                        found.push(record);
                    }
                }
                Err(_) if !found.is_empty() => break,
                Err(unreadable) => {
                    corruption.get_or_insert(unreadable);
                }
            }
            index = index.next();
        }
        match corruption {
            Some(corruption) if found.is_empty() => Err(corruption),
            Some(_) | None => Ok(found),
        }
    }

    /// Fails if the entry or checkpoint is on a bad sector.
    fn check_sector(&self, partition: PartitionId, index: EntryIndex) -> Result<(), ReadFailure> {
        let reason = || "input/output error".to_owned();
        let is_bad = self.bad_sectors.contains(&(partition, index));
        if is_bad { Err(ReadFailure { partition, index, reason: reason() }) } else { Ok(()) }
    }

    fn entry(&self, partition: PartitionId, index: EntryIndex) -> Result<Record, ReadFailure> {
        let unreadable = |reason: String| ReadFailure { partition, index, reason };
        let stored = self.log.get(&(partition, index));
        let stored = stored.ok_or_else(|| unreadable("the entry is missing".to_owned()))?;
        self.check_sector(partition, index)?;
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
        Ok(self.lock().durable.files.get(name).cloned())
    }

    async fn replace(&self, name: &str, content: &[u8]) -> io::Result<()> {
        self.lock().check_file(name, content);
        if name == KEYS_FILE {
            self.replace_keys_file(content).await;
        } else {
            self.lock().durable.files.insert(name.to_owned(), content.to_vec());
        }
        Ok(())
    }

    async fn holds_data(&self) -> io::Result<bool> {
        let durable = &self.lock().durable;
        Ok(!durable.changes.is_empty() || !durable.cells.is_empty())
    }
}
