//! A watch channel with a deterministic wake order: senders set a value, and receivers observe it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use super::notify::{Bell, Listener};

#[derive(Debug)]
struct Shared<T> {
    value: RwLock<T>,
    /// The number of changes so far. Incremented while `value` is locked.
    version: AtomicU64,
    changed: Bell,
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
pub(crate) struct Signal<T>(Arc<Shared<T>>);

/// The receiving half of a watch channel. A clone inherits the version that the original has seen.
#[derive(Debug)]
pub(crate) struct Follower<T> {
    shared: Arc<Shared<T>>,
    seen: u64,
    listener: Listener,
}

impl<T> Clone for Signal<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Clone for Follower<T> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone(), seen: self.seen, listener: Listener::default() }
    }
}

impl<T> Drop for Follower<T> {
    fn drop(&mut self) {
        self.shared.changed.leave(&mut self.listener);
    }
}

impl<T: Clone + PartialEq> Signal<T> {
    /// Creates a channel. Receivers treat the initial value as already seen.
    pub(crate) fn new(value: T) -> Self {
        let (version, changed) = Default::default();
        Self(Arc::new(Shared { value: RwLock::new(value), version, changed }))
    }

    /// Sets the value. Returns whether it changed.
    pub(crate) fn set(&self, value: T) -> bool {
        self.set_where(|_| true, value)
    }

    /// Sets the value if the current one satisfies `predicate`. Returns whether it changed.
    pub(crate) fn set_where(&self, fits: impl FnOnce(&T) -> bool, value: T) -> bool {
        let mut held = self.0.value.write().unwrap_or_else(PoisonError::into_inner);
        let other = fits(&held) && *held != value;
        if other {
            *held = value;
            self.0.version.fetch_add(1, Ordering::SeqCst);
        }
        drop(held);
        if other {
            self.0.changed.ring();
        }
        other
    }

    /// Creates a receiver that sees changes from now on.
    pub(crate) fn follow(&self) -> Follower<T> {
        let seen = self.0.version.load(Ordering::SeqCst);
        Follower { shared: self.0.clone(), seen, listener: Listener::default() }
    }
}

impl<T: Clone> Follower<T> {
    /// Returns the current value.
    pub(crate) fn get(&self) -> T {
        self.shared.get().0
    }

    /// Waits until the value has changed since this receiver last saw a change, and returns it.
    pub(crate) async fn changed(&mut self) -> T {
        let Self { shared, seen, listener } = self;
        let look = || {
            if shared.version.load(Ordering::SeqCst) == *seen {
                return None;
            }
            let value;
            (value, *seen) = shared.get();
            Some(value)
        };
        shared.changed.until(listener, look).await
    }

    /// Waits until the value satisfies `predicate`, and returns it.
    pub(crate) async fn until(&mut self, fits: impl Fn(&T) -> bool) -> T {
        loop {
            let value = self.get();
            if fits(&value) {
                return value;
            }
            self.changed().await;
        }
    }
}
