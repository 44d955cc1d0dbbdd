//! The control loop's estimate of cluster time, which other threads read without a request.

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use sprawl_core::cluster::ClusterClock;
use sprawl_core::time::{Now, WallTime};

use crate::clock::Clock;

/// Cluster time on one node. Clones share the estimate.
#[derive(Clone)]
pub(crate) struct ClusterTime {
    estimate: Arc<RwLock<ClusterClock>>,
    read_clock: Arc<dyn Fn() -> Now + Send + Sync>,
}

impl ClusterTime {
    /// Starts from the same reading of the clocks as the state machines.
    pub(crate) fn new(clock: impl Clock, origin: Now) -> Self {
        Self {
            estimate: Arc::new(RwLock::new(ClusterClock::new(origin))),
            read_clock: Arc::new(move || clock.now()),
        }
    }

    pub(crate) fn set(&self, estimate: ClusterClock) {
        *self.estimate.write().unwrap_or_else(PoisonError::into_inner) = estimate;
    }

    pub(crate) fn now(&self) -> WallTime {
        let estimate = *self.estimate.read().unwrap_or_else(PoisonError::into_inner);
        estimate.at((self.read_clock)())
    }
}

impl fmt::Debug for ClusterTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterTime").field("estimate", &self.estimate).finish_non_exhaustive()
    }
}
