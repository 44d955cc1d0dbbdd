//! The memory limit of this process, the sizes that follow from it, and the measured use.
//!
//! A process has one [`Gauge`], as it has one resident memory. A simulation gives each of its
//! processes its own, and the functions here use that of the process whose task is running.

#[cfg(madsim)]
mod simulated;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

#[cfg(madsim)]
use simulated::{GaugeRef, gauge, initial_limit};
#[cfg(madsim)]
pub use simulated::{note, reduced};
use tokio::sync::Semaphore;

/// The use, in percent of the limit, from which the pressure is high.
pub const HIGH_PERCENT: usize = 75;
/// The same for exhaustion. The rest is for the program's code and for work in progress.
const EXHAUSTED_PERCENT: usize = 90;
/// The size of a read that is allowed however many others are in progress.
const READ_BYTES_MIN: usize = 128 << 10;
/// A [`Meter`] has this fraction of the limit.
const SHARE_DIVISOR: usize = 8;
/// One read gets at most this fraction of what is free, so that reads shrink gradually.
const GRANT_DIVISOR: usize = 16;
/// While all tables together exceed their share of the memory, each keeps this fraction.
const CROWDED_DIVISOR: usize = 32;
/// The smallest memory limit at which buffers keep their full default sizes.
const FULL_SIZE_LIMIT: u64 = 2 << 30;
/// The number of disk reads that run at once with ample memory, and under pressure.
const RUNNING_READS_MAX: usize = 32;
const REDUCED_READS_MAX: usize = 2;

/// The bytes that the reads in progress may return, from the disk or the object store.
pub const READS: Meter = Meter(0);
/// The cached pages and buffered writes of the tables of coordinators and jobs.
pub const TASK_TABLES: Meter = Meter(1);
/// The frames in the queues from other nodes.
pub const PEER_INBOXES: Meter = Meter(2);
/// The frames in the queues to other nodes.
pub const PEER_OUTBOXES: Meter = Meter(3);
/// The room for the transfers of a backup or a restore, and the partition states of a backup.
pub const BACKUPS: Meter = Meter(4);
/// The batches of connectors.
pub const CONNECTORS: Meter = Meter(5);
/// The bytes that the fetches of mirrors may return, and the pages that are not stored yet.
pub const MIRRORS: Meter = Meter(6);
/// The state and the results of running SQL queries.
pub const QUERIES: Meter = Meter(7);
/// The number of meters above.
const METERS: usize = QUERIES.0 + 1;

/// The memory of one process: its limit, its measured use, and the totals of its meters.
#[derive(Debug)]
pub struct Gauge {
    limit: LazyLock<AtomicUsize>,
    used: AtomicUsize,
    meters: [AtomicUsize; METERS],
    read_turns: LazyLock<ReadTurns>,
    #[cfg(madsim)]
    tally: simulated::Tally,
}

/// One permit for each disk read that may run: with ample memory, and under pressure.
#[derive(Debug)]
pub(crate) struct ReadTurns {
    pub(crate) running: Arc<Semaphore>,
    pub(crate) reduced: Arc<Semaphore>,
}

/// The measured use in relation to the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    /// All work is accepted.
    Normal,
    /// Work that would take memory for a long time is rejected.
    High,
    /// Publishes are rejected too, and reads are slowed down.
    Exhausted,
}

/// A node's reactions to a lack of memory. Only a simulation counts these.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Saving {
    /// A new topic, subscription, group, job or query is rejected.
    StateRejected,
    /// A publish is rejected.
    PublishRejected,
    /// A fetch or pull is rejected before it reads.
    ReadRejected,
    /// Messages that were read are not sent.
    ResponseWithheld,
    /// A running query is ended.
    QueryEnded,
    /// A new MQTT connection waits.
    MqttConnectionDelayed,
    /// A message does not fit in the reduced queue of an MQTT connection.
    MqttQueueShrunk,
    /// A read from storage gets fewer bytes than it wants.
    ReadShrunk,
    /// The same for a batch of a sink or a fetch of a mirror.
    BatchShrunk,
    /// A task's table keeps less in memory.
    TableShrunk,
    /// A disk read keeps its turn for a while.
    DiskReadPaced,
    /// A job waits before it fetches.
    JobFetchDelayed,
}

