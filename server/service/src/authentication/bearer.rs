//! Verification of bearer tokens. A valid token is never rate-limited, and touches no table.

use std::sync::atomic::Ordering;
use std::time::Duration;

use sprawl_core::cluster::access::{ClientIdentity, Credential, Principal, SecretHash, TokenId};
use sprawl_core::ids::Source;
use tokio::time::{Instant, sleep, timeout};

use super::counters::Method;
use super::{Authentication, rejected, throttled};
use crate::auth::throttle::{RecentTable, Throttle};
use crate::auth::token;
use crate::{Caller, ServiceError};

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

impl Authentication<'_> {
    pub(super) async fn verify_bearer(
        self,
        caller: &Caller,
        text: &str,
    ) -> (Method, Result<ClientIdentity, ServiceError>) {
        let security = self.service.security();
        if security.admin_token.is_some_and(|admin| admin.verify(text.as_bytes())) {
            let admin = ClientIdentity::new(Principal::bootstrap_admin(), Credential::AdminToken);
            return (Method::Token, Ok(admin));
        }
        let (method, result) = match (token::parse(text), &security.oidc) {
            (Some((id, secret)), _) => (Method::Token, self.verify_token(id, secret).await),
            (None, Some(oidc)) => {
                (Method::Oidc, Box::pin(oidc.verify(text)).await.map_err(Into::into))
            }
            (None, None) => (Method::Token, Err(rejected(UNKNOWN))),
        };
        if matches!(result, Err(ServiceError::Unauthenticated(_)))
            && let Err(wait) = self.state.bearer.count_guess(caller.source, text)
        {
            return (method, Err(throttled(wait)));
        }
        (method, result)
    }

    /// Returns whether a password has the form of a bearer token.
    pub(super) fn is_bearer(self, text: &str) -> bool {
        let security = self.service.security();
        // The header of a JSON Web Token starts with `{`, which Base64 turns into `e`.
        let is_jwt = text.starts_with('e') && text.split('.').count() == 3;
        token::parse(text).is_some()
            || (is_jwt && security.oidc.is_some())
            || security.admin_token.is_some_and(|admin| admin.verify(text.as_bytes()))
    }

    /// Returns the principal that a token's id names, whether or not its secret is right.
    pub(super) fn token_principal(self, text: &str) -> Option<Principal> {
        Some(
            self.service
                .view()
                .settings
                .access()
                .tokens
                .get(&token::parse(text)?.0)?
                .principal
                .clone(),
        )
    }

    async fn verify_token(self, id: TokenId, secret: &str) -> Result<ClientIdentity, ServiceError> {
        if let Some(result) = self.verify_known_secret(id, secret) {
            return result;
        }
        // Boxed, because the wait would enlarge the future of every request.
        Box::pin(self.await_secret(id, secret)).await?;
        self.verify_known_secret(id, secret).unwrap_or_else(|| Err(rejected(UNKNOWN)))
    }

    /// Verifies a secret, or returns `None` if this node's view does not have it.
    fn verify_known_secret(
        self,
        id: TokenId,
        secret: &str,
    ) -> Option<Result<ClientIdentity, ServiceError>> {
        let view = self.service.view();
        let now = self.service.now();
        let policy = view.settings.access();
        let token = policy.tokens.get(&id)?;
        let identity = policy.identify(id, secret.as_bytes())?;
        Some(if token.is_expired(now) {
            Err(rejected("the token has expired"))
        } else if policy.secret_expiry(token, identity.credential).is_some_and(|end| now >= end) {
            Err(rejected("the token was rotated, and the overlap has ended; use its new secret"))
        } else {
            if identity.credential != Credential::TokenSecret(id, token.hash) {
                self.state.counters.previous_secrets.fetch_add(1, Ordering::Relaxed);
            }
            Ok(identity)
        })
    }

    /// Waits briefly for a token that another node may just have created or rotated.
    async fn await_secret(self, id: TokenId, secret: &str) -> Result<(), ServiceError> {
        self.check_view_is_recent()?;
        if self.service.view().nodes.len() > 1 {
            if self.state.bearer.view_queries.take((), Instant::now()).is_ok() {
                let arrival = self.service.await_view(|view| {
                    view.settings.access().identify(id, secret.as_bytes()).is_some()
                });
                drop(timeout(VIEW_WAIT_MAX, arrival).await);
            } else {
                sleep(VIEW_QUERY_INTERVAL).await;
            }
        }
        Ok(())
    }
}
