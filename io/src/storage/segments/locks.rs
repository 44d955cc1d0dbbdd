//! Takes the store's locks. A simulator may switch to another of its threads before each.

use std::sync::{Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
#[cfg(madsim)]
use std::sync::{OnceLock, TryLockError};

/// Runs other simulated threads until its argument reports that a lock is free.
#[cfg(madsim)]
pub type LockScheduler = fn(&dyn Fn() -> bool);

#[cfg(madsim)]
static SCHEDULER: OnceLock<LockScheduler> = OnceLock::new();

/// Sets the function that all stores call before they take a lock. Only the first call has effect.
///
/// Simulated threads share one real thread, which must never block.
#[cfg(madsim)]
pub fn set_lock_scheduler(scheduler: LockScheduler) {
    SCHEDULER.get_or_init(|| scheduler);
}

#[cfg(madsim)]
fn schedule<G>(try_lock: impl Fn() -> Result<G, TryLockError<G>>) {
    if let Some(scheduler) = SCHEDULER.get() {
        scheduler(&|| !matches!(try_lock(), Err(TryLockError::WouldBlock)));
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    #[cfg(madsim)]
    schedule(|| mutex.try_lock());
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn lock_shared<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    #[cfg(madsim)]
    schedule(|| lock.try_read());
    lock.read().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn lock_exclusive<T>(lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    #[cfg(madsim)]
    schedule(|| lock.try_write());
    lock.write().unwrap_or_else(PoisonError::into_inner)
}
