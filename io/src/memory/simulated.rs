//! The gauges of simulated processes.
//!
//! All processes of a simulation run on its thread, so a thread-local finds the gauge by the
//! machine of the running task. A new process replaces its predecessor's gauge. The charges of the
//! killed one keep the old gauge, however late the runtime drops them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use madsim::task::NodeId;

use super::{Gauge, Saving};

pub(super) type GaugeRef = Arc<Gauge>;

std::thread_local! {
    static GAUGES: RefCell<BTreeMap<NodeId, GaugeRef>> = const { RefCell::new(BTreeMap::new()) };
    /// The gauge of code that runs in no node's process. It has no limit.
    static OUTSIDE: GaugeRef = Arc::new(Gauge::new());
}

/// How often a process has made each saving.
#[derive(Debug)]
pub(super) struct Tally(Mutex<BTreeMap<Saving, u64>>);

/// Returns a size that applies under pressure. It shrinks with the limit, because the workloads of
/// a simulation are too small to exceed it otherwise.
pub fn reduced(size: usize) -> usize {
    super::scaled(size).max(1)
}

/// Counts a saving of the running process.
pub fn note(saving: Saving) {
    *gauge().tally.lock().entry(saving).or_default() += 1;
}

impl Gauge {
    /// Gives the machine of the running task a new gauge, with a limit in bytes.
    pub fn install(limit: usize) -> Arc<Self> {
        let gauge = Arc::new(Self::new());
        gauge.limit.store(limit, Ordering::Relaxed);
        GAUGES.with_borrow_mut(|all| all.insert(madsim::plugin::node(), gauge.clone()));
        gauge
    }

    /// Returns how often the process has made each saving since the previous call.
    pub fn take_savings(&self) -> BTreeMap<Saving, u64> {
        std::mem::take(&mut self.tally.lock())
    }
}

impl Tally {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Saving, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn gauge() -> GaugeRef {
    let own = GAUGES.with_borrow(|all| {
        // A thread without gauges may have no runtime to ask.
        if all.is_empty() { None } else { all.get(&madsim::plugin::node()).cloned() }
    });
    own.unwrap_or_else(|| OUTSIDE.with(Arc::clone))
}

pub(super) fn initial_limit() -> usize {
    usize::MAX
}
