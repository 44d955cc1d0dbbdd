//! The signing keys of one provider, and the tokens that they have verified.
//!
//! One background task fetches the provider's signing keys. A request waits for it only if its
//! token names a key that the node does not have.

use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lru::LruCache;
use sprawl_core::cluster::access::{ClientIdentity, SecretHash};
use sprawl_core::time::WallTime;
use sprawl_server_service::auth::external::{ProviderStatus, VerifyError};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{sleep, timeout};

use super::OidcProvider;
use super::discovery::Discovery;
use super::keys::{KeySet, SignatureError};
use super::token::SignedToken;
use crate::providers::client::{OwnedTask, ProviderMonitor, StartError, lock};

/// The interval at which the keys are fetched, and so the time for which a removed key still works.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// The interval at which the keys are fetched after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum time between two fetches, which keeps clients from flooding the provider.
const FETCH_GAP_MIN: Duration = Duration::from_secs(2);
/// The longest time for which a request waits for new keys.
const KEY_WAIT_MAX: Duration = Duration::from_secs(10);
/// The maximum number of requests that wait for new keys.
const KEY_WAITERS_MAX: usize = 1_024;
/// The maximum number of verified tokens that are cached.
const CACHED_TOKENS_MAX: NonZeroUsize = NonZeroUsize::new(4_096).expect("non-zero constant");

/// A verifier of the signatures of one provider.
pub(super) struct Issuer {
    pub(super) provider: OidcProvider,
    shared: Arc<Shared>,
    waiters: Semaphore,
    _refresher: OwnedTask<()>,
}

/// The state that requests share with the task that fetches keys.
struct Shared {
    latest: watch::Sender<LatestFetch>,
    fetches_started: AtomicU64,
    fetch_wanted: Notify,
    monitor: ProviderMonitor,
}

/// The state after the most recent attempt to fetch keys.
struct LatestFetch {
    /// The attempt's number, from 1.
    number: u64,
    has_succeeded: bool,
    /// The keys of the most recent successful attempt.
    trusted: Arc<TrustedKeys>,
}

/// Signing keys, and the tokens that they verified. Replacing the keys drops those tokens too.
struct TrustedKeys {
    keys: KeySet,
    verified: Mutex<LruCache<SecretHash, ClientIdentity>>,
}

impl Issuer {
    /// Starts to fetch the provider's keys on the current runtime.
    pub(super) fn start(provider: OidcProvider) -> Result<Self, StartError> {
        let discovery = Discovery::new(&provider)?;
        let label = provider.name.as_ref().map_or("oidc".to_owned(), |name| format!("oidc {name}"));
        let trusted = TrustedKeys::new(KeySet::default());
        let shared = Arc::new(Shared {
            latest: watch::Sender::new(LatestFetch { number: 0, has_succeeded: false, trusted }),
            fetches_started: AtomicU64::new(0),
            fetch_wanted: Notify::new(),
            monitor: ProviderMonitor::new(&label),
        });
        let _refresher = OwnedTask(tokio::spawn(refresh_keys(discovery, shared.clone())));
        Ok(Self { provider, shared, waiters: Semaphore::new(KEY_WAITERS_MAX), _refresher })
    }

    pub(super) fn status(&self) -> ProviderStatus {
        self.shared.monitor.status()
    }

    /// Returns the identity of an unexpired token that the present keys have verified.
    pub(super) fn cached(&self, token: &SecretHash, now: WallTime) -> Option<ClientIdentity> {
        self.shared.latest.borrow().trusted.cached(token, now)
    }

    /// Verifies a token's signature, and caches its identity under `hash`.
    pub(super) async fn verify(
        &self,
        token: &SignedToken<'_>,
        hash: SecretHash,
        identity: ClientIdentity,
    ) -> Result<ClientIdentity, VerifyError> {
        let trusted = self.signing_keys(token).await?;
        lock(&trusted.verified).put(hash, identity.clone());
        Ok(identity)
    }

    /// Verifies a token's signature, and caches nothing that would make it a bearer token.
    pub(super) async fn check_signature(&self, token: &SignedToken<'_>) -> Result<(), VerifyError> {
        self.signing_keys(token).await.map(drop)
    }

    /// Returns the keys, if one of them has signed the token.
    async fn signing_keys(&self, token: &SignedToken<'_>) -> Result<Arc<TrustedKeys>, VerifyError> {
        let mut trusted = self.shared.latest.borrow().trusted.clone();
        let mut signature = trusted.keys.verify(token);
        if signature == Err(SignatureError::UnknownKey) {
            trusted = self.fresh_keys().await.ok_or_else(|| {
                let why = "the signing keys of the OpenID Connect provider cannot be fetched";
                VerifyError::Unavailable(why.to_owned())
            })?;
            signature = trusted.keys.verify(token);
        }
        signature.map_err(|error| VerifyError::Rejected(error.to_string()))?;
        Ok(trusted)
    }

    /// Waits for a fetch that starts after this call; an earlier one may predate a new key.
    async fn fresh_keys(&self) -> Option<Arc<TrustedKeys>> {
        let _waiter = self.waiters.try_acquire().ok()?;
        let started = self.shared.fetches_started.load(Ordering::SeqCst);
        self.shared.fetch_wanted.notify_one();
        let mut latest = self.shared.latest.subscribe();
        let fetched = latest.wait_for(|fetch| fetch.number > started);
        let fetch = timeout(KEY_WAIT_MAX, fetched).await.ok()?.ok()?;
        fetch.has_succeeded.then(|| fetch.trusted.clone())
    }
}

impl TrustedKeys {
    fn new(keys: KeySet) -> Arc<Self> {
        Arc::new(Self { keys, verified: Mutex::new(LruCache::sparse(CACHED_TOKENS_MAX)) })
    }

    fn cached(&self, token: &SecretHash, now: WallTime) -> Option<ClientIdentity> {
        let mut verified = lock(&self.verified);
        verified.get(token).filter(|identity| identity.expires > Some(now)).cloned()
    }
}

/// Fetches the keys on a timer and on request, one fetch at a time.
async fn refresh_keys(discovery: Discovery, shared: Arc<Shared>) {
    let mut reloads = sprawl_io::reload::Requests::subscribe();
    loop {
        let number = shared.fetches_started.fetch_add(1, Ordering::SeqCst) + 1;
        let fetched = discovery.fetch_keys().await.map_err(|error| error.to_string());
        let problem = match &fetched {
            Ok(keys) => keys.is_empty().then_some("it publishes no supported signing key"),
            Err(problem) => Some(problem.as_str()),
        };
        match problem {
            Some(problem) => shared.monitor.on_failure(problem),
            None => shared.monitor.on_success(),
        }
        let interval = if problem.is_some() { RETRY_INTERVAL } else { REFRESH_INTERVAL };
        shared.latest.send_modify(|latest| {
            latest.number = number;
            latest.has_succeeded = fetched.is_ok();
            if let Some(keys) = fetched.ok().filter(|keys| *keys != latest.trusted.keys) {
                latest.trusted = TrustedKeys::new(keys);
            }
        });
        sleep(FETCH_GAP_MIN).await;
        tokio::select! {
            biased;
            () = shared.fetch_wanted.notified() => {}
            () = reloads.next() => {}
            () = sleep(interval - FETCH_GAP_MIN) => {}
        }
    }
}
