//! Limits the disk reads that run at once, by the memory of the node.
//!
//! A read returns at least one message, however few bytes it was granted. Hundreds of queued reads
//! of large messages would fill the memory before a busy node looks at the first result.

use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;

use crate::memory::{self, Pressure, Saving};

/// Under exhaustion, each turn reads this fraction of the limit per second.
const RATE_DIVISOR: usize = 256;
const PRESSURE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The permission to run one read.
pub(super) struct ReadTurn {
    _running: Option<OwnedSemaphorePermit>,
    _reduced: Option<OwnedSemaphorePermit>,
}

impl ReadTurn {
    /// Waits for a turn. A process that is not measured never waits.
    pub(super) async fn take() -> Self {
        let mut running = None;
        if memory::used().is_some() {
            running = memory::read_turns(|turns| &turns.running).acquire_owned().await.ok();
        }
        let mut reduced = None;
        if memory::pressure() > Pressure::Normal {
            reduced = memory::read_turns(|turns| &turns.reduced).acquire_owned().await.ok();
        }
        Self { _running: running, _reduced: reduced }
    }

    /// Ends the turn of a read that has returned `bytes`.
    pub(super) async fn end(self, bytes: usize) {
        if memory::pressure() != Pressure::Exhausted {
            return;
        }
        memory::note(Saving::DiskReadPaced);
        let rate = memory::limit() / RATE_DIVISOR;
        let mut pause = Duration::from_secs_f64(bytes as f64 / rate as f64);
        // The pause after a large message lasts many seconds, and must not outlast the exhaustion.
        while !pause.is_zero() && memory::pressure() == Pressure::Exhausted {
            tokio::time::sleep(pause.min(PRESSURE_CHECK_INTERVAL)).await;
            pause = pause.saturating_sub(PRESSURE_CHECK_INTERVAL);
        }
    }
}
