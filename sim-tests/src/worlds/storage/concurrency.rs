//! The threads of a process, and the order in which they run.
//!
//! Random turns alone rarely put a whole operation into a window of one step. So a thread is also
//! held at some pauses while other operations start and end, most often at those that are rare.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use sprawl_io::storage::segments::SegmentStore;

use super::{StorageEvent, World};
use crate::env::threads::{StorePoint, Threads};
use crate::env::volume::VolumeFault;

/// The most reads that run at once.
const READERS_MAX: usize = 2;
/// The operations that overtake a held thread.
const OVERTAKING: [Operation; 8] = [APPEND, APPEND, DELETE, DELETE, SYNC, FLUSH, FLUSH, READ];

pub(super) const APPEND: Operation = (Role::Writer, |world, store| world.write(store, false));
pub(super) const DELETE: Operation = (Role::Writer, |world, store| world.write(store, true));
/// It takes the writer's place, so that the content does not change meanwhile.
pub(super) const COMPARE: Operation = (Role::Writer, World::compare_after_cleaning);
pub(super) const SYNC: Operation = (Role::Syncer, World::sync);
pub(super) const SYNC_MARKER: Operation = (Role::MarkerSyncer, World::sync_marker);
pub(super) const FLUSH: Operation = (Role::Flusher, World::flush);
pub(super) const CLEAN: Operation = (Role::Cleaner, World::clean);
pub(super) const READ: Operation = (Role::Reader, World::read);

pub(super) type Operation = (Role, fn(&World, &SegmentStore));

/// A kind of thread in production.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    Writer,
    Syncer,
    MarkerSyncer,
    Flusher,
    Cleaner,
    Reader,
}

/// A place in the store's code, approximated by a thread's role and its last pauses, newest first.
type Place = (Role, [Option<StorePoint>; 3]);

struct ThreadState {
    place: Place,
    is_held: bool,
}

pub(super) struct Process {
    world: Arc<World>,
    store: Weak<SegmentStore>,
    threads: Threads<ThreadState>,
    /// The most pauses that a thread passes before the next one is picked.
    turn_max: u64,
    /// A thread is held at the Nth visit of a place with a chance of one in N times this.
    hold_rarity: u64,
    visits: BTreeMap<Place, u64>,
}

impl Process {
    pub(super) fn new(world: &Arc<World>) -> Self {
        Self {
            world: world.clone(),
            store: Weak::new(),
            threads: Threads::new(),
            turn_max: world.pick(&[4, 30, 300]),
            hold_rarity: world.pick(&[2, 4, 20]),
            visits: BTreeMap::new(),
        }
    }

    /// Starts an operation as soon as a thread of its role is free, and then runs a few turns.
    pub(super) fn start(&mut self, operation: Operation, store: &Arc<SegmentStore>) {
        self.store = Arc::downgrade(store);
        while !self.try_spawn(operation) {
            self.run_turn(true);
        }
        for _ in 0..self.world.range(0, 4) {
            self.run_turn(true);
        }
    }

    /// Runs all threads that are not held, until they have ended or wait for one that is.
    pub(super) fn join(&mut self) {
        while self.run_turn(false) {}
    }

    /// Ends the process. Its threads fail at their next operation of the volume.
    pub(super) fn kill(&mut self) {
        // After a failed sync they go on, as they do until a node has exited.
        if self.world.volume.struck().is_none() {
            self.world.volume.arm(VolumeFault::Crash, 0);
        }
        self.join();
    }

    /// Adds a thread for an operation, unless all threads of its role are busy.
    fn try_spawn(&mut self, operation: Operation) -> bool {
        let (role, work) = operation;
        let limit = if role == Role::Reader { READERS_MAX } else { 1 };
        if self.threads.tags().filter(|other| other.place.0 == role).count() >= limit {
            return false;
        }
        let world = self.world.clone();
        let store = self.store.upgrade().expect("the store outlives its threads");
        let state = ThreadState { place: (role, [None; 3]), is_held: false };
        self.threads.spawn(state, move || work(&world, &store));
        true
    }

    /// Runs one thread for a while. Returns `false` if none can run.
    fn run_turn(&mut self, may_hold: bool) -> bool {
        let picked = self.threads.pick(&mut self.world.state().rng, |thread| !thread.is_held);
        let Some(position) = picked else { return false };
        let paused: Vec<_> = self.threads.tags().map(|one| (one.place.0, one.place.1[0])).collect();
        let steps = self.world.state().rng.log_range(1, self.turn_max);
        self.world.log(|| format!("thread {position} of {paused:?} runs for up to {steps} steps"));
        for _ in 0..steps {
            let Some((thread, point)) = self.threads.resume(position) else { break };
            let (role, [newest, earlier, _]) = thread.place;
            thread.place = (role, [Some(point), newest, earlier]);
            if role == Role::Writer && point == StorePoint::Write {
                paused.iter().filter_map(overtaken).for_each(|event| self.world.count(event));
            }
            if may_hold {
                let visits = self.visits.entry(thread.place).or_default();
                *visits += 1;
                if self.world.range(1, *visits * self.hold_rarity) == 1 {
                    thread.is_held = true;
                    self.overtake_held_thread();
                    break;
                }
            }
        }
        true
    }

    fn overtake_held_thread(&mut self) {
        for _ in 0..self.world.range(1, 2) {
            if !self.world.is_stopped() {
                self.try_spawn(self.world.pick(&OVERTAKING));
                self.join();
            }
        }
        self.threads.tags_mut().for_each(|thread| thread.is_held = false);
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
