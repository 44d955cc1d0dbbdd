//! Implements openraft's watch channel with a deterministic wake order.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use openraft_rt::{OptionalSend, OptionalSync, watch};

use crate::sync::notify::{FifoNotify, Listener};

/// Watch channels that wake receivers in FIFO order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FifoWatch;

struct Shared<T> {
    value: RwLock<T>,
    version: AtomicU64,
    changed: FifoNotify,
    setters: AtomicUsize,
    watchers: AtomicUsize,
}

/// The sending half of a watch channel.
pub(crate) struct Setter<T>(Arc<Shared<T>>);

/// The receiving half of a watch channel. It tracks the last version that it has seen.
pub(crate) struct Watcher<T> {
    shared: Arc<Shared<T>>,
    seen: u64,
    listener: Listener,
}

impl<T> Shared<T> {
    fn read(&self) -> RwLockReadGuard<'_, T> {
        self.value.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn notify_changed(&self) {
        self.version.fetch_add(1, SeqCst);
        self.changed.notify_all();
    }
}

impl<T> Clone for Setter<T> {
    fn clone(&self) -> Self {
        self.0.setters.fetch_add(1, SeqCst);
        Self(self.0.clone())
    }
}

impl<T> Drop for Setter<T> {
    fn drop(&mut self) {
        if self.0.setters.fetch_sub(1, SeqCst) == 1 {
            self.0.changed.notify_all();
        }
    }
}

impl<T> Clone for Watcher<T> {
    fn clone(&self) -> Self {
        self.shared.watchers.fetch_add(1, SeqCst);
        Self { shared: self.shared.clone(), seen: self.seen, listener: Listener::default() }
    }
}

impl<T> Drop for Watcher<T> {
    fn drop(&mut self) {
        self.shared.watchers.fetch_sub(1, SeqCst);
        self.shared.changed.unregister(&mut self.listener);
    }
}

impl watch::Watch for FifoWatch {
    type Sender<T: OptionalSend + OptionalSync> = Setter<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Watcher<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(value: T) -> (Setter<T>, Watcher<T>) {
        let shared = Arc::new(Shared {
            value: RwLock::new(value),
            version: AtomicU64::new(0),
            changed: FifoNotify::default(),
            setters: AtomicUsize::new(1),
            watchers: AtomicUsize::new(1),
        });
        (Setter(shared.clone()), Watcher { shared, seen: 0, listener: Listener::default() })
    }
}

impl<T: OptionalSend + OptionalSync> watch::WatchSender<FifoWatch, T> for Setter<T> {
    fn send(&self, value: T) -> Result<(), watch::SendError<T>> {
        if self.0.watchers.load(SeqCst) == 0 {
            return Err(watch::SendError(value));
        }
        *self.0.value.write().unwrap_or_else(PoisonError::into_inner) = value;
        self.0.notify_changed();
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let modified = modify(&mut self.0.value.write().unwrap_or_else(PoisonError::into_inner));
        if modified {
            self.0.notify_changed();
        }
        modified
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    fn subscribe(&self) -> Watcher<T> {
        self.0.watchers.fetch_add(1, SeqCst);
        Watcher {
            shared: self.0.clone(),
            seen: self.0.version.load(SeqCst),
            listener: Listener::default(),
        }
    }
}

impl<T: OptionalSend + OptionalSync> watch::WatchReceiver<FifoWatch, T> for Watcher<T> {
    async fn changed(&mut self) -> Result<(), watch::RecvError> {
        let Self { shared, seen, listener } = self;
        let check = || {
            let version = shared.version.load(SeqCst);
            if version != *seen {
                *seen = version;
                return Some(Ok(()));
            }
            (shared.setters.load(SeqCst) == 0).then_some(Err(watch::RecvError(())))
        };
        shared.changed.wait_until(listener, check).await
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        self.seen = self.shared.version.load(SeqCst);
        self.shared.read()
    }
}
