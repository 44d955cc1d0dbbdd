//! The limits on the queries that a node runs at once, and their counters.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use sprawl_core::error::Refused;
use sprawl_core::streams::Plan;
use sprawl_server_service::ServiceError;
use sprawl_server_service::monitor::blocking;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::Jobs;

/// The maximum number of one-off queries that run at once.
const QUERIES_MAX: usize = 4;
/// The time for which a one-off query waits for its turn.
const QUERY_WAIT_MAX: Duration = Duration::from_secs(10);
/// The maximum number of live queries.
const LIVE_QUERIES_MAX: usize = 32;
/// The maximum number of those that have a join or an aggregation, and so hold state.
const STATEFUL_LIVE_QUERIES_MAX: usize = 8;
/// The maximum number of threads that compile statements and modules at once.
const COMPILERS_MAX: usize = 2;

#[derive(Debug)]
pub(super) struct QuerySlots {
    one_off: Arc<Semaphore>,
    live: Arc<Semaphore>,
    stateful_live: Arc<Semaphore>,
    compilers: Arc<Semaphore>,
    started: AtomicU64,
    rejected: AtomicU64,
}

/// The place of one query under the limits. Dropping it frees the place.
#[derive(Debug)]
pub(super) struct QuerySlot {
    _permits: Vec<OwnedSemaphorePermit>,
}

/// The figures of this node's queries.
#[derive(Debug)]
pub struct QueryStatistics {
    pub running: u64,
    pub live: u64,
    /// The number of one-off and live queries since the node started.
    pub started: u64,
    /// The number of those that found no free place.
    pub rejected: u64,
}

impl Default for QuerySlots {
    fn default() -> Self {
        let semaphore = |permits| Arc::new(Semaphore::new(permits));
        Self {
            one_off: semaphore(QUERIES_MAX),
            live: semaphore(LIVE_QUERIES_MAX),
            stateful_live: semaphore(STATEFUL_LIVE_QUERIES_MAX),
            compilers: semaphore(COMPILERS_MAX),
            started: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
        }
    }
}

impl QuerySlots {
    /// Waits for the turn of a one-off query.
    pub(super) async fn one_off(&self) -> Result<QuerySlot, ServiceError> {
        let permit = timeout(QUERY_WAIT_MAX, self.one_off.clone().acquire_owned()).await;
        let permits = permit.ok().and_then(Result::ok).map(|permit| vec![permit]);
        self.admit(permits, "too many queries run on this node; retry later")
    }

    /// Admits a live query.
    pub(super) fn live(&self, plan: &Plan) -> Result<QuerySlot, ServiceError> {
        let is_stateful = plan.join.is_some() || plan.aggregation.is_some();
        let needed = std::iter::once(&self.live).chain(is_stateful.then_some(&self.stateful_live));
        let permits = needed.map(|slots| slots.clone().try_acquire_owned().ok()).collect();
        self.admit(permits, "too many live queries run on this node; end one, or create a job")
    }

    /// Runs a compiler on a blocking thread, when it is its turn.
    pub(super) async fn compile<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        let permit = self.compilers.clone().acquire_owned().await;
        let work = move || {
            let _permit = permit;
            work()
        };
        run_blocking(work).await
    }

    fn admit(
        &self,
        permits: Option<Vec<OwnedSemaphorePermit>>,
        rejection: &'static str,
    ) -> Result<QuerySlot, ServiceError> {
        let counter = if permits.is_some() { &self.started } else { &self.rejected };
        counter.fetch_add(1, Ordering::Relaxed);
        Ok(QuerySlot { _permits: permits.ok_or(Refused::Overloaded(rejection))? })
    }
}

impl Jobs {
    /// Returns the figures of this node's queries.
    pub fn query_statistics(&self) -> QueryStatistics {
        let slots = &self.state.slots;
        QueryStatistics {
            running: (QUERIES_MAX - slots.one_off.available_permits()) as u64,
            live: (LIVE_QUERIES_MAX - slots.live.available_permits()) as u64,
            started: slots.started.load(Ordering::Relaxed),
            rejected: slots.rejected.load(Ordering::Relaxed),
        }
    }
}

/// Runs work off the threads that serve connections.
pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ServiceError> {
    blocking(work).await.ok_or_else(interrupted)
}

pub(super) fn interrupted() -> ServiceError {
    ServiceError::Unavailable("the statement was interrupted".to_owned())
}