/// The total size of buffers that many owners hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meter(usize);

/// The bytes of one owner. They count towards a [`Meter`] until this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Charge {
    gauge: GaugeRef,
    meter: Meter,
    bytes: usize,
}

/// Sets the limit in bytes. Buffers that already exist keep their sizes.
pub fn set_limit(bytes: usize) {
    gauge().limit.store(bytes, Ordering::Relaxed);
}

/// Returns the limit in bytes.
pub fn limit() -> usize {
    gauge().limit()
}

/// Returns the share of one [`Meter`] in bytes.
pub fn share() -> usize {
    limit() / SHARE_DIVISOR
}

/// Records a measurement of the process's memory.
pub fn set_used(bytes: usize) {
    gauge().set_used(bytes);
}

/// Returns the latest measurement in bytes, if the process is measured.
pub fn used() -> Option<usize> {
    gauge().used()
}

/// Returns the pressure at the latest measurement.
pub fn pressure() -> Pressure {
    gauge().pressure()
}

/// Scales a default size down in proportion to a limit below 2 GiB.
pub fn scaled(default: usize) -> usize {
    scale(default, Some(limit() as u64))
}

/// Returns a size that applies under pressure. Only a simulation scales it.
#[cfg(not(madsim))]
#[inline]
pub const fn reduced(size: usize) -> usize {
    size
}

/// Does nothing outside a simulation.
#[cfg(not(madsim))]
#[inline]
pub const fn note(_: Saving) {}

/// Returns the part of `wanted` bytes that one table of a task may now keep in memory.
pub fn table_allowance(wanted: usize) -> usize {
    let allowed = scaled(wanted);
    if TASK_TABLES.free() > 0 {
        return allowed;
    }
    note(Saving::TableShrunk);
    allowed / CROWDED_DIVISOR
}

/// Like [`scaled`], for another limit than that of this process.
pub fn scale(bytes: usize, limit: Option<u64>) -> usize {
    let limit = limit.map_or(FULL_SIZE_LIMIT, |limit| limit.min(FULL_SIZE_LIMIT));
    (bytes as u128 * u128::from(limit) / u128::from(FULL_SIZE_LIMIT)) as usize
}

/// Returns one of the semaphores that limit the disk reads.
pub(crate) fn read_turns(select: fn(&ReadTurns) -> &Arc<Semaphore>) -> Arc<Semaphore> {
    select(&gauge().read_turns).clone()
}

impl Gauge {
    const fn new() -> Self {
        Self {
            limit: LazyLock::new(|| AtomicUsize::new(initial_limit())),
            used: AtomicUsize::new(0),
            meters: [const { AtomicUsize::new(0) }; METERS],
            read_turns: LazyLock::new(ReadTurns::new),
            #[cfg(madsim)]
            tally: simulated::Tally::new(),
        }
    }

    /// Records a measurement of the process's memory.
    pub fn set_used(&self, bytes: usize) {
        self.used.store(bytes, Ordering::Relaxed);
    }

    /// Returns the pressure at the latest measurement.
    fn pressure(&self) -> Pressure {
        self.used().map_or(Pressure::Normal, |used| Pressure::of(used, self.limit()))
    }

    /// Returns the total of a meter in bytes.
    fn bytes_of(&self, meter: Meter) -> usize {
        self.meters[meter.0].load(Ordering::Relaxed)
    }

    /// Records that the size of one owner in a meter has changed.
    fn replace(&self, meter: Meter, before: usize, after: usize) {
        // The addition wraps too, so this subtracts if the size has shrunk.
        self.meters[meter.0].fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
    }

    fn limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }

    fn used(&self) -> Option<usize> {
        Some(self.used.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }
}

impl ReadTurns {
    fn new() -> Self {
        let running = scaled(RUNNING_READS_MAX).max(REDUCED_READS_MAX);
        Self {
            running: Arc::new(Semaphore::new(running)),
            reduced: Arc::new(Semaphore::new(REDUCED_READS_MAX)),
        }
    }
}

