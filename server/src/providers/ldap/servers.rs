//! Failover between the servers of a directory, and between the addresses of each.
//!
//! Servers and addresses that have failed are tried last, until a probe finds them working.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use reqwest::Url;
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::directory::{DirectoryError, Endpoint};
use crate::providers::client::{OwnedTask, StartError, lock, printable};

/// The operations on one connection.
type Exchange<T> = dyn Fn(Endpoint) -> BoxFuture<'static, Result<T, DirectoryError>> + Send + Sync;

/// The servers of a directory, in the order of preference.
#[derive(Clone)]
pub(super) struct Servers(Arc<[Server]>);

struct Server {
    url: Url,
    timeout: Duration,
    /// The reason why no address worked at the last attempt.
    problem: Mutex<Option<String>>,
    failed: Mutex<BTreeSet<SocketAddr>>,
}

impl Servers {
    /// Parses URLs that are separated by commas.
    pub(super) fn new(urls: &str, timeout: Duration) -> Result<Self, StartError> {
        let server = |text: &str| {
            let url = Url::parse(text).ok().filter(Url::has_host);
            let url = url.ok_or_else(|| StartError::Url(text.to_owned()))?;
            Ok(Server { url, timeout, problem: Mutex::default(), failed: Mutex::default() })
        };
        urls.split(',').map(server).collect::<Result<_, _>>().map(Self)
    }

    /// Runs an exchange with one address after another, until one works. A rejection is final, so
    /// that a wrong password counts only once towards a lockout.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        exchange: &Exchange<T>,
    ) -> Result<T, DirectoryError> {
        let mut servers: Vec<_> = self.0.iter().collect();
        servers.sort_by_cached_key(|server| lock(&server.problem).is_some());
        for server in servers {
            let result = async { server.run(server.resolve().await?, exchange).await }.await;
            if server.record(&result) {
                return result;
            }
        }
        Err(self.failure())
    }

    /// Runs an exchange with all addresses at once. Succeeds if any works.
    pub(super) async fn probe(&self, exchange: &Exchange<()>) -> Result<(), DirectoryError> {
        let probes =
            self.0.iter().map(|server| async move { server.record(&server.probe(exchange).await) });
        if join_all(probes).await.contains(&true) { Ok(()) } else { Err(self.failure()) }
    }

    /// Describes each server at which no address works.
    pub(super) fn problems(&self) -> Vec<String> {
        let describe =
            |one: &Server| Some(format!("{}: {}", one.url, lock(&one.problem).as_ref()?));
        self.0.iter().filter_map(describe).collect()
    }

    fn failure(&self) -> DirectoryError {
        DirectoryError::Failed(self.problems().join("; "))
    }
}

impl Server {
    async fn resolve(&self) -> Result<Vec<SocketAddr>, DirectoryError> {
        let port = self.url.port().unwrap_or(if self.url.scheme() == "ldaps" { 636 } else { 389 });
        let name = format!("{}:{port}", self.url.host_str().unwrap_or_default());
        let found = timeout(self.timeout, lookup_host(name)).await;
        let found = found.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let failed = |error| DirectoryError::Failed(format!("resolving the name failed: {error}"));
        let addresses: Vec<_> = found.map_err(failed)?.collect();
        lock(&self.failed).retain(|address| addresses.contains(address));
        Ok(addresses)
    }

