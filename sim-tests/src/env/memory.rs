//! The memory of a simulated machine: the gauge of its process, and the pressure on it.
//!
//! A simulation does not measure memory. A fault sets the use that the gauge shows, and it outlasts
//! a restart, as if the state that the new process loads were its cause.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::tasks::PageStore;
use sprawl_core::testing::MemoryPages;
use sprawl_io::memory::{Charge, Gauge, Pressure, Saving, TASK_TABLES, table_allowance};

use crate::invariants::Findings;
use crate::invariants::memory::check_savings;
use crate::plan::MemoryLevel;
use crate::time::elapsed;

/// The memory of one machine, over all its processes. Clones share the state.
#[derive(Clone)]
pub(crate) struct SimMemory {
    /// Without a limit, the use is not measured.
    limit: Option<usize>,
    findings: Findings,
    inner: Arc<Mutex<Inner>>,
}

struct Inner {
    gauge: Option<Arc<Gauge>>,
    pressure: Pressure,
    changed_at: Duration,
    /// The number of faults and healings so far. Each replaces the earlier ones.
    changes: u64,
    starts: u64,
    savings: BTreeMap<Saving, u64>,
}

/// The scratch space of a process's task tables. It follows the gauge as the real one does.
#[derive(Debug)]
pub(crate) struct MeteredPages {
    pages: MemoryPages,
    tables: Mutex<Charge>,
}

impl SimMemory {
    pub(crate) fn new(limit: Option<usize>, findings: Findings) -> Self {
        let inner = Inner {
            gauge: None,
            pressure: Pressure::Normal,
            changed_at: Duration::ZERO,
            changes: 0,
            starts: 0,
            savings: BTreeMap::new(),
        };
        Self { limit, findings, inner: Arc::new(Mutex::new(inner)) }
    }

    /// Gives a new gauge to the process that calls this.
    pub(crate) fn on_start(&self) {
        let mut inner = self.audited();
        inner.gauge = Some(Gauge::install(self.limit.unwrap_or(usize::MAX)));
        inner.starts += 1;
        self.measure(&inner);
    }

    /// Puts the machine under pressure for a time. Returns `None` if it has no limit.
    pub(crate) fn press(&self, level: MemoryLevel, duration: Duration) -> Option<()> {
        self.limit?;
        let change = self.set(match level {
            MemoryLevel::High => Pressure::High,
            MemoryLevel::Exhausted => Pressure::Exhausted,
        });
        let memory = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(duration).await;
            if memory.lock().changes == change {
                memory.heal();
            }
        });
        Some(())
    }

    pub(crate) fn heal(&self) {
        self.set(Pressure::Normal);
    }

    pub(crate) fn pressure(&self) -> Pressure {
        self.lock().pressure
    }

    /// Returns the pressure if it has been the same since before `time`.
    pub(crate) fn steady_since(&self, time: Duration) -> Option<Pressure> {
        let inner = self.lock();
        (inner.changed_at < time).then_some(inner.pressure)
    }

    /// Returns the number of processes that have started.
    pub(crate) fn starts(&self) -> u64 {
        self.lock().starts
    }

    /// Checks the latest savings. Each start and each change of the pressure does that too.
    pub(crate) fn audit(&self) {
        drop(self.audited());
    }

    /// Returns how often the machine's processes have made each saving.
    pub(crate) fn savings(&self) -> BTreeMap<Saving, u64> {
        self.audited().savings.clone()
    }

    /// Sets the pressure, and returns the number of this change.
    fn set(&self, pressure: Pressure) -> u64 {
        let mut inner = self.audited();
        if inner.pressure != pressure {
            inner.pressure = pressure;
            inner.changed_at = elapsed();
        }
        inner.changes += 1;
        self.measure(&inner);
        inner.changes
    }

    /// Shows a use just below or above the documented thresholds of 75 % and 90 %.
    fn measure(&self, inner: &Inner) {
        let (Some(gauge), Some(limit)) = (&inner.gauge, self.limit) else { return };
        let permille = match inner.pressure {
            Pressure::Normal => 749,
            Pressure::High if inner.changes.is_multiple_of(2) => 751,
            Pressure::High => 899,
            Pressure::Exhausted => 901,
        };
        gauge.set_used(limit * permille / 1_000);
    }

    /// Locks the state, after checking the new savings against the pressure that has held.
    fn audited(&self) -> MutexGuard<'_, Inner> {
        let mut inner = self.lock();
        let savings = inner.gauge.as_ref().map(|gauge| gauge.take_savings()).unwrap_or_default();
        check_savings(&savings, inner.pressure, inner.changed_at, &self.findings);
        for (saving, times) in savings {
            *inner.savings.entry(saving).or_default() += times;
        }
        inner
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl MeteredPages {
    /// Returns an empty store for the process that calls this.
    pub(crate) fn new() -> Self {
        Self { pages: MemoryPages::default(), tables: Mutex::new(TASK_TABLES.charge(0)) }
    }
}

impl PageStore for MeteredPages {
    fn write(&self, page: &[u8]) -> Option<u64> {
        self.pages.write(page)
    }

    fn read(&self, address: u64) -> Option<Bytes> {
        self.pages.read(address)
    }

    fn free(&self, address: u64) {
        self.pages.free(address);
    }

    fn allowance(&self, wanted: usize) -> usize {
        table_allowance(wanted)
    }

    fn on_table_resized(&self, before: usize, after: usize) {
        let mut tables = self.tables.lock().unwrap_or_else(PoisonError::into_inner);
        let bytes = tables.bytes() - before + after;
        tables.set(bytes);
    }
}

#[cfg(test)]
mod tests {
    use madsim::runtime::{Handle, Runtime};
    use sprawl_io::memory::{READS, pressure};

    use super::*;
    use crate::worlds::on_new_thread;

    #[test]
    fn machines_and_their_processes_have_separate_gauges() {
        on_new_thread(|| Runtime::new().block_on(press_one_of_two_machines()));
    }

    async fn press_one_of_two_machines() {
        let nodes = [(); 2].map(|()| Handle::current().create_node().build());
        let memories = [(); 2].map(|()| SimMemory::new(Some(1 << 30), Findings::default()));
        let start = async |at: usize| {
            let memory = memories[at].clone();
            let started = nodes[at].spawn(async move {
                memory.on_start();
                READS.charge(10 + at)
            });
            started.await.expect("the node runs")
        };
        let read = async |at: usize| {
            nodes[at].spawn(async { (pressure(), READS.bytes()) }).await.expect("the node runs")
        };
        let first = start(0).await;
        let _second = start(1).await;
        memories[0].press(MemoryLevel::Exhausted, Duration::from_secs(1));
        assert_eq!(read(0).await, (Pressure::Exhausted, 10));
        assert_eq!(read(1).await, (Pressure::Normal, 11));

        let _restarted = start(0).await;
        drop(first);
        assert_eq!(read(0).await, (Pressure::Exhausted, 10));
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(read(0).await, (Pressure::Normal, 10));
    }
}
