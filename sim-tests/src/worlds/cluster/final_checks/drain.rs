//! Tells a workload that is stuck from one that drains slowly, through small pages or a slow store.

use std::collections::BTreeSet;
use std::time::Duration;

use super::DRAIN_LIMIT;
use crate::worlds::cluster::world::World;

/// The time limit of a drain that keeps making progress.
const SLOW_DRAIN_LIMIT: Duration = Duration::from_secs(600);

/// The positions that a drain has reached.
pub(super) struct Drain<P> {
    reached: BTreeSet<P>,
    started: Duration,
    advanced: Duration,
}

impl<P: Ord> Drain<P> {
    pub(super) fn new(world: &World) -> Self {
        let now = world.began.elapsed();
        Self { reached: BTreeSet::new(), started: now, advanced: now }
    }

    pub(super) fn limit(&self) -> Duration {
        self.started + SLOW_DRAIN_LIMIT
    }

    /// Whether no position has been new for `DRAIN_LIMIT`, or the whole drain has taken too long.
    pub(super) fn is_stuck(&mut self, position: P, world: &World) -> bool {
        let now = world.began.elapsed();
        if self.reached.insert(position) {
            self.advanced = now;
        }
        now >= self.limit().min(self.advanced + DRAIN_LIMIT)
    }
}
