//! Keeps a node's redrives of one topic apart.
//!
//! A redrive of chosen messages copies the other dead letters, so it would bring back those that
//! another request is redriving. It takes the lock exclusively; redrives of the oldest share it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use sprawl_core::ids::TopicName;
use tokio::sync::{Mutex, RwLock};

/// The locks of the topics that are being redriven.
#[derive(Debug, Default)]
pub(crate) struct RedriveLocks(Mutex<BTreeMap<TopicName, Weak<RwLock<()>>>>);

impl RedriveLocks {
    pub(super) async fn of(&self, topic: &TopicName) -> Arc<RwLock<()>> {
        let mut locks = self.0.lock().await;
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock: Arc<RwLock<()>> = locks.get(topic).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(topic.clone(), Arc::downgrade(&lock));
        lock
    }
}
