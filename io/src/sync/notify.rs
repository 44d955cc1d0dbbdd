//! A notification primitive that wakes waiters in the order in which they first waited.
//!
//! Tokio's wake order differs between runs within one process, so a simulator that runs several
//! seeds in sequence could not replay them. Waiters also stay registered between waits, so a loop
//! that waits for the same events after each step takes no lock.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

/// Wakes waiters in FIFO order. Call `notify_all` after each change.
#[derive(Debug, Default)]
pub(crate) struct FifoNotify(Mutex<Waiters>);

/// Registered wakers by registration number.
#[derive(Debug, Default)]
struct Waiters {
    wakers: BTreeMap<u64, Waker>,
    last_number: u64,
}

/// A waiter's registration. It lasts from the first wait until `unregister`.
#[derive(Debug, Default)]
pub(crate) struct Listener(Option<(u64, Waker)>);

impl FifoNotify {
    /// Wakes all registered listeners. Listeners that are waiting for something else wake
    /// spuriously.
    pub(crate) fn notify_all(&self) {
        let wakers: Vec<Waker> = self.lock().wakers.values().cloned().collect();
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Waits until `check` returns a value. It is called now and after each notification.
    pub(crate) async fn wait_until<R>(
        &self,
        listener: &mut Listener,
        mut check: impl FnMut() -> Option<R>,
    ) -> R {
        let found = std::future::poll_fn(|context| {
            let found = check().or_else(|| {
                // Check again: a notification between the check and the registration would be
                // missed.
                if self.register(listener, context.waker()) { check() } else { None }
            });
            found.map_or(Poll::Pending, Poll::Ready)
        });
        found.await
    }

    /// Removes a listener.
    pub(crate) fn unregister(&self, listener: &mut Listener) {
        if let Some((number, _)) = listener.0.take() {
            self.lock().wakers.remove(&number);
        }
    }

    /// Registers `waker` for notifications. Returns `false` if it was already registered.
    fn register(&self, listener: &mut Listener, waker: &Waker) -> bool {
        if listener.0.as_ref().is_some_and(|(_, known)| known.will_wake(waker)) {
            return false;
        }
        let mut list = self.lock();
        let number = match &listener.0 {
            Some((number, _)) => *number,
            None => {
                list.last_number += 1;
                list.last_number
            }
        };
        list.wakers.insert(number, waker.clone());
        listener.0 = Some((number, waker.clone()));
        true
    }

    fn lock(&self) -> MutexGuard<'_, Waiters> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;
    use std::sync::Arc;
    use std::task::{Context, Wake};

    use super::*;

    /// A waker that records its number when woken.
    struct RecordingWaker(u32, Arc<Mutex<Vec<u32>>>);

    impl Wake for RecordingWaker {
        fn wake(self: Arc<Self>) {
            self.1.lock().expect("the lock is not poisoned").push(self.0);
        }
    }

    /// Polls `wait_until` once. Returns whether it was ready.
    fn poll(
        notify: &FifoNotify,
        listener: &mut Listener,
        check: impl FnMut() -> Option<()>,
        waker: Waker,
    ) -> bool {
        pin!(notify.wait_until(listener, check)).poll(&mut Context::from_waker(&waker)).is_ready()
    }

    #[test]
    fn listeners_wake_in_registration_order_until_unregistered() {
        let notify = FifoNotify::default();
        let woken = Arc::default();
        let wakers = [3, 1, 2]
            .map(|number| Waker::from(Arc::new(RecordingWaker(number, Arc::clone(&woken)))));
        let mut listeners = [const { Listener(None) }; 3];
        for at in [0, 1, 2, 0] {
            assert!(!poll(&notify, &mut listeners[at], || None, wakers[at].clone()));
        }
        notify.notify_all();
        notify.unregister(&mut listeners[1]);
        notify.notify_all();
        assert_eq!(*woken.lock().expect("the lock is not poisoned"), [3, 1, 2, 3, 2]);
    }

    #[test]
    fn change_between_check_and_registration_is_seen() {
        let notify = FifoNotify::default();
        let changed = Cell::new(false);
        let check = || changed.replace(true).then_some(());
        assert!(poll(&notify, &mut Listener::default(), check, Waker::noop().clone()));
    }
}
