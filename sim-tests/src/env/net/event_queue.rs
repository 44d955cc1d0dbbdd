//! The queue of pending network events, and the timer that wakes the delivery task.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;

use tokio::time::{Instant, Sleep};

/// Timer resolution, as in Tokio. Events due within it are processed together.
const RESOLUTION: Duration = Duration::from_millis(1);

/// Network events ordered by due time, and then by insertion.
///
/// `add` sets the timer directly, because waking the delivery task just to set it would double the
/// task's polls.
pub(super) struct EventQueue<E> {
    events: BTreeMap<(Instant, u64), Box<E>>,
    added: u64,
    timer: Sleep,
    /// Whether the delivery task will be woken at or before the timer's deadline.
    is_armed: bool,
    task: Waker,
}

impl<E> EventQueue<E> {
    /// Creates an empty queue. Its delivery task has not been polled yet.
    pub(super) fn new() -> Self {
        let timer = tokio::time::sleep(RESOLUTION);
        let task = Waker::noop().clone();
        Self { events: BTreeMap::new(), added: 0, timer, is_armed: true, task }
    }

    pub(super) fn add(&mut self, due: Instant, event: E) {
        self.added += 1;
        self.events.insert((due, self.added), Box::new(event));
        if !self.wakes_by(due) {
            self.wake_at(due.max(Instant::now() + RESOLUTION));
        }
    }

    /// Returns the next due event. If none is due, arranges for `task` to be woken when one is.
    pub(super) fn pop_due(&mut self, now: Instant, task: &Waker) -> Option<E> {
        if let Some(first) = self.events.first_entry().filter(|first| first.key().0 <= now) {
            return Some(*first.remove());
        }
        self.is_armed &= self.timer.deadline() > now && self.task.will_wake(task);
        self.task.clone_from(task);
        if let Some(&(due, _)) = self.events.keys().next() {
            self.wake_at(due.max(now + RESOLUTION));
        }
        None
    }

    fn wakes_by(&self, at: Instant) -> bool {
        self.is_armed && self.timer.deadline() <= at
    }

    fn wake_at(&mut self, at: Instant) {
        if !self.wakes_by(at) {
            let mut timer = Pin::new(&mut self.timer);
            timer.as_mut().reset(at);
            self.is_armed = timer.poll(&mut Context::from_waker(&self.task)).is_pending();
        }
    }
}
