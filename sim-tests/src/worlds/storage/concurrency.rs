//! The threads of a process, and the order in which they run.

use std::sync::Arc;

use sprawl_io::storage::segments::SegmentStore;

use super::{StorageEvent, World};
use crate::env::threads::{StorePoint, Threads};
use crate::env::volume::VolumeFault;

/// The most reads that run at once.
const READERS_MAX: usize = 2;

/// A kind of thread in production.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Writer,
    Syncer,
    MarkerSyncer,
    Flusher,
    Cleaner,
    Reader,
}

pub(super) struct Process {
    world: Arc<World>,
    /// Each thread's role, and the point at which it has paused.
    threads: Threads<(Role, Option<StorePoint>)>,
    /// The most pauses that a thread passes before the next one is picked. Short turns mix single
    /// steps, and long ones put whole operations between two steps of another thread.
    turn_max: u64,
}

impl Process {
    pub(super) fn new(world: &Arc<World>) -> Self {
        Self { world: world.clone(), threads: Threads::new(), turn_max: world.pick(&[4, 30, 300]) }
    }

    /// Starts an operation as soon as a thread of its role is free, and then runs a few turns.
    pub(super) fn start(
        &mut self,
        role: Role,
        store: &Arc<SegmentStore>,
        operation: fn(&World, &SegmentStore),
    ) {
        let limit = if role == Role::Reader { READERS_MAX } else { 1 };
        while self.threads.tags().filter(|(other, _)| *other == role).count() >= limit {
            self.run_turn();
        }
        let (world, store) = (self.world.clone(), store.clone());
        self.threads.spawn((role, None), move || operation(&world, &store));
        for _ in 0..self.world.range(0, 4) {
            self.run_turn();
        }
    }

    /// Runs all threads to their end.
    pub(super) fn join(&mut self) {
        while self.run_turn() {}
    }

    /// Ends the process. Its threads fail at their next operation of the volume.
    pub(super) fn kill(&mut self) {
        // After a failed sync they go on, as they do until a node has exited.
        if self.world.volume.struck().is_none() {
            self.world.volume.arm(VolumeFault::Crash, 0);
        }
        self.join();
    }

    /// Runs one thread for a while. Returns `false` if there is none.
    fn run_turn(&mut self) -> bool {
        let picked = self.threads.pick(&mut self.world.state().rng, |_| true);
        let Some(thread) = picked else { return false };
        let paused: Vec<_> = self.threads.tags().copied().collect();
        let pauses = self.world.state().rng.log_range(1, self.turn_max);
        self.world.log(|| format!("thread {thread} of {paused:?} runs for up to {pauses} steps"));
        for _ in 0..pauses {
            let Some(((role, at), point)) = self.threads.resume(thread) else { break };
            *at = Some(point);
            if *role == Role::Writer && point == StorePoint::Write {
                paused.iter().filter_map(overtaken).for_each(|event| self.world.count(event));
            }
        }
        true
    }
}

/// Returns the event of a write while another thread is paused, if that is a counted one.
fn overtaken(thread: &(Role, Option<StorePoint>)) -> Option<StorageEvent> {
    match thread {
        (Role::Syncer, Some(StorePoint::Sync)) => Some(StorageEvent::WriteDuringSync),
        (_, Some(StorePoint::Commit)) => Some(StorageEvent::WriteDuringCommit),
        (Role::Cleaner, Some(_)) => Some(StorageEvent::WriteDuringCleaning),
        (Role::Reader, Some(_)) => Some(StorageEvent::WriteDuringRead),
        _ => None,
    }
}
