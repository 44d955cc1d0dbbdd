//! Verification of the passwords of local and LDAP users, with its rate limits and its cache.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use sprawl_core::cipher::CipherKey;
use sprawl_core::cluster::access::{
    ClientIdentity, Credential, PasswordVerifiers, Principal, PrincipalKind, SecretHash,
};
use sprawl_core::ids::Source;
use sprawl_core::small_limits::Limit;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::{Authentication, rejected, throttled};
use crate::auth::external::VerifyError;
use crate::auth::password::{HasherBusy, PASSWORD_BYTES_MAX, Password, PasswordHasher};
use crate::auth::throttle::{RecentTable, Throttle};
use crate::{Caller, ServiceError};

/// The number of wrong passwords that an address may present at once for one user.
const USER_GUESSES_MAX: u32 = 5;
/// The time after which it may present one more.
const USER_GUESS_INTERVAL: Duration = Duration::from_secs(10);
/// The number of wrong passwords that an address may present at once for all users.
const ADDRESS_GUESSES_MAX: u32 = 100;
/// The time after which it may present one more.
const ADDRESS_GUESS_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum length of a presented user name in bytes.
const USER_BYTES_MAX: usize = 512;
/// The time for which a verified password is accepted without hashing it or asking LDAP again.
const CACHE_TTL: Duration = Duration::from_secs(30);
/// The maximum number of verifications in progress.
const VERIFICATIONS_MAX: Limit<usize> = Limit::new(256, "password-verifications", &[2, 4]);
/// The maximum wait of an attempt for the ones before it.
const TURN_WAIT_MAX: Duration = Duration::from_secs(15);

const WRONG: &str = "the user name or the password is wrong";

/// Whether an earlier verification of the same password is good enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Freshness {
    Cached,
    Fresh,
}

/// A user as seen from one address.
type Account = (Source, SecretHash);

#[derive(Debug)]
pub(super) struct PasswordState {
    hasher: PasswordHasher,
    user_guesses: Throttle<Account>,
    address_guesses: Throttle<Source>,
    /// The attempts on one account take turns. Concurrent guesses thus cannot outrun the limit, and
    /// concurrent requests with the right password hash it once.
    turns: Vec<Mutex<()>>,
    /// The last verified password of each user name.
    cache: RecentTable<SecretHash, Verified>,
    /// The random key of the hashes in the tables.
    key: CipherKey,
}

#[derive(Clone, Debug)]
struct Verified {
    password: SecretHash,
    identity: ClientIdentity,
    until: Instant,
}

impl PasswordState {
    pub(super) fn new(key: CipherKey) -> Self {
        Self {
            hasher: PasswordHasher::default(),
            user_guesses: Throttle::new(USER_GUESSES_MAX, USER_GUESS_INTERVAL),
            address_guesses: Throttle::new(ADDRESS_GUESSES_MAX, ADDRESS_GUESS_INTERVAL),
            turns: (0..VERIFICATIONS_MAX.get()).map(|_| Mutex::new(())).collect(),
            cache: RecentTable::default(),
            key,
        }
    }

    fn keyed(&self, text: &str) -> Vec<u8> {
        [&self.key.secret()[..], text.as_bytes()].concat()
    }

    /// LDAP ignores case and extra spaces, so other spellings of a name must share its limit.
    fn account(&self, source: Source, user: &str) -> Account {
        let name = user.to_lowercase().replace(char::is_whitespace, "");
        (source, SecretHash::of(&self.keyed(&name)))
    }

    fn turn(&self, account: &Account) -> &Mutex<()> {
        let mut hasher = DefaultHasher::new();
        account.hash(&mut hasher);
        &self.turns[hasher.finish() as usize % self.turns.len()]
    }

    /// Counts an attempt as a failure until it is refunded, so that a client cannot avoid the
    /// limits by disconnecting. `met_cache` says that the password was already compared with one.
    fn count_guess(&self, account: Account, met_cache: bool) -> Result<(), Duration> {
        let now = Instant::now();
        let admitted = self.address_guesses.take(account.0, now);
        if admitted.is_ok() || met_cache {
            self.user_guesses.take(account, now)?;
        }
        admitted
    }
}

