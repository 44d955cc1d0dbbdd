//! Tells a workload that is stuck from one that drains slowly, through small pages or a slow store.

use std::time::Duration;

use crate::worlds::cluster::world::World;

/// The time limit of a drain that keeps making progress.
const SLOW_DRAIN_LIMIT: Duration = Duration::from_secs(600);

/// The best position that a drain has reached. A greater one is better.
pub(super) struct Drain<P> {
    best: Option<P>,
    started: Duration,
    advanced: Duration,
    /// The longest time without progress.
    patience: Duration,
}

impl<P: Ord> Drain<P> {
    pub(super) fn new(world: &World, patience: Duration) -> Self {
        let now = world.began.elapsed();
        Self { best: None, started: now, advanced: now, patience }
    }

    pub(super) fn limit(&self) -> Duration {
        self.started + SLOW_DRAIN_LIMIT
    }

    /// Whether no position has been the best so far for too long, or the whole drain is too slow.
    pub(super) fn is_stuck(&mut self, position: P, world: &World) -> bool {
        let now = world.began.elapsed();
        if self.best.as_ref().is_none_or(|best| position > *best) {
            self.best = Some(position);
            self.advanced = now;
        }
        now >= self.limit().min(self.advanced + self.patience)
    }
}
