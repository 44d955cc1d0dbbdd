//! The limits on the queries that a node runs at once, and their counters.
//!
//! One principal can reach each limit. The others then share a reserve above it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use sprawl_core::error::Refused;
use sprawl_core::fair_share::FairShare;
use sprawl_core::streams::Plan;
use sprawl_server_service::monitor::blocking;
use sprawl_server_service::pools::{Ledger, Place, Pool};
use sprawl_server_service::{Caller, ServiceError};
use tokio::sync::Semaphore;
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
    one_off: Ledger,
    live: Ledger,
    stateful_live: Ledger,
    compilers: Arc<Semaphore>,
    started: AtomicU64,
    rejected: AtomicU64,
}

/// The place of one query under the limits. Dropping it frees the place.
#[derive(Debug)]
pub(super) struct QuerySlot {
    _places: Vec<Place>,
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
        let pool = |limit| Ledger::new(FairShare::above(limit));
        Self {
            one_off: pool(QUERIES_MAX),
            live: pool(LIVE_QUERIES_MAX),
            stateful_live: pool(STATEFUL_LIVE_QUERIES_MAX),
            compilers: Arc::new(Semaphore::new(COMPILERS_MAX)),
            started: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
        }
    }
}

impl QuerySlots {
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
}

impl Jobs {
    /// Waits for the turn of a one-off query.
    pub(super) async fn one_off_slot(&self, caller: &Caller) -> Result<QuerySlot, ServiceError> {
        let place =
            timeout(QUERY_WAIT_MAX, self.state.slots.one_off.take(caller.principal())).await;
        let rejection = "too many queries run on this node, and this client has its fair share; \
            retry later";
        self.admit_query(place.map(|place| vec![place]).map_err(|_| Pool::QUERIES), rejection)
    }

    /// Admits a live query.
    pub(super) fn live_slot(
        &self,
        caller: &Caller,
        plan: &Plan,
    ) -> Result<QuerySlot, ServiceError> {
        let slots = &self.state.slots;
        let mut needed = vec![(&slots.live, Pool::LIVE_QUERIES)];
        if plan.join.is_some() || plan.aggregation.is_some() {
            needed.push((&slots.stateful_live, Pool::LIVE_AGGREGATES));
        }
        let places = needed.iter().map(|(all, pool)| all.try_take(caller.principal()).ok_or(*pool));
        let rejection = "too many live queries run on this node, and this client has its fair \
            share; end one, or create a job";
        self.admit_query(places.collect(), rejection)
    }

    fn admit_query(
        &self,
        places: Result<Vec<Place>, Pool>,
        rejection: &'static str,
    ) -> Result<QuerySlot, ServiceError> {
        self.service.memory().check_for_state()?;
        let slots = &self.state.slots;
        let counter = if places.is_ok() { &slots.started } else { &slots.rejected };
        counter.fetch_add(1, Ordering::Relaxed);
        let places = places.inspect_err(|pool| self.service.pools().count_rejection(*pool));
        Ok(QuerySlot { _places: places.map_err(|_| Refused::Overloaded(rejection))? })
    }

    /// Returns the figures of this node's queries.
    pub fn query_statistics(&self) -> QueryStatistics {
        let slots = &self.state.slots;
        QueryStatistics {
            running: slots.one_off.used() as u64,
            live: slots.live.used() as u64,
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
