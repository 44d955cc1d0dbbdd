//! The last errors of failed messages, which their dead letters carry.
//!
//! They are only in the leader's memory: in the log, an outage of a handler's database would add a
//! kilobyte per message to every checkpoint. Each nack brings its error again.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::ids::{ChangeIndex, Offset, PartitionId, SubscriptionId};

/// The number of errors in each of a shard's two generations. It is that of the largest nack.
const GENERATION_ERRORS_MAX: usize = 10_000;

/// A message in one pass of one subscription.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FailedMessage {
    pub(crate) partition: PartitionId,
    pub(crate) offset: Offset,
    pub(crate) subscription: SubscriptionId,
    /// The metadata change that created the subscription.
    pub(crate) created: ChangeIndex,
    /// The number of times that its cursor was rewound or reset.
    pub(crate) restarts: u32,
}

/// The newest errors of a shard.
#[derive(Debug, Default)]
pub(crate) struct HandlerErrors {
    newer: BTreeMap<FailedMessage, Arc<str>>,
    older: BTreeMap<FailedMessage, Arc<str>>,
}

impl HandlerErrors {
    pub(crate) fn insert(&mut self, message: FailedMessage, error: Arc<str>) {
        if self.newer.len() >= GENERATION_ERRORS_MAX {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(message, error);
    }

    pub(crate) fn get(&self, message: &FailedMessage) -> Option<&str> {
        self.newer.get(message).or_else(|| self.older.get(message)).map(|error| &**error)
    }
}
