//! RocksDB options, and the disk space reserved for flushing memtables.
//!
//! Sizes scale with the disk, so that a node also works on a small one.

use rocksdb::{
    BlockBasedOptions, ColumnFamilyDescriptor, DBCompressionType, DBRecoveryMode,
    DEFAULT_COLUMN_FAMILY_NAME, Options,
};
use rustix::process::{Resource, getrlimit};

/// The column family of entries: partition ‖ index, big-endian → entry.
pub(super) const LOG: &str = "log";
/// The column family of checkpoints: partition → checkpoint, empty until the first is written.
pub(super) const STATE: &str = "state";
/// The column family of the metadata log and its cells.
pub(super) const METADATA: &str = "metadata";
pub(super) const FAMILIES: [&str; 3] = [LOG, STATE, METADATA];

/// Number of write buffers of the log. One takes writes while the others are flushed.
const LOG_BUFFERS: u64 = 4;
/// The largest write buffer of the log, in bytes.
const LOG_BUFFER_BYTES_MAX: u64 = 64 << 20;
/// The smallest write buffer of any family, in bytes.
const BUFFER_BYTES_MIN: u64 = 1 << 20;
/// A write buffer of the log takes at most 1/N of the disk.
const LOG_BUFFER_SHARE: u64 = 128;
/// Number of write buffers of each column family other than the log, and the factor by which they
/// are smaller than the log's.
const OTHER_BUFFERS: u64 = 2;
const OTHER_BUFFER_SHARE: u64 = 8;
/// Number of WAL files kept for reuse. Overwriting a file is 1.4–1.9 times as fast as appending,
/// and only `PointInTime` recovery allows it (ADR 0003).
const RECYCLED_LOGS: usize = 4;
/// WAL size, as a multiple of the log's write buffer size, at which the other column families are
/// flushed too. Their unflushed data prevents WAL files from being reused.
const UNFLUSHED_BUFFERS: u64 = 2;
/// Maximum number of open tables during the read-only check.
const READ_ONLY_TABLES_MAX: i32 = 64;
/// The most tables that are open at once. Others are opened on demand.
const OPEN_TABLES_MAX: u64 = 8_192;
/// Tables take at most a quarter of the process's file descriptors.
const DESCRIPTOR_SHARE: u64 = 4;
/// The number of range deletions at which a memtable is flushed. Overlapping deletions take
/// quadratic time and memory within one memtable. The limit also holds while the write-ahead log is
/// replayed, so a log that is full of them still opens.
const MEMTABLE_RANGE_DELETIONS_MAX: u32 = 500;

/// Write buffer sizes for one disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct BufferSizes {
    log_buffer: u64,
    other_buffer: u64,
}

impl BufferSizes {
    /// The sizes for a disk of `capacity` bytes.
    pub(super) fn of(capacity: u64) -> Self {
        let share = capacity / LOG_BUFFER_SHARE;
        let log_buffer = share.clamp(BUFFER_BYTES_MIN, LOG_BUFFER_BYTES_MAX);
        let other_buffer = (log_buffer / OTHER_BUFFER_SHARE).max(BUFFER_BYTES_MIN);
        Self { log_buffer, other_buffer }
    }

    /// The sizes for a disk of `capacity` bytes, within the memory limit of the control group.
    pub(super) fn within_memory_limit(capacity: u64) -> Self {
        let log_buffer_max = crate::cgroup::scaled(LOG_BUFFER_BYTES_MAX as usize) as u64;
        Self::of(capacity.min(log_buffer_max * LOG_BUFFER_SHARE))
    }

    /// The disk space needed to flush all write buffers. Writers leave it free, so that accepted
    /// data can always be flushed.
    pub(super) fn reserve(self) -> u64 {
        let others = (FAMILIES.len() as u64 - 1) * OTHER_BUFFERS;
        LOG_BUFFERS * self.log_buffer + others * self.other_buffer
    }

    /// The target size of a table file in bytes.
    pub(super) fn table(self) -> u64 {
        self.log_buffer
    }

    /// The database-wide options.
    pub(super) fn database(self) -> Options {
        let mut opts = Options::default();
        opts.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        opts.set_recycle_log_file_num(RECYCLED_LOGS);
        opts.set_track_and_verify_wals_in_manifest(true);
        opts.set_max_total_wal_size(UNFLUSHED_BUFFERS * self.log_buffer);
        opts.set_max_open_files(open_tables_max());
        opts.set_max_background_jobs(2);
        opts.set_bytes_per_sync(1 << 20);
        opts.set_wal_bytes_per_sync(1 << 20);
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
    pub(super) fn families(self) -> [ColumnFamilyDescriptor; 4] {
        [DEFAULT_COLUMN_FAMILY_NAME, LOG, STATE, METADATA]
            .map(|name| ColumnFamilyDescriptor::new(name, self.family(name)))
    }

    fn family(self, name: &str) -> Options {
        let mut blocks = BlockBasedOptions::default();
        blocks.set_block_size(64 << 10);
        blocks.set_format_version(5);
        // The C API has no setter for this option.
        let limit = format!("memtable_max_range_deletions={MEMTABLE_RANGE_DELETIONS_MAX}");
        let mut opts = Options::default().get_options_from_string(limit).expect("a known option");
        opts.set_block_based_table_factory(&blocks);
        opts.set_compression_type(DBCompressionType::Lz4);
        let (bytes, number) = match name {
            LOG => (self.log_buffer, LOG_BUFFERS),
            _ => (self.other_buffer, OTHER_BUFFERS),
        };
        opts.set_write_buffer_size(bytes as usize);
        opts.set_max_write_buffer_number(number as i32);
        // Keep each compaction within the reserve. A table that takes a large part of the disk
        // could never be compacted, and would rarely be deleted as a whole.
        opts.set_target_file_size_base(self.table());
        opts.set_max_bytes_for_level_base(LOG_BUFFERS * self.table());
        opts.set_max_compaction_bytes(2 * LOG_BUFFERS * self.table());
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
        for capacity in [64 << 20, 1 << 30, 1 << 34, 1 << 43] {
            let reserve = BufferSizes::of(capacity).reserve();
            assert!(reserve <= capacity / 6, "{reserve} of {capacity}");
        }
        assert_eq!(BufferSizes::of(1 << 43).reserve(), (4 * 64 + 4 * 8) << 20);
    }
}
