//! Verification of passwords by a bind to an LDAP directory.
//!
//! Each verification has its own connection, so one user's bind never affects another's.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use sprawl_core::cluster::access::ClientIdentity;
use sprawl_server_service::auth::external::{
    PasswordVerifier, ProviderStatus, Verification, VerifyError,
};
use sprawl_server_service::auth::provider_settings::{LdapSettings, UserLookup};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::client::{OwnedTask, ProviderMonitor, StartError};

mod directory;
mod names;
mod servers;

use directory::{Directory, DirectoryError};
pub(crate) use names::check_filter;
use servers::Servers;

/// The maximum number of connections that verify passwords.
const CONNECTIONS_MAX: usize = 16;
/// The longest wait for one of those connections, beyond the time that a silent server holds them.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(5);
/// The interval at which the directory is probed for the health check.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// The maximum length of a user name in bytes.
const USER_BYTES_MAX: usize = 256;
/// The maximum length of a password in bytes.
const PASSWORD_BYTES_MAX: usize = 1_024;

/// A verifier of the passwords in one directory.
pub struct LdapVerifier {
    servers: Servers,
    directory: Arc<Directory>,
    monitor: Arc<ProviderMonitor>,
    connections: Semaphore,
    queue_wait: Duration,
    _prober: OwnedTask<()>,
}

impl LdapVerifier {
    /// Creates a verifier, and starts to probe the directory on the current runtime. The directory
    /// may be down.
    ///
    /// # Errors
    ///
    /// Fails if a URL or the CA file is unusable.
    pub fn start(settings: LdapSettings) -> Result<Self, StartError> {
        let servers = Servers::new(&settings.url, settings.timeout)?;
        let queue_wait = settings.timeout.saturating_add(QUEUE_WAIT_MAX);
        let directory = Arc::new(Directory::new(settings)?);
        let monitor = Arc::new(ProviderMonitor::new("ldap"));
        let probes = probe(servers.clone(), directory.clone(), monitor.clone());
        Ok(Self {
            servers,
            directory,
            monitor,
            connections: Semaphore::new(CONNECTIONS_MAX),
            queue_wait,
            _prober: OwnedTask(tokio::spawn(probes)),
        })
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
        let Ok(Ok(_connection)) = timeout(self.queue_wait, self.connections.acquire()).await else {
            return Err(VerifyError::Unavailable("too many LDAP logins are waiting".to_owned()));
        };
        let directory = self.directory.clone();
        let user = user.to_owned();
        let password = password.to_owned();
        let exchange = move |endpoint| {
            let directory = directory.clone();
            let user = user.clone();
            let password = password.clone();
            async move { directory.authenticate(endpoint, &user, &password).await }.boxed()
        };
        report(&self.monitor, self.servers.run(&exchange).await)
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

    fn failed_servers(&self) -> Vec<String> {
        self.servers.problems()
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
async fn probe(servers: Servers, directory: Arc<Directory>, monitor: Arc<ProviderMonitor>) {
    let exchange = move |endpoint| {
        let directory = directory.clone();
        async move { directory.probe(endpoint).await }.boxed()
    };
    loop {
        // Only the monitor needs the outcome.
        let _ = report(&monitor, servers.probe(&exchange).await);
        sleep(PROBE_INTERVAL).await;
    }
}

/// Records whether the directory worked, and returns the result that a client may see.
fn report<T>(
    monitor: &ProviderMonitor,
    result: Result<T, DirectoryError>,
) -> Result<T, VerifyError> {
    match result {
        Ok(value) => {
            monitor.on_success();
            Ok(value)
        }
        Err(DirectoryError::Rejected(why)) => {
            monitor.on_success();
            Err(VerifyError::Rejected(why.to_owned()))
        }
        Err(DirectoryError::Failed(problem)) => {
            monitor.on_failure(&problem);
            // The client is not authenticated, so it learns nothing about the directory.
            Err(VerifyError::Unavailable("the LDAP directory is not available".to_owned()))
        }
    }
}