impl Pressure {
    /// Returns the name that the API uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Normal => "normal",
            Self::High => "high",
            Self::Exhausted => "exhausted",
        }
    }

    fn of(used: usize, limit: usize) -> Self {
        if used >= limit / 100 * EXHAUSTED_PERCENT {
            Self::Exhausted
        } else if used >= limit / 100 * HIGH_PERCENT {
            Self::High
        } else {
            Self::Normal
        }
    }
}

impl Meter {
    /// Returns the total in bytes.
    pub fn bytes(self) -> usize {
        gauge().bytes_of(self)
    }

    /// Counts bytes that are in memory already.
    pub fn charge(self, bytes: usize) -> Charge {
        let gauge = gauge();
        gauge.replace(self, 0, bytes);
        Charge { gauge, meter: self, bytes }
    }

    /// Grants up to `wanted` bytes for a read. A read never waits, because the other owners may
    /// wait for a slow store.
    pub fn grant(self, wanted: usize) -> Charge {
        let free = self.free();
        let granted = wanted.min(reduced(READ_BYTES_MIN).max(free / GRANT_DIVISOR));
        if free == 0 && granted < wanted {
            note(if self == READS { Saving::ReadShrunk } else { Saving::BatchShrunk });
        }
        self.charge(granted)
    }

    /// Records that one owner's size has changed.
    #[cfg(not(madsim))]
    pub(crate) fn replace(self, before: usize, after: usize) {
        gauge().replace(self, before, after);
    }

    /// Returns the unused part of the meter's share. Under pressure there is none.
    fn free(self) -> usize {
        if pressure() > Pressure::Normal {
            return 0;
        }
        share().saturating_sub(self.bytes())
    }
}

impl Charge {
    /// Returns the size in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Records the owner's new size in bytes.
    pub fn set(&mut self, bytes: usize) {
        self.gauge.replace(self.meter, self.bytes, bytes);
        self.bytes = bytes;
    }

    /// Returns the size of all owners in the same meter, in bytes.
    pub(crate) fn meter_bytes(&self) -> usize {
        self.gauge.bytes_of(self.meter)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(not(madsim))]
type GaugeRef = &'static Gauge;

#[cfg(not(madsim))]
#[inline]
fn gauge() -> GaugeRef {
    static GAUGE: Gauge = Gauge::new();
    &GAUGE
}

#[cfg(not(madsim))]
fn initial_limit() -> usize {
    crate::cgroup::memory().map_or(usize::MAX, |memory| memory.limit as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_shrink_only_below_two_gibibytes() {
        let limits = [None, Some(8 << 30), Some(256 << 20)];
        assert_eq!(limits.map(|limit| scale(64 << 20, limit)), [64 << 20, 64 << 20, 8 << 20]);
    }

    #[test]
    fn pressure_rises_at_three_quarters_and_nine_tenths() {
        let found = [749, 750, 899, 900].map(|used| Pressure::of(used, 1_000).as_str());
        assert_eq!(found, ["normal", "high", "high", "exhausted"]);
        assert_eq!(Pressure::of(1 << 40, usize::MAX), Pressure::Normal);
    }

    #[test]
    fn meter_follows_owners_that_grow_and_shrink() {
        let gauge = Gauge::new();
        gauge.replace(READS, 0, 70);
        gauge.replace(READS, 0, 5);
        gauge.replace(READS, 70, 20);
        assert_eq!([gauge.bytes_of(READS), gauge.bytes_of(QUERIES)], [25, 0]);
    }

    #[test]
    fn full_share_still_grants_a_small_read_and_drops_release_everything() {
        let mut held = MIRRORS.charge(1);
        held.set(limit() / SHARE_DIVISOR);
        assert_eq!(MIRRORS.grant(8 << 20).bytes(), READ_BYTES_MIN);
        assert_eq!(MIRRORS.grant(10).bytes(), 10);
        drop(held);
        assert_eq!(MIRRORS.bytes(), 0);
    }
}
