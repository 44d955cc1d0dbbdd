//! The room on the disk, from the findings of all writers. The worst finding counts.

use std::sync::{Arc, Mutex, PoisonError};

use sprawl_core::state_machine::DiskSpace;

use super::SpaceStatus;
use crate::sync::watch::{WatchReceiver, WatchSender};

/// Clones share the state.
#[derive(Clone)]
pub(super) struct Room {
    /// The latest finding of each stripe's writer.
    findings: Arc<Mutex<Vec<SpaceStatus>>>,
    worst: WatchSender<SpaceStatus>,
}

impl Room {
    pub(super) fn new(stripes: usize) -> Self {
        let findings = Arc::new(Mutex::new(vec![SpaceStatus::default(); stripes]));
        Self { findings, worst: WatchSender::new(SpaceStatus::default()) }
    }

    pub(super) fn subscribe(&self) -> WatchReceiver<SpaceStatus> {
        self.worst.subscribe()
    }

    pub(super) fn set(&self, stripe: usize, finding: SpaceStatus) {
        let mut findings = self.findings.lock().unwrap_or_else(PoisonError::into_inner);
        let before = worst_of(&findings);
        findings[stripe] = finding;
        let after = worst_of(&findings);
        self.worst.set(after);
        if after.space != before.space {
            match after.space {
                DiskSpace::Full => tracing::error!("disk is full; rejecting publishes"),
                DiskSpace::Free => tracing::info!("disk has free space again; accepting publishes"),
            }
        }
    }
}

fn worst_of(findings: &[SpaceStatus]) -> SpaceStatus {
    let is_full = findings.iter().any(|one| one.space == DiskSpace::Full);
    let takes_small_writes = |one: &SpaceStatus| one.space == DiskSpace::Free || one.has_reserve;
    SpaceStatus {
        space: if is_full { DiskSpace::Full } else { DiskSpace::Free },
        has_reserve: is_full && findings.iter().all(takes_small_writes),
        is_nearly_full: findings.iter().any(|one| one.is_nearly_full),
    }
}
