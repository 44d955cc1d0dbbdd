//! The parts that the OpenID Connect and LDAP clients share: trusted certificates, and the state
//! that health checks and metrics report.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustls::ClientConfig;
use sprawl_core::cluster::access::ClientIdentity;
use sprawl_io::tls::{reloading_client_config, trusted_roots};
use sprawl_server_service::auth::external::{ProviderStatus, VerifyError};
use tokio::task::JoinHandle;

/// The maximum number of groups that a provider may report for one user.
pub(super) const GROUPS_MAX: usize = 500;
/// The maximum length of a reported problem in characters. It may quote the provider.
const PROBLEM_CHARS_MAX: usize = 400;

/// The reason why the client of a provider cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The trusted certificates cannot be loaded.
    #[error("{0}")]
    Tls(String),
    /// A URL is invalid.
    #[error("'{0}' is not a valid URL")]
    Url(String),
    /// Two providers have the same name or issuer.
    #[error("the provider {0} has the name or the issuer of another")]
    Duplicate(String),
}

/// Records the outcome of requests to a provider, and of verifications.
#[derive(Debug)]
pub(super) struct ProviderMonitor {
    name: String,
    problem: Mutex<Option<String>>,
    failures: AtomicU64,
    accepted: AtomicU64,
    rejected: AtomicU64,
    unavailable: AtomicU64,
}

impl ProviderMonitor {
    /// Creates the monitor of a provider, which counts as down until it has responded.
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            problem: Mutex::new(Some("it has not responded yet".to_owned())),
            failures: AtomicU64::new(0),
            accepted: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
            unavailable: AtomicU64::new(0),
        }
    }

    pub(super) fn on_success(&self) {
        if lock(&self.problem).take().is_some() {
            tracing::info!(provider = self.name, "the identity provider is available");
        }
    }

    /// Records a failed request. Logs it unless the previous one failed in the same way.
    pub(super) fn on_failure(&self, problem: &str) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        let problem = printable(problem);
        let previous = lock(&self.problem).replace(problem.clone());
        if previous.as_ref() != Some(&problem) {
            tracing::warn!(provider = self.name, problem, "the identity provider is not usable");
        }
    }

    pub(super) fn on_verification(&self, result: &Result<ClientIdentity, VerifyError>) {
        let counter = match result {
            Ok(_) => &self.accepted,
            Err(VerifyError::Rejected(_)) => &self.rejected,
            Err(VerifyError::Unavailable(_)) => &self.unavailable,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn status(&self) -> ProviderStatus {
        ProviderStatus {
            problem: lock(&self.problem).clone(),
            failures: self.failures.load(Ordering::Relaxed),
            accepted: self.accepted.load(Ordering::Relaxed),
            rejected: self.rejected.load(Ordering::Relaxed),
            unavailable: self.unavailable.load(Ordering::Relaxed),
        }
    }
}

/// A spawned task that stops when this is dropped.
#[derive(Debug)]
pub(super) struct OwnedTask<T>(pub(super) JoinHandle<T>);

impl<T> Drop for OwnedTask<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Shortens a problem to one line for logs and health findings.
pub(super) fn printable(problem: &str) -> String {
    let characters = problem.chars().map(|one| if one.is_control() { ' ' } else { one });
    characters.take(PROBLEM_CHARS_MAX).collect()
}

/// Locks a mutex whose value is valid after every single operation.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns TLS settings that trust only the certificates in `ca`, or else the system's.
pub(super) fn tls_config(ca: Option<&Path>) -> Result<ClientConfig, StartError> {
    let ca = ca.map(Path::to_owned);
    reloading_client_config(move || trusted_roots(ca.as_deref()))
        .map_err(|error| StartError::Tls(error.to_string()))
}
