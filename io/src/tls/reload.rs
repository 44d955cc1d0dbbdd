//! A TLS configuration that follows its files while the node runs.
//!
//! The files are polled by path and compared by content. That sees every way of replacing them,
//! including the symbolic link swap with which Kubernetes updates a mounted secret.
//!
//! # W1. Changed TLS files take effect only when they are complete
//!
//! Two polls must see the same bytes, the key must match, and a valid certificate is not replaced
//! by an invalid one. Each reload starts an empty session cache.
//!
//! *Without it:* a half-written file fails every new connection, or a resumed session outlives its
//! CA.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use sprawl_core::time::WallTime;

use super::material::{Contents, TlsError, TlsMaterial};
use crate::certificates::TlsFiles;
use crate::certificates::{CertificateSource, CertificateStatus};
use crate::reload::Requests;

/// The time between two reads of the files.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

type Build<T> = Box<dyn Fn(&TlsMaterial) -> Result<T, TlsError> + Send + Sync>;
/// The digest of the files' contents, or the reason that they are unreadable.
type Version = Result<[u8; 32], TlsError>;

/// A value, such as a rustls configuration, that is rebuilt when its TLS files change. Open
/// connections keep the value that they started with.
pub struct Reloadable<T> {
    files: TlsFiles,
    build: Build<T>,
    state: Mutex<State<T>>,
}

struct State<T> {
    current: Arc<T>,
    status: CertificateStatus,
    /// The version that `current` was built from.
    loaded: Version,
    /// The version that the previous poll saw.
    polled: Version,
}

impl<T: Send + Sync + 'static> Reloadable<T> {
    /// Loads the files and builds the first value. `listener` names the certificate in logs,
    /// metrics and health checks.
    ///
    /// # Errors
    ///
    /// Fails if the files are unusable, or if `build` fails. An expired certificate only causes a
    /// warning, so that the node keeps replicating until the certificate is replaced.
    pub fn open(
        listener: &'static str,
        files: TlsFiles,
        build: impl Fn(&TlsMaterial) -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, TlsError> {
        let contents = Contents::read(&files)?;
        let material = TlsMaterial::parse(&files, &contents)?;
        let current = Arc::new(build(&material)?);
        let leaf = material.leaf.validity;
        let ca = material.ca;
        if !leaf.contains(now()) {
            tracing::warn!(listener, "the TLS certificate has expired or is not valid yet");
        }
        let status =
            CertificateStatus { listener, leaf, ca, reloads: 0, reload_failures: 0, problem: None };
        let version = Ok(contents.digest());
        let state = State { current, status, loaded: version.clone(), polled: version };
        Ok(Arc::new(Self { files, build: Box::new(build), state: Mutex::new(state) }))
    }

    /// Returns the value for a new connection.
    pub fn current(&self) -> Arc<T> {
        self.state().current.clone()
    }

    /// Spawns a task that polls the files until the last reference to `self` is dropped.
    pub fn watch(self: &Arc<Self>) {
        let weak = Arc::downgrade(self);
        tokio::spawn(async move {
            let mut requests = Requests::subscribe();
            loop {
                let is_requested = requests.next_within(POLL_INTERVAL).await;
                let Some(this) = weak.upgrade() else { return };
                if tokio::task::spawn_blocking(move || this.refresh(is_requested)).await.is_err() {
                    return;
                }
            }
        });
    }

    /// Reads the files once. Blocks on the disk.
    ///
    /// A change takes effect when two polls in a row see it, so that a half-written file is not
    /// loaded. If the files are unusable, the previous value stays.
    pub fn poll(&self) {
        self.refresh(false);
    }

    /// Reads the files once. A reload request says that they are complete, so they apply at once.
    fn refresh(&self, is_requested: bool) {
        let contents = Contents::read(&self.files);
        let version = contents.as_ref().map(Contents::digest).map_err(TlsError::clone);
        let mut state = self.state();
        let previous = std::mem::replace(&mut state.polled, version.clone());
        if version == state.loaded {
            state.status.problem = None;
            return;
        }
        if version != previous && !is_requested {
            return;
        }
        let is_valid = state.status.leaf.contains(now());
        drop(state);
        let built = contents.and_then(|contents| self.rebuild(&contents, is_valid));
        let mut state = self.state();
        let State { current, status, loaded, .. } = &mut *state;
        match built {
            Ok((value, material)) => {
                *current = Arc::new(value);
                *loaded = version;
                status.leaf = material.leaf.validity;
                status.ca = material.ca;
                status.problem = None;
                status.reloads += 1;
                tracing::info!(listener = status.listener, "reloaded the TLS certificate");
            }
            Err(error) if status.problem == Some(error.to_string()) => {}
            Err(error) => {
                let listener = status.listener;
                tracing::warn!(listener, %error, "keeping the previous TLS certificate");
                status.problem = Some(error.to_string());
                status.reload_failures += 1;
            }
        }
    }

    /// Builds a new value. A certificate that is not valid now never replaces one that is.
    fn rebuild(&self, contents: &Contents, is_valid: bool) -> Result<(T, TlsMaterial), TlsError> {
        let material = TlsMaterial::parse(&self.files, contents)?;
        if is_valid && !material.leaf.validity.contains(now()) {
            let why = "the certificate has expired or is not valid yet".to_owned();
            return Err(TlsError::File(self.files.cert.clone(), why));
        }
        Ok(((self.build)(&material)?, material))
    }

    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: Send + Sync + 'static> CertificateSource for Reloadable<T> {
    fn status(&self) -> CertificateStatus {
        self.state().status.clone()
    }
}

impl<T> fmt::Debug for Reloadable<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloadable").field("files", &self.files).finish_non_exhaustive()
    }
}

/// Reads the system clock, against which the other side checks certificates too.
fn now() -> WallTime {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    WallTime(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
