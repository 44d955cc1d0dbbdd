//! Limits the disk reads that run at once, by the memory of the node.
//!
//! A read returns at least one message, however few bytes it was granted. Hundreds of queued reads
//! of large messages would fill the memory before a busy node looks at the first result.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::memory::{self, Pressure};

/// The number of reads that run at once with ample memory, and under pressure.
const RUNNING_READS_MAX: usize = 32;
const REDUCED_READS_MAX: usize = 2;
/// Under exhaustion, each turn reads this fraction of the limit per second.
const RATE_DIVISOR: usize = 256;
const PRESSURE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

static RUNNING: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(memory::scaled(RUNNING_READS_MAX).max(REDUCED_READS_MAX)));
static REDUCED: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(REDUCED_READS_MAX));

/// The permission to run one read.
pub(super) struct ReadTurn {
    _running: Option<SemaphorePermit<'static>>,
    _reduced: Option<SemaphorePermit<'static>>,
}

impl ReadTurn {
    /// Waits for a turn. A process that is not measured, such as a simulation, never waits.
    pub(super) async fn take() -> Self {
        let is_measured = memory::used().is_some();
        let running = if is_measured { RUNNING.acquire().await.ok() } else { None };
        let is_short = memory::pressure() > Pressure::Normal;
        let reduced = if is_short { REDUCED.acquire().await.ok() } else { None };
        Self { _running: running, _reduced: reduced }
    }

    /// Ends the turn of a read that has returned `bytes`.
    pub(super) async fn end(self, bytes: usize) {
        if memory::pressure() != Pressure::Exhausted {
            return;
        }
        let rate = memory::limit() / RATE_DIVISOR;
        let mut pause = Duration::from_secs_f64(bytes as f64 / rate as f64);
        // The pause after a large message lasts many seconds, and must not outlast the exhaustion.
        while !pause.is_zero() && memory::pressure() == Pressure::Exhausted {
            tokio::time::sleep(pause.min(PRESSURE_CHECK_INTERVAL)).await;
            pause = pause.saturating_sub(PRESSURE_CHECK_INTERVAL);
        }
    }
}
