//! A watch channel with a deterministic wake order: senders set a value, and receivers observe it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use super::notify::{FifoNotify, Listener};

#[derive(Debug)]
struct Shared<T> {
    value: RwLock<T>,
    /// The number of changes so far. Incremented while `value` is locked.
    version: AtomicU64,
    changed: FifoNotify,
}

impl<T: Clone> Shared<T> {
    /// Returns the value and its version.
    fn get(&self) -> (T, u64) {
        let value = self.value.read().unwrap_or_else(PoisonError::into_inner);
        (value.clone(), self.version.load(Ordering::SeqCst))
    }
}

/// The sending half of a watch channel.
#[derive(Debug)]
pub(crate) struct WatchSender<T>(Arc<Shared<T>>);

/// The receiving half of a watch channel. A clone inherits the version that the original has seen.
#[derive(Debug)]
pub(crate) struct WatchReceiver<T> {
    shared: Arc<Shared<T>>,
    seen: u64,
    listener: Listener,
}

impl<T> Clone for WatchSender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Clone for WatchReceiver<T> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone(), seen: self.seen, listener: Listener::default() }
    }
}

impl<T> Drop for WatchReceiver<T> {
    fn drop(&mut self) {
        self.shared.changed.unregister(&mut self.listener);
    }
}

impl<T: Clone + PartialEq> WatchSender<T> {
    /// Creates a channel. Receivers treat the initial value as already seen.
    pub(crate) fn new(value: T) -> Self {
        let (version, changed) = Default::default();
        Self(Arc::new(Shared { value: RwLock::new(value), version, changed }))
    }

    /// Sets the value. Returns whether it changed.
    pub(crate) fn set(&self, value: T) -> bool {
        self.set_if(|_| true, value)
    }

    /// Sets the value if the current one satisfies `predicate`. Returns whether it changed.
    pub(crate) fn set_if(&self, predicate: impl FnOnce(&T) -> bool, value: T) -> bool {
        let mut current = self.0.value.write().unwrap_or_else(PoisonError::into_inner);
        let is_changed = predicate(&current) && *current != value;
        if is_changed {
            *current = value;
            self.0.version.fetch_add(1, Ordering::SeqCst);
        }
        drop(current);
        if is_changed {
            self.0.changed.notify_all();
        }
        is_changed
    }

    /// Creates a receiver that sees changes from now on.
    pub(crate) fn subscribe(&self) -> WatchReceiver<T> {
        let seen = self.0.version.load(Ordering::SeqCst);
        WatchReceiver { shared: self.0.clone(), seen, listener: Listener::default() }
    }
}

impl<T: Clone> WatchReceiver<T> {
    /// Returns the current value.
    pub(crate) fn get(&self) -> T {
        self.shared.get().0
    }

    /// Waits until the value has changed since this receiver last saw a change, and returns it.
    pub(crate) async fn changed(&mut self) -> T {
        let Self { shared, seen, listener } = self;
        let check = || {
            if shared.version.load(Ordering::SeqCst) == *seen {
                return None;
            }
            let value;
            (value, *seen) = shared.get();
            Some(value)
        };
        shared.changed.wait_until(listener, check).await
    }

    /// Waits until the value satisfies `predicate`, and returns it.
    pub(crate) async fn wait_for(&mut self, predicate: impl Fn(&T) -> bool) -> T {
        loop {
            let value = self.get();
            if predicate(&value) {
                return value;
            }
            self.changed().await;
        }
    }
}
