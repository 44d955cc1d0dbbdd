//! RocksDB options, the size of segment files, and the disk space reserved for both.
//!
//! Sizes scale with the disk, so that a node also works on a small one.
//!
//! RocksDB uses point-in-time recovery, because only this mode recycles WAL files, which makes
//! synced writes faster. Without recycling, one flipped bit can also make RocksDB 11.8.1 loop for
//! ever. The mode silently ends the WAL at a bad record, which is why the database has a sync
//! marker (rule X3).
//!
//! Recycling sped up synced writes by a factor of 1.4–1.9. Despite the marker, a zeroed range can
//! still pass for unused space, as one of 1 360 did in a test.

use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType, DBRecoveryMode,
    DEFAULT_COLUMN_FAMILY_NAME, Options,
};
use rustix::process::{Resource, getrlimit};

use crate::legacy::rocks_log::LEGACY_LOG;
use crate::storage::segments::SegmentOptions;

/// The column family of the places of entries.
pub(super) const INDEX: &str = "index";
/// The column family of checkpoints and accepted epochs.
pub(super) const STATE: &str = "state";
/// The column family of the metadata log and its cells.
pub(super) const METADATA: &str = "metadata";
pub(super) const FAMILIES: [&str; 3] = [INDEX, STATE, METADATA];

/// A segment file takes 1/N of the disk, within these limits.
const FILE_SHARE: u64 = 128;
const FILE_BYTES_MIN: u64 = 1 << 20;
const FILE_BYTES_MAX: u64 = 128 << 20;
/// The number of segment files that the reserve has space for.
const RESERVED_FILES: u64 = 2;
/// A write buffer is 1/N of a segment file, but not smaller than this.
const BUFFER_SHARE: u64 = 16;
const BUFFER_BYTES_MIN: u64 = 1 << 20;
/// Number of write buffers of each column family.
const BUFFERS: u64 = 2;
/// The size of the block cache, in write buffers. By default, each family would have 32 MiB.
const CACHE_BUFFERS: u64 = 4;
/// Number of WAL files kept for reuse. Only `PointInTime` recovery allows it (ADR 0003).
const RECYCLED_LOGS: usize = 2;
/// Maximum number of open tables during the read-only check.
const READ_ONLY_TABLES_MAX: i32 = 64;
/// The most tables that are open at once. Others are opened on demand.
const OPEN_TABLES_MAX: u64 = 8_192;
/// Tables take at most an eighth of the process's file descriptors.
const DESCRIPTOR_SHARE: u64 = 8;
/// The number of range deletions at which a memtable is flushed. Earlier formats wrote overlapping
/// ones, which take quadratic time and memory within one memtable while their WAL is replayed.
const MEMTABLE_RANGE_DELETIONS_MAX: u32 = 500;

/// The sizes of segment files and write buffers for one disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    file: u64,
    /// The size of a write buffer, summed over the stripes.
    buffer: u64,
    stripes: usize,
}

impl Sizes {
    /// The sizes for a disk of `capacity` bytes.
    pub(super) fn of(capacity: u64) -> Self {
        let file = (capacity / FILE_SHARE).clamp(FILE_BYTES_MIN, FILE_BYTES_MAX);
        Self { file, buffer: (file / BUFFER_SHARE).max(BUFFER_BYTES_MIN), stripes: 1 }
    }

    /// The sizes for one of several stripes, which divide buffers, caches and open tables among
    /// them. The reserve is for all of them.
    pub(super) fn shared_by(self, stripes: usize) -> Self {
        Self { stripes, ..self }
    }

    /// The most stripes among which the buffers can be divided: one for each 2 GiB of the disk, and
    /// for each 256 MiB of a memory limit.
    pub(super) fn stripes_max(self) -> usize {
        self.memory_buffer() / BUFFER_BYTES_MIN as usize
    }

    /// The options of the segment store. The reserve lets the cleaner write a file, and RocksDB
    /// flush all of its write buffers.
    pub(super) fn segments(self) -> SegmentOptions {
        let buffers = FAMILIES.len() as u64 * BUFFERS * self.buffer;
        SegmentOptions {
            file_bytes: self.file,
            reserve_bytes: RESERVED_FILES * self.file + buffers,
        }
    }

