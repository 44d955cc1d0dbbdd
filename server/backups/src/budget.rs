//! Keeps the transfers of an operation within their share of the memory limit.
//!
//! An object is hashed and encrypted whole, so a transfer cannot shrink. It waits instead.

use sprawl_io::memory::{BACKUPS, Charge};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The copies of its data that a transfer holds, such as the plain and the encrypted one.
const COPIES: u64 = 2;

/// The memory for transfers. A node runs one operation at a time, so that one has the whole share.
pub(crate) struct TransferBudget {
    /// One permit for each free byte.
    free: Semaphore,
    share: u32,
}

/// The room for one transfer, until this is dropped.
#[must_use]
pub(crate) struct Reservation<'a> {
    _permit: SemaphorePermit<'a>,
    _charge: Charge,
}

impl TransferBudget {
    pub(crate) fn new(share: usize) -> Self {
        let share = u32::try_from(share).unwrap_or(u32::MAX);
        Self { free: Semaphore::new(share as usize), share }
    }

    /// Waits for room to transfer `bytes`. A transfer that exceeds the share runs alone.
    ///
    /// The caller must hold no other reservation, or it could wait for itself.
    pub(crate) async fn reserve(&self, bytes: u64) -> Reservation<'_> {
        let needed = u32::try_from(bytes.saturating_mul(COPIES)).unwrap_or(u32::MAX);
        let permit = self.free.acquire_many(needed.min(self.share)).await;
        let permit = permit.expect("the semaphore is never closed");
        Reservation { _permit: permit, _charge: BACKUPS.charge(needed as usize) }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn transfers_wait_for_room_and_an_oversized_one_runs_alone() {
        let budget = TransferBudget::new(100);
        let first = budget.reserve(30).now_or_never().expect("the budget is unused");
        assert!(budget.reserve(20).now_or_never().is_some());
        assert!(budget.reserve(21).now_or_never().is_none());
        assert!(budget.reserve(500).now_or_never().is_none());
        assert_eq!(BACKUPS.bytes(), 60);
        drop(first);

        let oversized = budget.reserve(500).now_or_never().expect("it is alone");
        assert!(budget.reserve(1).now_or_never().is_none());
        assert_eq!(BACKUPS.bytes(), 1_000);
        drop(oversized);
        assert_eq!(BACKUPS.bytes(), 0);
    }
}
