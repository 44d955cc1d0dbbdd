//! Implements openraft's `AsyncRuntime` on the node's own tasks and clock, real or simulated.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use openraft_rt::{AsyncRuntime, OptionalSend};

use super::channels::{AsyncMutex, Once, Queue};
use super::type_config::RPC_TIMEOUT;
use super::watch::FifoWatch;
use crate::sync::deadline::Deadline;

/// The node's runtime, adapted for openraft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Runtime;

/// The error of an expired timeout.
#[derive(Debug, thiserror::Error)]
#[error("timed out")]
pub(crate) struct Elapsed;

pin_project_lite::pin_project! {
    /// A future with a timeout.
    pub(crate) struct Timeout<F> {
        #[pin]
        future: F,
        #[pin]
        sleep: Deadline,
    }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let parts = self.project();
        if let Poll::Ready(output) = parts.future.poll(context) {
            return Poll::Ready(Ok(output));
        }
        parts.sleep.poll(context).map(|()| Err(Elapsed))
    }
}

impl AsyncRuntime for Runtime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = tokio::task::JoinHandle<T>;
    type Sleep = Deadline;
    type Instant = Instant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    // From rand 0.10, whose entropy the simulator derives from its seed.
    type ThreadLocalRng = rand::rngs::ThreadRng;
    type Mpsc = Queue;
    type Watch = FifoWatch;
    type Oneshot = Once;
    type Mutex<T: OptionalSend + 'static> = AsyncMutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        tokio::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Deadline::at(tokio::time::Instant::now() + duration)
    }

    fn sleep_until(deadline: Instant) -> Self::Sleep {
        Deadline::at(moment(deadline))
    }

    /// Applies a timeout of at least `RPC_TIMEOUT`. Openraft limits its RPCs to the heartbeat
    /// interval or the minimum election timeout, and has no setting for this; both are shorter than
    /// a round trip on a slow link.
    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Timeout<F> {
        Timeout { future, sleep: Self::sleep(duration.max(RPC_TIMEOUT)) }
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Instant,
        future: F,
    ) -> Timeout<F> {
        Timeout { future, sleep: Self::sleep_until(deadline) }
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        error.is_panic()
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        rand::rng()
    }

    fn new(_threads: usize) -> Self {
        Self
    }

    fn block_on<F, T>(&mut self, _future: F) -> T
    where
        F: Future<Output = T>,
    {
        panic!("block_on is not supported: openraft already runs inside the node's runtime")
    }

    /// Overrides openraft's default, which starts a thread outside the simulator's control.
    async fn spawn_blocking<F, T>(work: F) -> Result<T, std::io::Error>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        run_blocking(work).await
    }
}

/// Converts to the runtime's `Instant`. The simulated runtime uses the standard library's type.
#[cfg(not(madsim))]
fn moment(at: Instant) -> tokio::time::Instant {
    at.into()
}
#[cfg(madsim)]
fn moment(at: Instant) -> tokio::time::Instant {
    at
}

/// Runs slow work on the blocking pool, or inline in simulation.
pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> std::io::Result<T> {
    #[cfg(not(madsim))]
    return tokio::task::spawn_blocking(work).await.map_err(std::io::Error::other);
    #[cfg(madsim)]
    Ok(work())
}

/// Sometimes takes as long as encoding the metadata of a large cluster, so that other tasks run
/// meanwhile.
#[cfg(madsim)]
pub(super) async fn simulate_slow_work() {
    if rand::random_ratio(1, 3) {
        tokio::time::sleep(Duration::from_millis(rand::random_range(1..1_000))).await;
    }
}
