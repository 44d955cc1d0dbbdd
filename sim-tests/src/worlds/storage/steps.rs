//! The operations and faults of a running store.

use std::sync::Arc;

use sprawl_io::storage::CommitError;
use sprawl_io::storage::segments::SegmentStore;

use super::concurrency::{APPEND, CLEAN, COMPARE, DELETE, FLUSH, Process, READ, SYNC, SYNC_MARKER};
use super::reads::{check_sample, read_all};
use super::workload::describe;
use super::{StorageEvent, World};
use crate::env::volume::VolumeFault;
use crate::plan::SimRng;

impl World {
    /// Starts one random operation, or schedules a fault.
    pub(super) fn step(&self, process: &mut Process, store: &Arc<SegmentStore>) {
        if self.percent(12) {
            self.volume.set_free_bytes(None);
        }
        if std::mem::take(&mut self.state().is_comparison_due) {
            process.start(COMPARE, store);
        }
        match self.range(0, 99) {
            0..=41 => process.start(APPEND, store),
            42..=47 => process.start(DELETE, store),
            48..=58 => process.start(SYNC, store),
            59..=60 => process.start(SYNC_MARKER, store),
            61..=64 => process.start(FLUSH, store),
            65..=73 => process.start(CLEAN, store),
            74..=88 => process.start(READ, store),
            89..=90 => self.fill_disk(),
            91..=98 => self.arm(25),
            _ => {
                process.join();
                if !self.is_stopped() && !self.has_violation() {
                    self.reclaim_all(store);
                }
            }
        }
    }

    pub(super) fn write(&self, store: &SegmentStore, deletes: bool) {
        // A node writes nothing after a failed write, which may or may not have taken effect.
        if self.is_stopped() {
            return;
        }
        let batch = {
            let mut guard = self.state();
            let state = &mut *guard;
            let batch = state.workload.batch(state.history.current(), deletes);
            state.history.begin_write(&batch);
            batch
        };
        self.log(|| describe(&batch));
        match store.write(&batch) {
            Ok(()) => self.count(StorageEvent::Write),
            Err(CommitError::NoSpace) => {
                self.count(StorageEvent::RejectedWrite);
                self.state().history.on_rejected();
                if let Err(detail) = self.compare_all(store) {
                    self.findings.violated("RejectedBatchHasNoEffect", detail);
                }
                return;
            }
            // Recovery may still find the batch.
            Err(CommitError::Failed(reason)) => self.on_failure(&reason),
        }
        self.state().history.on_written();
    }

    pub(super) fn sync(&self, store: &SegmentStore) {
        let written = self.state().history.version();
        self.log(|| format!("sync of version {written}"));
        match store.sync() {
            Ok(()) => self.state().history.on_synced(written),
            Err(CommitError::NoSpace) => {
                let detail = "a failed sync was reported as a full disk".to_owned();
                self.findings.violated("StoreMatchesModel", detail);
            }
            Err(CommitError::Failed(reason)) => self.on_failure(&reason),
        }
    }

    /// No write depends on the marker, so a node continues after an error.
    pub(super) fn sync_marker(&self, store: &SegmentStore) {
        let result = store.sync_marker();
        self.log(|| format!("sync of the marker: {result:?}"));
    }

    pub(super) fn flush(&self, store: &SegmentStore) {
        self.count(StorageEvent::Flush);
        self.on_background_result(store.flush());
    }

    /// Handles the result of a flush, or of a pass of the cleaner.
    pub(super) fn on_background_result(&self, result: Result<(), CommitError>) {
        match result {
            Ok(()) => {}
            Err(CommitError::NoSpace) => self.count(StorageEvent::RejectedFlush),
            Err(CommitError::Failed(reason)) => self.on_failure(&reason),
        }
    }

    /// Compares the store's whole content with the model. No write may run meanwhile.
    pub(super) fn compare_all(&self, store: &SegmentStore) -> Result<(), String> {
        self.unless_stopped(|| self.model().compare(&read_all(store)?))
    }

    /// Schedules a fault. A crash strikes within `passes_max` operations.
    pub(super) fn arm(&self, passes_max: u64) {
        if !self.plan.interrupts_operations {
            return;
        }
        let (fault, passes) = match self.range(0, 9) {
            0..=4 => (VolumeFault::Crash, self.range(0, passes_max)),
            5..=6 => (VolumeFault::CrashAtCommit, self.range(0, 1)),
            _ => (VolumeFault::FailedSync, self.range(0, 2)),
        };
        self.log(|| format!("{fault:?} after {passes} operations"));
        self.volume.arm(fault, passes);
    }

    pub(super) fn fill_disk(&self) {
        if !self.plan.fills_disk {
            return;
        }
        let free = self.range(0, 1_500);
        self.log(|| format!("{free} bytes are free"));
        self.volume.set_free_bytes(Some(free));
    }

    pub(super) fn read(&self, store: &SegmentStore) {
        let mut rng = SimRng::new(self.range(0, 1 << 60), 0);
        let first = self.state().history.version();
        let versions = || self.state().history.versions_from(first);
        let result = self.unless_stopped(|| check_sample(store, &versions, &mut rng));
        if let Err(detail) = result {
            self.findings.violated("StoreMatchesModel", detail);
        }
    }

    fn on_failure(&self, reason: &str) {
        self.log(|| format!("failed: {reason}"));
        self.state().has_failed = true;
        if self.volume.struck().is_none() {
            self.findings
                .violated("StoreMatchesModel", format!("failed without a fault: {reason}"));
        }
    }

    /// Runs a check. It passes if the process has stopped, or stops during the check.
    fn unless_stopped(&self, check: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
        if self.is_stopped() {
            return Ok(());
        }
        let result = check();
        if self.is_stopped() { Ok(()) } else { result }
    }
}
