//! The order in which the waiting fetches of a share group get new records (rule S12).
//!
//! An append wakes every fetch of its partition. If all of them tried to acquire the records, the
//! same connection would win each time.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sprawl_core::ids::{PartitionId, SubscriptionId};
use tokio::sync::Notify;

/// A partition, as one share group consumes it.
pub(super) type QueueKey = (SubscriptionId, PartitionId);
/// The fetches of one partition, by the number of their arrival.
type Queue = BTreeMap<u64, Arc<Notify>>;

/// The waiting share fetches of this node; at most one for each connection.
#[derive(Debug, Default)]
pub(super) struct ShareQueues {
    arrivals: AtomicU64,
    queues: Mutex<BTreeMap<QueueKey, Queue>>,
}

/// A fetch in the queues of its partitions, which it leaves when it is dropped.
pub(super) struct QueuedFetch<'a> {
    queues: &'a ShareQueues,
    keys: Vec<QueueKey>,
    arrival: u64,
    promotion: Arc<Notify>,
}

impl ShareQueues {
    pub(super) fn join(&self, keys: Vec<QueueKey>) -> QueuedFetch<'_> {
        let arrival = self.arrivals.fetch_add(1, Ordering::Relaxed);
        let promotion = Arc::new(Notify::new());
        let mut queues = self.lock();
        for key in &keys {
            queues.entry(key.clone()).or_default().insert(arrival, promotion.clone());
        }
        QueuedFetch { queues: self, keys, arrival, promotion }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<QueueKey, Queue>> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl QueuedFetch<'_> {
    /// Returns whether this fetch has waited longest for a partition.
    pub(super) fn is_first(&self, key: &QueueKey) -> bool {
        self.queues.lock().get(key).is_some_and(|queue| queue.keys().next() == Some(&self.arrival))
    }

    /// Waits until this fetch has become the first of another queue.
    pub(super) async fn promoted(&self) {
        self.promotion.notified().await;
    }
}

impl Drop for QueuedFetch<'_> {
    fn drop(&mut self) {
        let mut queues = self.queues.lock();
        for key in &self.keys {
            let Some(queue) = queues.get_mut(key) else { continue };
            queue.remove(&self.arrival);
            match queue.first_key_value() {
                // This fetch may have left records behind.
                Some((arrival, next)) if *arrival > self.arrival => next.notify_one(),
                Some(_) => {}
                None => {
                    queues.remove(key);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn fetches_take_turns_in_each_partition() {
        let key = |number| -> QueueKey { ("s".parse().expect("valid id"), PartitionId(number)) };
        let queues = ShareQueues::default();
        let first = queues.join(vec![key(1)]);
        let second = queues.join(vec![key(1), key(2)]);
        assert!(first.is_first(&key(1)) && second.is_first(&key(2)));
        assert!(!second.is_first(&key(1)));

        drop(first);
        let again = queues.join(vec![key(1)]);
        assert!(second.promoted().now_or_never().is_some());
        assert!(second.is_first(&key(1)) && !again.is_first(&key(1)));

        drop(again);
        assert!(second.promoted().now_or_never().is_none());
        drop(second);
        assert!(queues.lock().is_empty());
    }
}
