//! A timer that is cheap to postpone.

use std::future::Future;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use tokio::time::{Instant, Sleep};

/// A future that completes at a deadline, which can be moved while it is awaited.
///
/// Most deadlines are postponed many times before they expire: a connection's read timeout on each
/// read, a driver loop's wakeup on each input. The runtime timer is therefore reset only if it
/// fires too early or the deadline moves earlier. The future can be awaited again after it
/// completes.
#[derive(Debug, Default)]
pub(crate) struct Deadline {
    at: Option<Instant>,
    timer: Option<Timer>,
}

/// The runtime timer behind a `Deadline`. It fires no later than the deadline.
#[derive(Debug)]
struct Timer {
    sleep: Pin<Box<Sleep>>,
    /// The waker registered with `sleep`; `None` before the first poll.
    waker: Option<Waker>,
}

impl Timer {
    /// Whether this timer will wake `task` at or before `by`.
    fn will_wake(&self, task: &Waker, by: Instant) -> bool {
        let is_registered = self.waker.as_ref().is_some_and(|waker| waker.will_wake(task));
        is_registered && self.sleep.deadline() <= by && !self.sleep.is_elapsed()
    }
}

impl Deadline {
    /// Creates a deadline that expires at `at`.
    pub(crate) fn at(at: Instant) -> Self {
        Self { at: Some(at), timer: None }
    }

    /// Moves the deadline. With `None` it never expires.
    pub(crate) fn set(&mut self, at: Option<Instant>) {
        self.at = at;
    }
}

impl Future for Deadline {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Some(at) = self.at else { return Poll::Pending };
        // Fast path without a clock read: driver loops poll after every input.
        if self.timer.as_ref().is_some_and(|timer| timer.will_wake(context.waker(), at)) {
            return Poll::Pending;
        }
        if at <= Instant::now() {
            return Poll::Ready(());
        }
        let timer = self.timer.get_or_insert_with(|| Timer {
            sleep: Box::pin(tokio::time::sleep_until(at)),
            waker: None,
        });
        timer.sleep.as_mut().reset(at);
        timer.waker = Some(context.waker().clone());
        let sleep = timer.sleep.as_mut();
        // Tokio's timer does not register the waker if the task has exhausted its coop budget.
        #[cfg(not(madsim))]
        let sleep = tokio::task::unconstrained(sleep);
        pin!(sleep).poll(context)
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    fn after(millis: u64) -> Instant {
        Instant::now() + Duration::from_millis(millis)
    }

    /// Polls the deadline once, and asserts that it is pending.
    async fn poll_once(deadline: &mut Deadline) {
        assert!(timeout(Duration::ZERO, deadline).await.is_err());
    }

    /// Asserts that the deadline expires, and not before `at`.
    async fn assert_expires(mut deadline: Deadline, at: Instant) -> Deadline {
        timeout(Duration::from_secs(60), &mut deadline).await.expect("the deadline expires");
        assert!(Instant::now() >= at);
        deadline
    }

    #[tokio::test]
    async fn expires_at_the_last_time_set() {
        let near = after(20);
        let far = after(60);
        let mut deadline = Deadline::at(near);
        poll_once(&mut deadline).await;
        deadline.set(Some(far));
        let mut deadline = assert_expires(deadline, far).await;
        deadline.set(Some(after(3_600_000)));
        poll_once(&mut deadline).await;
        let near = after(20);
        deadline.set(Some(near));
        let deadline = assert_expires(deadline, near).await;
        let mut deadline = assert_expires(deadline, near).await;
        deadline.set(None);
        poll_once(&mut deadline).await;
    }

    #[tokio::test]
    async fn wakes_a_task_with_exhausted_coop_budget() {
        let busy = tokio::spawn(async {
            while tokio::task::coop::has_budget_remaining() {
                tokio::task::coop::consume_budget().await;
            }
            Deadline::at(after(200)).await;
        });
        timeout(Duration::from_secs(60), busy)
            .await
            .expect("the deadline expires")
            .expect("the task finishes");
    }

    #[tokio::test]
    async fn wakes_the_task_that_polled_last() {
        let at = after(20);
        let mut deadline = Deadline::at(at);
        poll_once(&mut deadline).await;
        tokio::spawn(assert_expires(deadline, at)).await.expect("the task finishes");
    }
}
