//! Verification of bearer tokens. A valid token is never rate-limited, and touches no table.

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cluster::access::{
    ClientIdentity, Credential, Principal, SecretHash, Token, TokenId,
};
use sprawl_core::ids::Source;
use tokio::time::{Instant, sleep, timeout};

use super::counters::Method;
use super::{rejected, throttled};
use crate::auth::throttle::{RecentTable, Throttle};
use crate::auth::token;
use crate::{Caller, Service, ServiceError};

/// The number of different wrong tokens that an address may present at once.
const GUESSES_MAX: u32 = 100;
/// The time after which it may present one more.
const GUESS_INTERVAL: Duration = Duration::from_millis(100);
/// The number of unknown tokens for which a node may query the other nodes at once.
const VIEW_QUERIES_MAX: u32 = 20;
/// The time after which it may do so for one more, and the wait of a token that gets no query.
const VIEW_QUERY_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum wait of an unknown token for the view to catch up.
const VIEW_WAIT_MAX: Duration = Duration::from_secs(1);

const UNKNOWN: &str = "the token is wrong, or was revoked";

/// The recent failures of bearer tokens.
#[derive(Debug)]
pub(super) struct BearerState {
    guesses: Throttle<Source>,
    /// The tokens that have been counted as guesses.
    counted: RecentTable<(Source, SecretHash), ()>,
    view_queries: Throttle<()>,
}

impl Default for BearerState {
    fn default() -> Self {
        Self {
            guesses: Throttle::new(GUESSES_MAX, GUESS_INTERVAL),
            counted: RecentTable::default(),
            view_queries: Throttle::new(VIEW_QUERIES_MAX, VIEW_QUERY_INTERVAL),
        }
    }
}

impl BearerState {
    /// Counts a wrong token against its address. A repeat is not a guess, so a client with a
    /// revoked token keeps getting the error that explains its failure.
    fn count_guess(&self, source: Source, text: &str) -> Result<(), Duration> {
        let key = (source, SecretHash::of(text.as_bytes()));
        let mut counted = self.counted.lock();
        if counted.get(&key).is_none() {
            self.guesses.take(source, Instant::now())?;
            counted.put(key, ());
        }
        Ok(())
    }
}

impl Service {
    pub(super) async fn verify_bearer(
        &self,
        caller: &Caller,
        text: &str,
    ) -> (Method, Result<ClientIdentity, ServiceError>) {
        let security = &self.0.security;
        if security.admin_token.is_some_and(|admin| admin.verify(text.as_bytes())) {
            let admin = ClientIdentity::new(Principal::bootstrap_admin(), Credential::AdminToken);
            return (Method::Token, Ok(admin));
        }
        let (method, result) = match (token::parse(text), &security.oidc) {
            (Some((id, secret)), _) => (Method::Token, self.verify_token(id, secret).await),
            (None, Some(oidc)) => (Method::Oidc, oidc.verify(text).await.map_err(Into::into)),
            (None, None) => (Method::Token, Err(rejected(UNKNOWN))),
        };
        if matches!(result, Err(ServiceError::Unauthenticated(_)))
            && let Err(wait) = self.0.authenticator.bearer.count_guess(caller.source, text)
        {
            return (method, Err(throttled(wait)));
        }
        (method, result)
    }

    /// Returns the principal that a token's id names, whether or not its secret is right.
    pub(super) fn token_principal(&self, text: &str) -> Option<Principal> {
        Some(self.stored_token(token::parse(text)?.0)?.principal.clone())
    }

    async fn verify_token(
        &self,
        id: TokenId,
        secret: &str,
    ) -> Result<ClientIdentity, ServiceError> {
        let token = match self.stored_token(id) {
            Some(token) => Some(token),
            // Boxed, because the wait would enlarge the future of every request.
            None => Box::pin(self.await_token(id)).await?,
        };
        match token.filter(|token| token.hash.verify(secret.as_bytes())) {
            Some(token) if token.is_expired(self.now()) => Err(rejected("the token has expired")),
            Some(token) => Ok(token.identity()),
            None => Err(rejected(UNKNOWN)),
        }
    }

    fn stored_token(&self, id: TokenId) -> Option<Arc<Token>> {
        self.view().access().tokens.get(&id).cloned()
    }

    /// Waits briefly for a token that another node may just have created.
    async fn await_token(&self, id: TokenId) -> Result<Option<Arc<Token>>, ServiceError> {
        self.check_view_is_recent()?;
        if self.view().nodes.len() > 1 {
            if self.0.authenticator.bearer.view_queries.take((), Instant::now()).is_ok() {
                let arrival = self.await_view(|view| view.access().tokens.contains_key(&id));
                drop(timeout(VIEW_WAIT_MAX, arrival).await);
            } else {
                sleep(VIEW_QUERY_INTERVAL).await;
            }
        }
        Ok(self.stored_token(id))
    }
}
