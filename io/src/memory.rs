//! The memory limit of this process, the sizes that follow from it, and the measured use.
//!
//! The state is global, as the resident memory is. A simulation has no limit and measures nothing,
//! so there every size keeps its default and the pressure is always normal.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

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

/// The bytes that the reads in progress may return, from the disk or the object store.
pub static READS: Meter = Meter(AtomicUsize::new(0));
/// The cached pages and buffered writes of the tables of coordinators and jobs.
pub static TASK_TABLES: Meter = Meter(AtomicUsize::new(0));
/// The frames in the queues from other nodes.
pub static PEER_INBOXES: Meter = Meter(AtomicUsize::new(0));
/// The frames in the queues to other nodes.
pub static PEER_OUTBOXES: Meter = Meter(AtomicUsize::new(0));
/// The room for the transfers of a backup or a restore, and the partition states of a backup.
pub static BACKUPS: Meter = Meter(AtomicUsize::new(0));
/// The batches of connectors.
pub static CONNECTORS: Meter = Meter(AtomicUsize::new(0));
/// The bytes that the fetches of mirrors may return, and the pages that are not stored yet.
pub static MIRRORS: Meter = Meter(AtomicUsize::new(0));
/// The state and the results of running SQL queries.
pub static QUERIES: Meter = Meter(AtomicUsize::new(0));

static LIMIT: LazyLock<AtomicUsize> = LazyLock::new(|| AtomicUsize::new(initial_limit()));
static USED: AtomicUsize = AtomicUsize::new(0);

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

/// The total size of buffers that many owners hold.
#[derive(Debug)]
pub struct Meter(AtomicUsize);

/// The bytes of one owner. They count towards a [`Meter`] until this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Charge {
    meter: &'static Meter,
    bytes: usize,
}

/// Sets the limit in bytes. Buffers that already exist keep their sizes.
pub fn set_limit(bytes: usize) {
    LIMIT.store(bytes, Ordering::Relaxed);
}

/// Returns the limit in bytes.
pub fn limit() -> usize {
    LIMIT.load(Ordering::Relaxed)
}

/// Returns the share of one [`Meter`] in bytes.
pub fn share() -> usize {
    limit() / SHARE_DIVISOR
}

/// Records a measurement of the process's memory.
pub fn set_used(bytes: usize) {
    USED.store(bytes, Ordering::Relaxed);
}

/// Returns the latest measurement in bytes, if the process is measured.
pub fn used() -> Option<usize> {
    Some(USED.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
}

/// Returns the pressure at the latest measurement.
pub fn pressure() -> Pressure {
    used().map_or(Pressure::Normal, |used| Pressure::of(used, limit()))
}

/// Scales a default size down in proportion to a limit below 2 GiB.
#[cfg(not(madsim))]
pub fn scaled(default: usize) -> usize {
    crate::cgroup::scale(default, Some(limit() as u64))
}

/// Returns the default size, because a simulation has no limit.
#[cfg(madsim)]
pub fn scaled(default: usize) -> usize {
    default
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
    pub fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Counts bytes that are in memory already.
    pub fn charge(&'static self, bytes: usize) -> Charge {
        self.replace(0, bytes);
        Charge { meter: self, bytes }
    }

    /// Grants up to `wanted` bytes for a read. A read never waits, because the other owners may
    /// wait for a slow store.
    pub fn grant(&'static self, wanted: usize) -> Charge {
        self.charge(wanted.min(READ_BYTES_MIN.max(self.free() / GRANT_DIVISOR)))
    }

    /// Returns the unused part of the meter's share. Under pressure there is none.
    pub(crate) fn free(&self) -> usize {
        if pressure() > Pressure::Normal {
            return 0;
        }
        share().saturating_sub(self.bytes())
    }

    /// Records that one owner's size has changed.
    pub(crate) fn replace(&self, before: usize, after: usize) {
        // The addition wraps too, so this subtracts if the size has shrunk.
        self.0.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
    }
}

impl Charge {
    /// Returns the size in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Records the owner's new size in bytes.
    pub fn set(&mut self, bytes: usize) {
        self.meter.replace(self.bytes, bytes);
        self.bytes = bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(not(madsim))]
fn initial_limit() -> usize {
    crate::cgroup::memory().map_or(usize::MAX, |memory| memory.limit as usize)
}

#[cfg(madsim)]
fn initial_limit() -> usize {
    usize::MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pressure_rises_at_three_quarters_and_nine_tenths() {
        let found = [749, 750, 899, 900].map(|used| Pressure::of(used, 1_000).as_str());
        assert_eq!(found, ["normal", "high", "high", "exhausted"]);
        assert_eq!(Pressure::of(1 << 40, usize::MAX), Pressure::Normal);
    }

    #[test]
    fn meter_follows_owners_that_grow_and_shrink() {
        let meter = Meter(AtomicUsize::new(0));
        meter.replace(0, 70);
        meter.replace(0, 5);
        meter.replace(70, 20);
        assert_eq!(meter.bytes(), 25);
    }

    #[test]
    fn full_share_still_grants_a_small_read_and_drops_release_everything() {
        static METER: Meter = Meter(AtomicUsize::new(0));
        let mut held = METER.charge(1);
        held.set(limit() / SHARE_DIVISOR);
        assert_eq!(METER.grant(8 << 20).bytes(), READ_BYTES_MIN);
        assert_eq!(METER.grant(10).bytes(), 10);
        drop(held);
        assert_eq!(METER.bytes(), 0);
    }
}