    async fn run<T: Send + 'static>(
        &self,
        mut addresses: Vec<SocketAddr>,
        exchange: &Exchange<T>,
    ) -> Result<T, DirectoryError> {
        addresses.sort_by_cached_key(|address| lock(&self.failed).contains(address));
        let mut result = Err(no_address());
        for address in addresses {
            result = self.attempt(address, exchange).await;
            if problem(&result).is_none() {
                break;
            }
        }
        result
    }

    async fn probe(&self, exchange: &Exchange<()>) -> Result<(), DirectoryError> {
        let addresses = self.resolve().await?.into_iter();
        let results = join_all(addresses.map(|address| self.attempt(address, exchange))).await;
        results.into_iter().reduce(Result::or).unwrap_or_else(|| Err(no_address()))
    }

    /// Runs an exchange in its own task, because the LDAP library panics on some malformed
    /// responses.
    async fn attempt<T: Send + 'static>(
        &self,
        address: SocketAddr,
        exchange: &Exchange<T>,
    ) -> Result<T, DirectoryError> {
        let operations = exchange(Endpoint { url: self.url.to_string(), address });
        let mut task = OwnedTask(tokio::spawn(timeout(self.timeout, operations)));
        let seconds = self.timeout.as_secs_f64();
        let result = match (&mut task.0).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => {
                Err(DirectoryError::Failed(format!("it did not respond within {seconds} s")))
            }
            Err(_) => Err(DirectoryError::Failed("it sent a malformed response".to_owned())),
        };
        let mut failed = lock(&self.failed);
        let server = self.url.as_str();
        match problem(&result) {
            Some(problem) if failed.insert(address) => {
                tracing::warn!(server, %address, problem, "an LDAP address is not usable");
            }
            None if failed.remove(&address) => {
                tracing::info!(server, %address, "an LDAP address is available again");
            }
            Some(_) | None => {}
        }
        result
    }

    /// Records the outcome of all addresses together, and returns whether the server works.
    fn record<T>(&self, result: &Result<T, DirectoryError>) -> bool {
        let mut recorded = lock(&self.problem);
        *recorded = problem(result);
        recorded.is_none()
    }
}

fn problem<T>(result: &Result<T, DirectoryError>) -> Option<String> {
    match result {
        Err(DirectoryError::Failed(problem)) => Some(printable(problem)),
        Ok(_) | Err(DirectoryError::Rejected(_)) => None,
    }
}

fn no_address() -> DirectoryError {
    DirectoryError::Failed("the name has no address".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an exchange that opens no connection, and the ports for which it has run. The port
    /// `silent` never responds, and the others reject the user.
    fn exchange(silent: u16) -> (Box<Exchange<()>>, Arc<Mutex<Vec<u16>>>) {
        let ports = Arc::new(Mutex::new(Vec::new()));
        let tried = ports.clone();
        let exchange: Box<Exchange<()>> = Box::new(move |Endpoint { address, .. }| {
            lock(&tried).push(address.port());
            match address.port() == silent {
                true => Box::pin(std::future::pending()),
                false => Box::pin(std::future::ready(Err(DirectoryError::Rejected("wrong")))),
            }
        });
        (exchange, ports)
    }

    fn servers() -> Servers {
        let urls = "ldap://127.0.0.1:1,ldap://127.0.0.1:2,ldap://127.0.0.1:3";
        Servers::new(urls, Duration::from_millis(1)).expect("valid URLs")
    }

    #[tokio::test]
    async fn silent_address_of_a_name_delays_only_one_login() {
        let servers = servers();
        let (exchange, tried) = exchange(1);
        let addresses = [1, 2, 3].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        for _ in 0..2 {
            assert_eq!(problem(&servers.0[0].run(addresses.to_vec(), &*exchange).await), None);
        }
        assert_eq!(*lock(&tried), [1, 2, 2]);
    }

    #[tokio::test]
    async fn silent_server_is_avoided_until_a_probe_succeeds() {
        let servers = servers();
        let (broken, tried) = exchange(1);
        for _ in 0..2 {
            assert_eq!(problem(&servers.run(&*broken).await), None);
        }
        assert_eq!(*lock(&tried), [1, 2, 2]);
        assert_eq!(servers.problems(), ["ldap://127.0.0.1:1: it did not respond within 0.001 s"]);
        let (repaired, tried) = exchange(0);
        assert!(servers.probe(&*repaired).await.is_ok());
        assert_eq!(problem(&servers.run(&*repaired).await), None);
        assert_eq!(*lock(&tried), [1, 2, 3, 1]);
    }
}
