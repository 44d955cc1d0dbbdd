//! Crashes, power losses, and the recovery from them.

use std::sync::Arc;

use sprawl_io::storage::OpenError;
use sprawl_io::storage::segments::SegmentStore;

use super::reads::read_all;
use super::{StorageEvent, World};
use crate::env::volume::VolumeFault;

impl World {
    /// Ends the process, and recovers the store. Returns `None` after a violation.
    pub(super) fn restart(&self) -> Option<Arc<SegmentStore>> {
        self.crash();
        match self.open_with_faults().and_then(|store| self.resume(store)) {
            Ok(store) => Some(store),
            Err(detail) => {
                self.findings.violated("RecoveryKeepsPrefix", detail);
                None
            }
        }
    }

    /// Ends the process, with or without a power loss.
    pub(super) fn crash(&self) {
        let fault = self.volume.struck();
        // The pages of a failed sync mislead recovery only while they stay in the cache.
        let loses_power =
            self.percent(if fault == Some(VolumeFault::FailedSync) { 20 } else { 65 });
        match fault {
            Some(VolumeFault::FailedSync) => self.count(StorageEvent::FailedSync),
            Some(VolumeFault::Crash | VolumeFault::CrashAtCommit) => {
                self.count(StorageEvent::CrashInOperation);
            }
            None => {}
        }
        self.count(if loses_power { StorageEvent::PowerLoss } else { StorageEvent::ProcessCrash });
        self.volume.restart(loses_power);
        self.state().has_failed = false;
    }

    /// Opens the store, and starts over whenever a fault interrupts that.
    pub(super) fn open_with_faults(&self) -> Result<SegmentStore, String> {
        loop {
            if self.percent(30) {
                self.arm(8);
            }
            let before = self.volume.last_log_file();
            let opened = self.open();
            self.volume.disarm();
            if self.volume.struck().is_none() {
                let lengths = before.zip(self.volume.last_log_file());
                if lengths.is_some_and(|(old, new)| old.0 == new.0 && new.1 < old.1) {
                    self.count(StorageEvent::TornFrameDropped);
                }
                return opened.map_err(|error| error.to_string());
            }
            drop(opened);
            self.count(StorageEvent::FaultDuringRecovery);
            self.crash();
        }
    }

    pub(super) fn open(&self) -> Result<SegmentStore, OpenError> {
        let volume = Arc::new(self.volume.clone());
        SegmentStore::open(volume.clone(), volume, self.options)
    }

    /// Checks the content of a recovered store, from which the run then continues.
    fn resume(&self, store: SegmentStore) -> Result<Arc<SegmentStore>, String> {
        let found = read_all(&store)?;
        let has_lost = self.state().history.on_recovered(found)?;
        if has_lost {
            self.count(StorageEvent::UnsyncedBatchLost);
        }
        Ok(Arc::new(store))
    }
}
