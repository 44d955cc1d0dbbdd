//! A value that one side sets and several follow.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use super::notify::{Bell, Listener};

#[derive(Debug)]
struct Shared<T> {
    value: RwLock<T>,
    /// How often it was set; changed while the value is locked.
    version: AtomicU64,
    changed: Bell,
}

impl<T: Clone> Shared<T> {
    /// The value, and how often it was set.
    fn get(&self) -> (T, u64) {
        let value = self.value.read().unwrap_or_else(PoisonError::into_inner);
        (value.clone(), self.version.load(Ordering::SeqCst))
    }
}

/// Sets the value.
#[derive(Debug)]
pub(crate) struct Signal<T>(Arc<Shared<T>>);

/// Follows the value. A clone has seen what its origin has.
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
    /// A signal with its first value, which followers have seen.
    pub(crate) fn new(value: T) -> Self {
        let (version, changed) = Default::default();
        Self(Arc::new(Shared { value: RwLock::new(value), version, changed }))
    }

    /// Sets the value; says whether it was another.
    pub(crate) fn set(&self, value: T) -> bool {
        self.set_where(|_| true, value)
    }

    /// Sets the value if the one that it has fits; says whether it became another.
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

    /// Somebody who follows from now on.
    pub(crate) fn follow(&self) -> Follower<T> {
        let seen = self.0.version.load(Ordering::SeqCst);
        Follower { shared: self.0.clone(), seen, listener: Listener::default() }
    }
}

impl<T: Clone> Follower<T> {
    /// The value as it is.
    pub(crate) fn get(&self) -> T {
        self.shared.get().0
    }

    /// Returns when the value was set since this follower last returned from here.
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

    /// Returns when the value fits, with it.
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
