//! Runs the registry's work off the threads that serve connections, and commits its changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use sprawl_core::cluster::metadata::{CatalogChange, View};
use sprawl_core::zoo::is_planted;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;

use super::Schemas;
use super::cache::SchemaCache;
use super::error::RegistryError;
use super::grants::may_register;
use super::store::{Edit, Registry};
use crate::monitor::blocking;
use crate::pools::Pool;
use crate::{Caller, ServiceError};

/// The maximum number of threads that work for one [`Lane`] at a time.
const THREADS_MAX: usize = 4;
/// The maximum number of times that a change is planned while other nodes change the registry.
const ATTEMPTS_MAX: usize = 20;
/// The longest time that a read waits for the metadata's leader.
const SYNC_WAIT_MAX: Duration = Duration::from_secs(3);

/// The registry's state on one node.
#[derive(Debug)]
pub(crate) struct SchemaState {
    cache: SchemaCache,
    /// The free threads of each [`Lane`].
    threads: [Arc<Semaphore>; 3],
    /// Held during a change, because changes from one node would make each other retry.
    turn: Mutex<()>,
    pub(super) accepted: AtomicU64,
    pub(super) rejected: AtomicU64,
}

impl Default for SchemaState {
    fn default() -> Self {
        Self {
            cache: SchemaCache::default(),
            threads: std::array::from_fn(|_| Arc::new(Semaphore::new(THREADS_MAX))),
            turn: Mutex::default(),
            accepted: AtomicU64::default(),
            rejected: AtomicU64::default(),
        }
    }
}

/// A kind of work with its own threads, so that a slow request never delays publishing.
#[derive(Clone, Copy)]
pub(super) enum Lane {
    Requests,
    Validation,
    Decoding,
}

/// The size of the registry, and this node's counts since its start.
pub struct SchemaStatistics {
    pub subjects: u64,
    pub schemas: u64,
    /// The size of the stored schemas.
    pub bytes: u64,
    /// Messages that were valid under their topic's subject.
    pub accepted: u64,
    /// Messages that were not.
    pub rejected: u64,
    /// Stored schemas that had to be parsed.
    pub cache_misses: u64,
}

impl<'a> Schemas<'a> {
    /// Returns this node's cache of parsed schemas.
    pub fn cache(self) -> &'a SchemaCache {
        &self.state.cache
    }

    /// Returns the values of the registry's metrics.
    pub fn statistics(self) -> SchemaStatistics {
        let state = Registry(&self.service.view()).state().unwrap_or_default();
        SchemaStatistics {
            subjects: state.subjects,
            schemas: state.schemas,
            bytes: state.bytes,
            accepted: self.state.accepted.load(Ordering::Relaxed),
            rejected: self.state.rejected.load(Ordering::Relaxed),
            cache_misses: self.cache().misses(),
        }
    }

    /// Runs `work` on a blocking thread, with the current view.
    pub(super) async fn with_registry<T: Send + 'static>(
        self,
        lane: Lane,
        work: impl FnOnce(Registry<'_>, &SchemaCache) -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        let permit = self.state.threads[lane as usize].clone().acquire_owned().await;
        let view = self.service.view();
        let cache = self.cache().clone();
        let result = blocking(move || {
            let _permit = permit;
            work(Registry(&view), &cache)
        });
        let interrupted = || ServiceError::Unavailable("schema processing was interrupted".into());
        result.await.ok_or_else(interrupted)
    }

    /// Waits until the view has every change of the registry that any node has confirmed.
    pub(super) async fn catch_up_registry(self) -> Result<(), ServiceError> {
        if is_planted("schema-absence-unconfirmed") {
            return Ok(());
        }
        // Asking the other nodes writes nothing, but needs all of them.
        if self.service.catch_up_view().await {
            return Ok(());
        }
        let synced = timeout(SYNC_WAIT_MAX, self.service.sync_catalog()).await;
        synced.ok().and_then(Result::ok).ok_or_else(|| {
            let detail = "this node cannot confirm that its copy of the schema registry is current";
            ServiceError::Unavailable(detail.to_owned())
        })
    }

    /// Answers a query from a current view. A node that cannot catch up answers with what it has,
    /// but does not report anything as missing.
    pub(super) async fn read_registry<T: Send + 'static>(
        self,
        query: impl FnOnce(Registry<'_>, &SchemaCache) -> Result<T, RegistryError> + Send + 'static,
    ) -> Result<T, RegistryError> {
        let caught_up = self.catch_up_registry().await;
        let result = self.with_registry(Lane::Requests, query).await?;
        if result.as_ref().is_err_and(RegistryError::is_absence) {
            caught_up?;
        }
        result
    }

    /// Commits the change that `plan` makes, and returns its result. The result, also an error,
    /// counts only if the registry has not changed since `plan` read it.
    pub(super) async fn edit_registry<T, F>(
        self,
        caller: &Caller,
        plan: F,
    ) -> Result<T, RegistryError>
    where
        T: Send + 'static,
        F: Fn(&mut Edit<'_>, &SchemaCache) -> Result<T, RegistryError> + Send + Sync + 'static,
    {
        self.service.await_first_level().await;
        let plan = Arc::new(plan);
        let _turn = self.state.turn.lock().await;
        for _ in 0..ATTEMPTS_MAX {
            let plan = plan.clone();
            let granted = self.service.access().permissions(caller)?;
            let planned = self.with_registry(Lane::Requests, move |registry, cache| {
                let mut edit = Edit::new(registry)?;
                let result = plan(&mut edit, cache).and_then(|value| {
                    edit.check_share(|name| {
                        granted.as_ref().is_none_or(|granted| may_register(granted, name))
                    })?;
                    Ok(value)
                });
                let updates = if result.is_ok() { edit.finish() } else { Vec::new() };
                Ok::<_, RegistryError>((registry.state()?.revision, updates, result))
            });
            let (revision, updates, result) = planned.await??;
            let commit = |view: &View| {
                let is_current = Registry(view).state()?.revision == revision
                    || is_planted("stale-schema-edit-commits");
                let updates = if is_current { updates.clone() } else { Vec::new() };
                Ok::<_, RegistryError>((CatalogChange { updates, topics: Vec::new() }, is_current))
            };
            if self.service.edit_catalog(commit).await? {
                if matches!(result, Err(RegistryError::Full(_))) {
                    self.service.pools().count_rejection(Pool::SCHEMAS);
                }
                return result;
            }
        }
        let detail = "other nodes keep changing the schema registry; send the request again";
        Err(ServiceError::Unavailable(detail.to_owned()).into())
    }
}
