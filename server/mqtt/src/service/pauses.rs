//! Notices that the node did not run for a while. Its clients may have moved on by then (rule H1).

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// The time without an answer after which a client may have connected to another node.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(1);
const TICK_INTERVAL: Duration = Duration::from_millis(500);

/// The latest time at which the node ran, and the number of its pauses.
#[derive(Debug, Default)]
pub(super) struct Pauses(Mutex<(Option<Instant>, u64)>);

impl Pauses {
    /// Returns the number of pauses so far, including one that has just ended.
    pub(super) fn count(&self) -> u64 {
        let (ran_at, count) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        *count += u64::from(ran_at.replace(now).is_some_and(|at| now - at > SILENCE_MAX));
        *count
    }

    /// Keeps an idle node from counting as paused. It never returns.
    pub(super) async fn tick(&self) {
        loop {
            self.count();
            sleep(TICK_INTERVAL).await;
        }
    }
}
