//! How the database is set up, and how much of the disk its buffers may count on.
//!
//! Sizes follow the disk, so that a node also works on a small one.

use rocksdb::{
    BlockBasedOptions, ColumnFamilyDescriptor, DBCompressionType, DBRecoveryMode,
    DEFAULT_COLUMN_FAMILY_NAME, Options,
};
use rustix::process::{Resource, getrlimit};

/// The column family of entries: partition ‖ index, big-endian → entry.
pub(super) const LOG: &str = "log";
/// The column family of states: partition → state, empty while there are only entries.
pub(super) const STATE: &str = "state";
/// The column family of the metadata log: change → bytes, and the cells beside it.
pub(super) const METADATA: &str = "metadata";
/// All of them.
pub(super) const FAMILIES: [&str; 3] = [LOG, STATE, METADATA];

/// How many write buffers the log has: one takes writes while the others are flushed.
const LOG_BUFFERS: u64 = 4;
/// The largest write buffer of the log, in bytes.
const LOG_BUFFER_BYTES_MAX: u64 = 64 << 20;
/// The smallest write buffer of any family, in bytes.
const BUFFER_BYTES_MIN: u64 = 1 << 20;
/// A write buffer of the log takes at most this part of the disk.
const LOG_BUFFER_SHARE: u64 = 128;
/// How many write buffers each other family has, and how much smaller they are.
const OTHER_BUFFERS: u64 = 2;
const OTHER_BUFFER_SHARE: u64 = 8;
/// How many files of the write-ahead log are kept to be overwritten. Overwriting is worth 1.4–1.9
/// times the speed of growing a file, and only `PointInTime` recovery keeps it on:
/// docs/adr/0003-wal-recovery-mode.md.
const RECYCLED_LOGS: usize = 4;
/// After how many write buffers of the log what the other families hold is flushed too: until then
/// it keeps the files of the write-ahead log from being overwritten.
const UNFLUSHED_BUFFERS: u64 = 2;
/// How many tables a look for reading only holds open at once.
const LOOK_TABLES_MAX: i32 = 64;
/// The most tables that are open at once. Others are opened on demand.
const OPEN_TABLES_MAX: u64 = 8_192;
/// Tables take at most a quarter of the process's file descriptors.
const DESCRIPTOR_SHARE: u64 = 4;
/// The number of range deletions at which a memtable is flushed. Overlapping deletions take
/// quadratic time and memory within one memtable. The limit also holds while the write-ahead log is
/// replayed, so a log that is full of them still opens.
const MEMTABLE_RANGE_DELETIONS_MAX: u32 = 500;

/// The sizes that fit one disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    log_buffer: u64,
    other_buffer: u64,
}

impl Sizes {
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

    /// What all buffers together take on the disk when they are flushed: so much is left free by
    /// those who write, so that what was taken on can always be put down.
    pub(super) fn reserve(self) -> u64 {
        let others = (FAMILIES.len() as u64 - 1) * OTHER_BUFFERS;
        LOG_BUFFERS * self.log_buffer + others * self.other_buffer
    }

    /// How many bytes a table has, about.
    pub(super) fn table(self) -> u64 {
        self.log_buffer
    }

    /// The options of the whole database.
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
        // The database's own log says what it did; a few files of it are enough.
        opts.set_keep_log_file_num(3);
        opts.set_max_log_file_size(4 << 20);
        opts
    }

    /// The options for a look at a database that changes nothing.
    pub(super) fn look(self) -> Options {
        let mut opts = self.database();
        opts.set_max_open_files(LOOK_TABLES_MAX.min(open_tables_max()));
        opts.set_skip_stats_update_on_db_open(true);
        opts
    }

    /// The column families with their options. The default one is not used; but once RocksDB has
    /// found the disk full, it rewrites nothing until the largest buffer of any family has room.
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
        // What is rewritten at a time has room in what is left free; a table that is a large part
        // of the disk would never be, and is seldom all deleted.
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
    fn the_reserve_fits_small_disks_and_large_ones() {
        for capacity in [64 << 20, 1 << 30, 1 << 34, 1 << 43] {
            let reserve = Sizes::of(capacity).reserve();
            assert!(reserve <= capacity / 6, "{reserve} of {capacity}");
        }
        assert_eq!(Sizes::of(1 << 43).reserve(), (4 * 64 + 4 * 8) << 20);
    }
}
