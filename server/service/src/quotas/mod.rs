//! Quotas that operators configure: rates, connections, topics and stored bytes.
//!
//! The definitions are in the cluster metadata, and each node enforces them on its own clients.
//! A request that no quota selects takes no lock here, and starts no task.
//!
//! # Z7. A request is admitted while its quotas have budget, and then charged in full
//!
//! The messages of a batch to one topic are admitted together. A full table of budgets evicts no
//! debt.
//!
//! *Without it:* a request larger than the burst is refused forever, a resent batch spends its
//! budget on duplicates, and a client with many identities erases its debts.

mod actors;
mod bucket;
mod budget;
mod connections;
mod consume;
mod creation;
mod dead_letters;
pub mod definitions;
pub mod kafka;
mod ledger;
mod publish;
mod storage;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::cluster::metadata::View;
use sprawl_core::time::Time;

use crate::{Caller, Service};
pub(crate) use budget::TopicScope;
use budget::{Budget, Limit};
pub(crate) use connections::ConnectionClaims;
pub use consume::FETCH_RATE_SECONDS;
pub use publish::{Write, WriteCharge};

/// The wait that is reported for a limit that only a deletion lifts. Front ends round it up to a
/// minute.
pub(crate) const CAPACITY_RETRY_AFTER: Duration = Duration::from_millis(59_999);

impl crate::ServiceError {
    /// Returns the time after which a rate quota admits a request that it has rejected.
    pub fn rate_limit_wait(&self) -> Option<Duration> {
        let Self::QuotaExceeded { retry_after, .. } = self else { return None };
        Some(*retry_after).filter(|wait| *wait != CAPACITY_RETRY_AFTER)
    }
}

/// The usage that a node has counted.
#[derive(Debug, Default)]
pub(crate) struct QuotaState {
    usage: Mutex<Usage>,
    connections: Arc<connections::ConnectionCounts>,
}

/// The state that one request checks and charges as a whole.
#[derive(Debug, Default)]
struct Usage {
    ledger: ledger::Ledger,
    creations: creation::PendingCreations,
    storage: storage::StoredBytes,
}

/// The definitions of quotas, and their enforcement.
#[derive(Clone, Copy, Debug)]
pub struct Quotas<'a> {
    service: &'a Service,
    state: &'a QuotaState,
}

impl<'a> Quotas<'a> {
    pub(crate) fn new(service: &'a Service, state: &'a QuotaState) -> Self {
        Self { service, state }
    }

    /// Returns whether the cluster has any quota.
    pub fn has_quotas(self) -> bool {
        !self.service.view().settings.access().quotas.is_empty()
    }

    /// Returns the quotas that select the caller, and set at least one of `limits`.
    fn budgets(self, caller: &Caller, limits: &[Limit]) -> Vec<Budget> {
        Budget::select(&self.service.view(), caller, limits)
    }

    /// Locks the usage. The view and the time are read under the lock, so that neither is older
    /// than what the previous holder saw.
    fn lock_usage(self) -> (MutexGuard<'a, Usage>, Arc<View>, Time) {
        let mut usage = lock(&self.state.usage);
        let view = self.service.view();
        let now = Time(0) + self.service.uptime();
        usage.ledger.sweep(now, |name| view.settings.access().quotas.contains_key(name));
        (usage, view, now)
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
