//! Requests to read files again. Like SIGHUP, which causes them, they concern the whole process.

use std::fmt::{self, Display};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::sync::watch::WatchSender;

/// Reloads one value. Returns whether the value still exists.
type Reloader = Box<dyn Fn() -> bool + Send>;

/// The number of requests so far, and its copy for tasks to wait on.
static COUNT: AtomicU64 = AtomicU64::new(0);
static ANNOUNCED: LazyLock<WatchSender<u64>> = LazyLock::new(|| WatchSender::new(0));
static RELOADERS: Mutex<Vec<Reloader>> = Mutex::new(Vec::new());

/// Wakes all [`Requests`], and reloads the certificates of clients. Blocks on the disk.
pub fn request() {
    let mut reloaders = lock(&RELOADERS);
    ANNOUNCED.set(COUNT.fetch_add(1, Ordering::SeqCst) + 1);
    reloaders.retain(|reload| reload());
}

/// The reload requests that one task has yet to handle.
#[derive(Debug)]
pub struct Requests {
    handled: u64,
}

impl Requests {
    /// Subscribes to all requests since the process started, so that none is lost during startup.
    #[must_use]
    pub fn subscribe() -> Self {
        Self { handled: 0 }
    }

    /// Waits for a request. Several pending ones count as one. Cancel safe.
    pub async fn next(&mut self) {
        ANNOUNCED.subscribe().wait_for(|count| *count > self.handled).await;
        self.handled = COUNT.load(Ordering::SeqCst);
    }

    /// Waits for a request for at most `interval`. Returns whether there was one.
    pub(crate) async fn next_within(&mut self, interval: Duration) -> bool {
        tokio::time::timeout(interval, self.next()).await.is_ok()
    }
}

/// A value that is loaded again at each request, without a task or a runtime.
pub(crate) struct Reloaded<T>(Arc<Mutex<Arc<T>>>);

impl<T: Send + Sync + 'static> Reloaded<T> {
    /// Loads the first value. A later failure is logged, and the previous value stays.
    pub(crate) fn load<E: Display>(
        load: impl Fn() -> Result<T, E> + Send + 'static,
    ) -> Result<Self, E> {
        // Locked first, so that no request falls between loading and registering.
        let mut reloaders = lock(&RELOADERS);
        let current = Arc::new(Mutex::new(Arc::new(load()?)));
        let weak = Arc::downgrade(&current);
        reloaders.push(Box::new(move || {
            let Some(current) = weak.upgrade() else { return false };
            match load() {
                Ok(value) => *lock(&current) = Arc::new(value),
                Err(error) => tracing::warn!(%error, "keeping the previous content of a file"),
            }
            true
        }));
        Ok(Self(current))
    }

    pub(crate) fn current(&self) -> Arc<T> {
        lock(&self.0).clone()
    }
}

impl<T> fmt::Debug for Reloaded<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reloaded")
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
