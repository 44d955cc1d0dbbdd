//! Simulated threads for the blocking code of the segment store.
//!
//! Each is a coroutine with its own stack, and runs only when its owner resumes it. It pauses
//! before every lock of the store and every operation of the volume, so the seed decides all
//! interleavings.

use generator::{Generator, Gn};
use serde::{Deserialize, Serialize};
use sprawl_io::storage::segments::set_lock_scheduler;

use crate::plan::SimRng;

/// The size of a stack in machine words. Only the pages that are touched take memory.
const STACK_WORDS: usize = 64 << 10;

/// The next action of a paused thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StorePoint {
    /// Takes a lock.
    Lock,
    /// Tries again to take a lock that another thread held.
    Blocked,
    /// Reads a file, the directory or the table.
    Read,
    /// Creates, writes or truncates a file.
    Write,
    /// Writes the remaining sectors of a write.
    PartialWrite,
    /// Syncs a file or the directory.
    Sync,
    /// Commits changes to the table.
    Commit,
    /// Deletes a file.
    Remove,
}

/// Lets other threads run. Does nothing outside a simulated thread.
pub(crate) fn pause(point: StorePoint) {
    // The count of panics belongs to the real thread, so no other may run during an unwind.
    if generator::is_generator() && !std::thread::panicking() {
        #[expect(deprecated, reason = "a scope cannot be passed through the store's traits")]
        generator::yield_with(Some(point));
    }
}

fn await_lock(is_free: &dyn Fn() -> bool) {
    pause(StorePoint::Lock);
    while !is_free() {
        let can_wait = generator::is_generator() && !std::thread::panicking();
        assert!(can_wait, "a paused thread holds a lock of the segment store");
        pause(StorePoint::Blocked);
    }
}

/// Yields the point at which it has paused, and returns `None`.
type Coroutine = Generator<'static, (), Option<StorePoint>>;

struct Thread<T> {
    tag: T,
    coroutine: Coroutine,
    /// Whether it waits for a lock, and no other thread has run since it last tried.
    is_blocked: bool,
}

/// The unfinished threads of one process. The owner keeps its own state of each in a tag.
pub(crate) struct Threads<T> {
    running: Vec<Thread<T>>,
    /// Finished coroutines, whose stacks are used again.
    spare: Vec<Coroutine>,
}

impl<T> Threads<T> {
    pub(crate) fn new() -> Self {
        set_lock_scheduler(await_lock);
        Self { running: Vec::new(), spare: Vec::new() }
    }

    /// Adds a thread that has not started yet.
    pub(crate) fn spawn(&mut self, tag: T, work: impl FnOnce() + Send + 'static) {
        let body = move || {
            work();
            None
        };
        let coroutine = match self.spare.pop() {
            Some(mut coroutine) => {
                coroutine.init_code(body);
                coroutine
            }
            None => Gn::new_opt(STACK_WORDS, body),
        };
        self.running.push(Thread { tag, coroutine, is_blocked: false });
    }

    pub(crate) fn tags(&self) -> impl Iterator<Item = &T> {
        self.running.iter().map(|thread| &thread.tag)
    }

    pub(crate) fn tags_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.running.iter_mut().map(|thread| &mut thread.tag)
    }

    /// Picks one of the threads that are ready and not blocked. Panics on a deadlock.
    pub(crate) fn pick(&self, rng: &mut SimRng, is_ready: impl Fn(&T) -> bool) -> Option<usize> {
        self.check_for_deadlock();
        let can_run =
            |(_, thread): &(usize, &Thread<T>)| !thread.is_blocked && is_ready(&thread.tag);
        let mut ready = self.running.iter().enumerate().filter(can_run);
        let last = ready.clone().count().checked_sub(1)?;
        ready.nth(rng.range(0, last as u64) as usize).map(|(position, _)| position)
    }

    /// Runs a picked thread up to its next pause. Returns `None` if it has ended or is blocked; the
    /// next one must then be picked.
    pub(crate) fn resume(&mut self, position: usize) -> Option<(&mut T, StorePoint)> {
        let point = self.running[position].coroutine.resume().flatten();
        // A thread that is blocked has released nothing since its previous pause.
        if point == Some(StorePoint::Blocked) {
            self.running[position].is_blocked = true;
            return None;
        }
        self.running.iter_mut().for_each(|thread| thread.is_blocked = false);
        let Some(point) = point else {
            self.spare.push(self.running.remove(position).coroutine);
            return None;
        };
        Some((&mut self.running[position].tag, point))
    }

    fn check_for_deadlock(&self) {
        let can_run = self.running.iter().any(|thread| !thread.is_blocked);
        assert!(can_run || self.running.is_empty(), "the segment store's threads are deadlocked");
    }
}

impl<T> Drop for Threads<T> {
    /// Runs all threads to their end, which frees what they own. After a crash of their volume,
    /// they have no further effect.
    fn drop(&mut self) {
        while !std::thread::panicking()
            && let Some(position) = self.running.iter().position(|thread| !thread.is_blocked)
        {
            self.resume(position);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::{Arc, Mutex};

    use super::*;

    /// Returns the orders in which two threads take two steps each.
    fn orders(is_exclusive: bool) -> BTreeSet<String> {
        let order = |seed| {
            let mut threads = Threads::new();
            let mut rng = SimRng::new(seed, 0);
            let steps = Arc::new(Mutex::new(String::new()));
            let shared = Arc::new(Mutex::new(()));
            for name in ['a', 'b'] {
                let steps = steps.clone();
                let shared = shared.clone();
                threads.spawn((), move || {
                    let _guard = is_exclusive.then(|| {
                        await_lock(&|| shared.try_lock().is_ok());
                        shared.lock()
                    });
                    for _ in 0..2 {
                        pause(StorePoint::Write);
                        steps.lock().expect("no thread panics").push(name);
                    }
                });
            }
            while let Some(position) = threads.pick(&mut rng, |()| true) {
                threads.resume(position);
            }
            steps.lock().expect("no thread panics").clone()
        };
        (0..200).map(order).collect()
    }

    #[test]
    fn threads_interleave_in_every_order_that_their_locks_allow() {
        assert_eq!(orders(false).len(), 6);
        assert_eq!(orders(true), ["aabb", "bbaa"].map(str::to_owned).into());
    }
}
