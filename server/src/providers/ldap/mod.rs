//! Verification of passwords by a bind to an LDAP directory.
//!
//! Each verification has its own connection, so one user's bind never affects another's.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cluster::access::ClientIdentity;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::client::{OwnedTask, ProviderMonitor};
use crate::auth::external::{PasswordVerifier, ProviderStatus, Verification, VerifyError};

mod directory;
mod names;

pub use crate::auth::provider_settings::{GroupSearch, LdapSettings, ServiceAccount, UserLookup};
use directory::{Directory, DirectoryError};
pub(crate) use names::check_filter;

/// The maximum number of connections that verify passwords.
const CONNECTIONS_MAX: usize = 16;
/// The longest wait for one of those connections.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(5);
/// The timeout of all operations on one connection together.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which the directory is probed for the health check.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// The maximum length of a user name in bytes.
const USER_BYTES_MAX: usize = 256;
/// The maximum length of a password in bytes.
const PASSWORD_BYTES_MAX: usize = 1_024;

/// A verifier of the passwords in one directory.
pub struct LdapVerifier {
    directory: Arc<Directory>,
    monitor: Arc<ProviderMonitor>,
    connections: Semaphore,
    _prober: OwnedTask<()>,
}

impl LdapVerifier {
    /// Creates a verifier, and starts to probe the directory on the current runtime. The directory
    /// may be down.
    ///
    /// # Errors
    ///
    /// Fails if the CA file is unusable.
    pub fn start(settings: LdapSettings) -> Result<Self, String> {
        let directory = Arc::new(Directory::new(settings)?);
        let monitor = Arc::new(ProviderMonitor::new("ldap"));
        let _prober = OwnedTask(tokio::spawn(probe(directory.clone(), monitor.clone())));
        Ok(Self { directory, monitor, connections: Semaphore::new(CONNECTIONS_MAX), _prober })
    }

    async fn identify(&self, user: &str, password: &str) -> Result<ClientIdentity, VerifyError> {
        // A bind with an empty password is anonymous (RFC 4513, 5.1.2), and many servers report
        // success for it. Some also end a password at its first NUL.
        let is_plausible = (1..=PASSWORD_BYTES_MAX).contains(&password.len())
            && !password.contains('\0')
            && (1..=USER_BYTES_MAX).contains(&user.len())
            && !user.contains(char::is_control);
        if !is_plausible {
            return Err(VerifyError::Rejected(directory::WRONG_CREDENTIALS.to_owned()));
        }
        let Ok(Ok(_connection)) = timeout(QUEUE_WAIT_MAX, self.connections.acquire()).await else {
            return Err(VerifyError::Unavailable("too many LDAP logins are waiting".to_owned()));
        };
        let directory = self.directory.clone();
        let (user, password) = (user.to_owned(), password.to_owned());
        exchange(&self.monitor, async move { directory.authenticate(&user, &password).await }).await
    }
}

impl PasswordVerifier for LdapVerifier {
    fn verify<'a>(&'a self, user: &'a str, password: &'a str) -> Verification<'a> {
        Box::pin(async move {
            let result = self.identify(user, password).await;
            self.monitor.on_verification(&result);
            result
        })
    }

    fn status(&self) -> ProviderStatus {
        self.monitor.status()
    }
}

impl fmt::Debug for LdapVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LdapVerifier").finish_non_exhaustive()
    }
}

/// Keeps the reported state current between logins.
async fn probe(directory: Arc<Directory>, monitor: Arc<ProviderMonitor>) {
    loop {
        let directory = directory.clone();
        // The monitor has recorded the outcome.
        let _ = exchange(&monitor, async move { directory.probe().await }).await;
        sleep(PROBE_INTERVAL).await;
    }
}

/// Runs an exchange with the directory, and records whether the directory worked. The exchange has
/// its own task, because the LDAP library panics on some malformed responses.
async fn exchange<T: Send + 'static>(
    monitor: &ProviderMonitor,
    operations: impl Future<Output = Result<T, DirectoryError>> + Send + 'static,
) -> Result<T, VerifyError> {
    let mut task = OwnedTask(tokio::spawn(timeout(EXCHANGE_TIMEOUT, operations)));
    let problem = match (&mut task.0).await {
        Ok(Ok(Ok(value))) => {
            monitor.on_success();
            return Ok(value);
        }
        Ok(Ok(Err(DirectoryError::Rejected(why)))) => {
            monitor.on_success();
            return Err(VerifyError::Rejected(why.to_owned()));
        }
        Ok(Ok(Err(DirectoryError::Failed(problem)))) => problem,
        Ok(Err(_)) => format!("it did not respond within {} s", EXCHANGE_TIMEOUT.as_secs()),
        Err(_) => "it sent a malformed response".to_owned(),
    };
    monitor.on_failure(&problem);
    // The client is not authenticated, so it learns nothing about the directory.
    Err(VerifyError::Unavailable("the LDAP directory is not available".to_owned()))
}