impl From<HasherBusy> for ServiceError {
    fn from(error: HasherBusy) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl Authentication<'_> {
    /// Verifies the password of a local user or, if there is none of that name, of an LDAP user.
    pub(super) async fn verify_password(
        self,
        caller: &Caller,
        user: &str,
        password: &Password,
        freshness: Freshness,
    ) -> Result<ClientIdentity, ServiceError> {
        let fits = |text: &str, bytes_max: usize| (1..=bytes_max).contains(&text.len());
        if !fits(user, USER_BYTES_MAX) || !fits(&password.0, PASSWORD_BYTES_MAX) {
            return Err(rejected(WRONG));
        }
        let state = &self.state.passwords;
        let account = state.account(caller.source, user);
        let turn = timeout(TURN_WAIT_MAX, state.turn(&account).lock()).await;
        let _turn = turn.map_err(|_| HasherBusy)?;
        // The limit comes before the cache, which would otherwise confirm unlimited guesses.
        state.user_guesses.check(&account, Instant::now()).map_err(throttled)?;
        let name = SecretHash::of(&state.keyed(user));
        let keyed = state.keyed(&password.0);
        let cached = self.cached_password(&name);
        let cached = if freshness == Freshness::Cached { cached } else { None };
        if let Some(verified) = cached.as_ref().filter(|cached| cached.password.verify(&keyed)) {
            return Ok(verified.identity.clone());
        }
        state.count_guess(account, cached.is_some()).map_err(throttled)?;
        // Boxed, because the verification would enlarge the future of every request.
        let result = Box::pin(self.verify_uncached(user, password)).await;
        if !matches!(result, Err(ServiceError::Unauthenticated(_))) {
            // The cache has ruled out this password, even if the verification was unavailable.
            if result.is_ok() || cached.is_none() {
                state.user_guesses.refund(&account);
            }
            state.address_guesses.refund(&account.0);
        }
        let identity = result?;
        let until = Instant::now() + CACHE_TTL;
        let password = SecretHash::of(&keyed);
        state.cache.lock().put(name, Verified { password, identity: identity.clone(), until });
        Ok(identity)
    }

    /// Runs a check of a password's proof under the limits on wrong passwords. `None` is a failure.
    pub(super) async fn limit_guess<T>(
        self,
        caller: &Caller,
        user: &str,
        check: impl FnOnce() -> Option<T>,
    ) -> Result<T, ServiceError> {
        let state = &self.state.passwords;
        let account = state.account(caller.source, user);
        let turn = timeout(TURN_WAIT_MAX, state.turn(&account).lock()).await;
        let _turn = turn.map_err(|_| HasherBusy)?;
        state.user_guesses.check(&account, Instant::now()).map_err(throttled)?;
        state.count_guess(account, false).map_err(throttled)?;
        let verified = check().ok_or_else(|| rejected(WRONG))?;
        state.user_guesses.refund(&account);
        state.address_guesses.refund(&account.0);
        Ok(verified)
    }

    /// Returns the principal that a user name stands for. An unknown name has none, because it may
    /// be a password that was typed into the wrong field. An LDAP name is known once this node has
    /// verified a password for it.
    pub(super) fn password_principal(self, user: &str) -> Option<Principal> {
        if self.service.view().settings.access().users.contains_key(user) {
            return Principal::new(PrincipalKind::User, user).ok();
        }
        let state = &self.state.passwords;
        let name = SecretHash::of(&state.keyed(user));
        state.cache.lock().peek(&name).map(|verified| verified.identity.principal.clone())
    }

    /// Validates a new password, and derives its verifiers.
    pub(super) async fn hash_password(
        self,
        password: Password,
    ) -> Result<PasswordVerifiers, ServiceError> {
        password.validate().map_err(|rule| ServiceError::invalid("password", rule))?;
        let authenticator = self.state;
        let salts = [(); 2].map(|()| authenticator.secrets.generate().into_bytes());
        Ok(authenticator.passwords.hasher.hash(password, salts).await?)
    }

    /// Returns a user's cache entry, unless it is old or the password has changed.
    fn cached_password(self, name: &SecretHash) -> Option<Verified> {
        let verified = self.state.passwords.cache.lock().get(name)?.clone();
        let is_valid = Instant::now() < verified.until
            && self
                .service
                .view()
                .settings
                .access()
                .permissions(&verified.identity, self.service.now())
                .is_some();
        is_valid.then_some(verified)
    }

    async fn verify_uncached(
        self,
        name: &str,
        password: &Password,
    ) -> Result<ClientIdentity, ServiceError> {
        self.check_view_is_recent()?;
        self.service.catch_up_view().await;
        let user = self.service.view().settings.access().users.get(name).cloned();
        if let (None, Some(ldap)) = (&user, &self.service.security().ldap) {
            let identity = ldap.verify(name, &password.0).await.map_err(|error| match error {
                VerifyError::Rejected(reason) => {
                    tracing::debug!(reason, "the LDAP server rejected a password");
                    rejected(WRONG)
                }
                VerifyError::Unavailable(_) => error.into(),
            })?;
            // The directory reports no revocation, so a stream may last only as long as a session.
            let expires = identity.expires.or(Some(self.session_end()));
            return Ok(ClientIdentity { expires, ..identity });
        }
        let stored = user.as_ref().map(|user| &user.password);
        let hasher = &self.state.passwords.hasher;
        let is_right = hasher.verify(stored, password.clone()).await?;
        match (stored, Principal::new(PrincipalKind::User, name)) {
            (Some(stored), Ok(principal)) if is_right => {
                Ok(ClientIdentity::new(principal, Credential::Password(stored.version())))
            }
            _ => Err(rejected(WRONG)),
        }
    }
}