    /// The database-wide options.
    pub(super) fn database(self) -> Options {
        let mut opts = Options::default();
        opts.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        opts.set_recycle_log_file_num(RECYCLED_LOGS);
        opts.set_track_and_verify_wals_in_manifest(true);
        opts.set_max_total_wal_size(BUFFERS * self.stripe_buffer());
        opts.set_max_open_files(open_tables_max() / self.stripes as i32);
        opts.set_max_background_jobs(2);
        opts.set_paranoid_checks(true);
        // Limit RocksDB's info log to a few small files.
        opts.set_keep_log_file_num(3);
        opts.set_max_log_file_size(4 << 20);
        opts
    }

    /// The options for the read-only check at startup.
    pub(super) fn read_only(self) -> Options {
        let mut opts = self.database();
        opts.set_max_open_files(READ_ONLY_TABLES_MAX.min(open_tables_max()));
        opts.set_skip_stats_update_on_db_open(true);
        opts
    }

    /// The column families with their options. The default family is unused but needs a small
    /// buffer too: after a full disk, RocksDB compacts nothing until the largest buffer of any
    /// family fits.
    pub(super) fn families(self, is_legacy: bool) -> Vec<ColumnFamilyDescriptor> {
        let names = [DEFAULT_COLUMN_FAMILY_NAME].into_iter().chain(FAMILIES);
        let names = names.chain(is_legacy.then_some(LEGACY_LOG));
        let cache = Cache::new_lru_cache(CACHE_BUFFERS as usize * self.memory_buffer());
        names.map(|name| ColumnFamilyDescriptor::new(name, self.family(name, &cache))).collect()
    }

    /// The size of one stripe's write buffer.
    fn stripe_buffer(self) -> u64 {
        (self.buffer / self.stripes as u64).max(BUFFER_BYTES_MIN)
    }

    /// That size under the memory limit.
    fn memory_buffer(self) -> usize {
        let allowed = crate::memory::scaled((FILE_BYTES_MAX / BUFFER_SHARE) as usize);
        (allowed / self.stripes).clamp(BUFFER_BYTES_MIN as usize, self.stripe_buffer() as usize)
    }

    fn family(self, name: &str, cache: &Cache) -> Options {
        let mut blocks = BlockBasedOptions::default();
        blocks.set_block_cache(cache);
        blocks.set_block_size(16 << 10);
        blocks.set_format_version(5);
        // The C API has no setter for this option.
        let limit = format!("memtable_max_range_deletions={MEMTABLE_RANGE_DELETIONS_MAX}");
        let mut opts = Options::default().get_options_from_string(limit).expect("a known option");
        opts.set_block_based_table_factory(&blocks);
        opts.set_compression_type(DBCompressionType::Lz4);
        opts.set_write_buffer_size(self.memory_buffer());
        opts.set_max_write_buffer_number(BUFFERS as i32);
        // Keep each compaction within the reserve.
        opts.set_target_file_size_base(self.buffer);
        opts.set_max_bytes_for_level_base(4 * self.buffer);
        opts.set_max_compaction_bytes(RESERVED_FILES * self.file);
        // A compaction would rewrite entries that are about to be dropped, or fail on corrupt ones.
        opts.set_disable_auto_compactions(name == LEGACY_LOG);
        opts
    }
}

/// The most tables to keep open under the process's current descriptor limit.
fn open_tables_max() -> i32 {
    let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    (descriptors / DESCRIPTOR_SHARE).min(OPEN_TABLES_MAX) as i32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_fits_small_and_large_disks() {
        let reserve = |capacity| Sizes::of(capacity).segments().reserve_bytes;
        for capacity in [64 << 20, 1 << 30, 1 << 34, 1 << 43] {
            assert!(reserve(capacity) <= capacity / 6, "{} of {capacity}", reserve(capacity));
        }
        assert_eq!(reserve(1 << 43), (2 * 128 + 6 * 8) << 20);
    }
}
