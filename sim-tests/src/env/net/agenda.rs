//! What is to happen on the network, and the timer of the task that lets it happen.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;

use tokio::time::{Instant, Sleep};

/// The shortest sleep, as tokio's: what is due within it happens together.
const GRAIN: Duration = Duration::from_millis(1);

/// Events by their times, those of one time in the order in which they were added.
///
/// Whoever adds one sets the timer: waking the task only for that would double its steps.
pub(super) struct Agenda<E> {
    events: BTreeMap<(Instant, u64), Box<E>>,
    added: u64,
    timer: Sleep,
    /// Whether the task will look at the timer's deadline, or before.
    is_set: bool,
    task: Waker,
}

impl<E> Agenda<E> {
    /// An empty one, whose task is yet to look for the first time.
    pub(super) fn new() -> Self {
        let (timer, task) = (tokio::time::sleep(GRAIN), Waker::noop().clone());
        Self { events: BTreeMap::new(), added: 0, timer, is_set: true, task }
    }

    pub(super) fn add(&mut self, due: Instant, event: E) {
        self.added += 1;
        self.events.insert((due, self.added), Box::new(event));
        if !self.wakes_by(due) {
            self.wake_at(due.max(Instant::now() + GRAIN));
        }
    }

    /// The next one that is due. Where none is, this task is woken when one will be.
    pub(super) fn take(&mut self, now: Instant, task: &Waker) -> Option<E> {
        if let Some(first) = self.events.first_entry().filter(|first| first.key().0 <= now) {
            return Some(*first.remove());
        }
        self.is_set &= self.timer.deadline() > now && self.task.will_wake(task);
        self.task.clone_from(task);
        if let Some(&(due, _)) = self.events.keys().next() {
            self.wake_at(due.max(now + GRAIN));
        }
        None
    }

    fn wakes_by(&self, at: Instant) -> bool {
        self.is_set && self.timer.deadline() <= at
    }

    fn wake_at(&mut self, at: Instant) {
        if !self.wakes_by(at) {
            let mut timer = Pin::new(&mut self.timer);
            timer.as_mut().reset(at);
            self.is_set = timer.poll(&mut Context::from_waker(&self.task)).is_pending();
        }
    }
}
