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
pub(crate) struct Bell(Mutex<List>);

/// Registered wakers by registration number.
#[derive(Debug, Default)]
struct List {
    wakers: BTreeMap<u64, Waker>,
    last: u64,
}

/// A waiter's registration. It lasts from the first wait until `unregister`.
#[derive(Debug, Default)]
pub(crate) struct Listener(Option<(u64, Waker)>);

impl Bell {
    /// Wakes all registered listeners. Listeners that are waiting for something else wake
    /// spuriously.
    pub(crate) fn ring(&self) {
        let wakers: Vec<Waker> = self.lock().wakers.values().cloned().collect();
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Waits until `check` returns a value. It is called now and after each notification.
    pub(crate) async fn until<R>(
        &self,
        listener: &mut Listener,
        mut look: impl FnMut() -> Option<R>,
    ) -> R {
        let found = std::future::poll_fn(|context| {
            let found = look().or_else(|| {
                // Check again: a notification between the check and the registration would be
                // missed.
                self.enters(listener, context.waker()).then(&mut look).flatten()
            });
            found.map_or(Poll::Pending, Poll::Ready)
        });
        found.await
    }

    /// Removes a listener.
    pub(crate) fn leave(&self, listener: &mut Listener) {
        if let Some((number, _)) = listener.0.take() {
            self.lock().wakers.remove(&number);
        }
    }

    /// Registers `waker` for notifications. Returns `false` if it was already registered.
    fn enters(&self, listener: &mut Listener, waker: &Waker) -> bool {
        if listener.0.as_ref().is_some_and(|(_, known)| known.will_wake(waker)) {
            return false;
        }
        let mut list = self.lock();
        let number = match &listener.0 {
            Some((number, _)) => *number,
            None => {
                list.last += 1;
                list.last
            }
        };
        list.wakers.insert(number, waker.clone());
        listener.0 = Some((number, waker.clone()));
        true
    }

    fn lock(&self) -> MutexGuard<'_, List> {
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
    struct Woken(u32, Arc<Mutex<Vec<u32>>>);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.1.lock().expect("the lock is not poisoned").push(self.0);
        }
    }

    /// Polls `wait_until` once. Returns whether it was ready.
    fn poll(
        bell: &Bell,
        listener: &mut Listener,
        look: impl FnMut() -> Option<()>,
        waker: Waker,
    ) -> bool {
        pin!(bell.until(listener, look)).poll(&mut Context::from_waker(&waker)).is_ready()
    }

    #[test]
    fn all_are_woken_in_the_order_in_which_they_first_waited_until_they_leave() {
        let (bell, woken) = (Bell::default(), Arc::default());
        let wakers =
            [3, 1, 2].map(|number| Waker::from(Arc::new(Woken(number, Arc::clone(&woken)))));
        let mut listeners = [const { Listener(None) }; 3];
        for at in [0, 1, 2, 0] {
            assert!(!poll(&bell, &mut listeners[at], || None, wakers[at].clone()));
        }
        bell.ring();
        bell.leave(&mut listeners[1]);
        bell.ring();
        assert_eq!(*woken.lock().expect("the lock is not poisoned"), [3, 1, 2, 3, 2]);
    }

    #[test]
    fn what_changes_between_the_look_and_the_entry_on_the_list_is_found() {
        let (bell, changed) = (Bell::default(), Cell::new(false));
        let look = || changed.replace(true).then_some(());
        assert!(poll(&bell, &mut Listener::default(), look, Waker::noop().clone()));
    }
}
