//! Seed addresses and seed names. Names are resolved again each time the seeds are contacted.

use std::collections::BTreeSet;
use std::fmt::{self, Debug};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use sprawl_core::cluster::metadata::NODES_MAX;

/// The timeout for resolving one name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The pending result of a name lookup.
pub type Lookup<'a> = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'a>>;

/// Resolves host names.
pub trait Resolver: Debug + Send + Sync + 'static {
    /// Returns all current addresses of `host`.
    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> Lookup<'a>;
}

/// The operating system's resolver.
#[cfg(not(madsim))]
#[derive(Clone, Copy, Debug)]
pub struct SystemResolver;

#[cfg(not(madsim))]
impl Resolver for SystemResolver {
    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> Lookup<'a> {
        Box::pin(async move { Ok(tokio::net::lookup_host((host, port)).await?.collect()) })
    }
}

/// A seed that is given by name.
#[derive(Clone, Debug)]
pub struct SeedName {
    /// The host name. It may have several addresses, of one node or of many.
    pub host: String,
    /// The port for other nodes.
    pub port: u16,
    /// The resolver for the name.
    pub resolver: Arc<dyn Resolver>,
}

/// The reason why a seed name did not resolve.
#[derive(Debug, thiserror::Error)]
enum ResolveError {
    #[error("no addresses")]
    NoAddresses,
    #[error(transparent)]
    Lookup(io::Error),
    #[error("lookup timed out after {:?}", RESOLVE_TIMEOUT)]
    TimedOut,
}

impl SeedName {
    async fn resolve(&self) -> Result<BTreeSet<SocketAddr>, ResolveError> {
        let lookup = self.resolver.resolve(&self.host, self.port);
        match tokio::time::timeout(RESOLVE_TIMEOUT, lookup).await {
            Ok(Ok(found)) if found.is_empty() => Err(ResolveError::NoAddresses),
            Ok(Ok(found)) => Ok(found.into_iter().take(NODES_MAX).collect()),
            Ok(Err(error)) => Err(ResolveError::Lookup(error)),
            Err(_) => Err(ResolveError::TimedOut),
        }
    }
}

impl fmt::Display for SeedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// All seeds of a node.
#[derive(Clone, Debug)]
pub(crate) struct Seeds {
    /// The node's own advertised address.
    pub(crate) own: SocketAddr,
    pub(crate) addresses: BTreeSet<SocketAddr>,
    pub(crate) names: Vec<SeedName>,
}

/// The addresses of the seeds at one moment.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ResolvedSeeds {
    /// Every address.
    pub(crate) all: BTreeSet<SocketAddr>,
    /// The addresses that must answer before a cluster is bootstrapped. A name with both IPv4 and
    /// IPv6 addresses contributes only those of the node's own family, because a node often
    /// listens on just one.
    pub(crate) required: BTreeSet<SocketAddr>,
    /// The names that did not resolve, each with the reason.
    pub(crate) unresolved: Vec<String>,
}

impl Seeds {
    /// Resolves all names concurrently.
    pub(crate) async fn resolve(&self) -> ResolvedSeeds {
        let all = self.addresses.clone();
        let required = self.addresses.clone();
        let mut resolved = ResolvedSeeds { all, required, unresolved: Vec::new() };
        let is_own_family = |address: &SocketAddr| address.is_ipv4() == self.own.is_ipv4();
        let results = join_all(self.names.iter().map(SeedName::resolve)).await;
        for (name, result) in self.names.iter().zip(results) {
            match result {
                Ok(found) => {
                    let has_own_family = found.iter().any(is_own_family);
                    let required = found.iter().filter(|one| !has_own_family || is_own_family(one));
                    resolved.required.extend(required);
                    resolved.all.extend(found);
                }
                Err(why) => resolved.unresolved.push(format!("{name} ({why})")),
            }
        }
        resolved
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    /// Treats a name as a list of its addresses.
    #[derive(Debug)]
    struct ListResolver;

    impl Resolver for ListResolver {
        fn resolve<'a>(&'a self, host: &'a str, port: u16) -> Lookup<'a> {
            let parse = move |ip: &str| {
                ip.parse().map(|ip| SocketAddr::new(ip, port)).map_err(io::Error::other)
            };
            Box::pin(async move { host.split_whitespace().map(parse).collect() })
        }
    }

    #[tokio::test]
    async fn all_addresses_are_returned_and_one_family_is_required() {
        let set = |all: &[&str]| {
            all.iter().map(|one| one.parse().expect("the address is valid")).collect()
        };
        let name = |host: &str| SeedName {
            host: host.to_owned(),
            port: 7,
            resolver: Arc::new(ListResolver),
        };
        let seeds = Seeds {
            own: ([10, 0, 0, 1], 7).into(),
            addresses: set(&["[::9]:7"]),
            names: ["::1 10.0.0.1 10.0.0.2", "::3", "unknown", ""].map(name).into(),
        };
        let ResolvedSeeds { all, required, unresolved } = seeds.resolve().await;
        assert_eq!(required, set(&["10.0.0.1:7", "10.0.0.2:7", "[::3]:7", "[::9]:7"]));
        assert_eq!(all, &required | &set(&["[::1]:7"]));
        assert_eq!(unresolved.len(), 2, "{unresolved:?}");
        assert!(unresolved[0].starts_with("unknown:7 ("), "{unresolved:?}");
    }
}
