//! Verification of local users by SCRAM, under the same limits as their passwords.

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cipher::CipherKey;
use sprawl_core::cluster::access::{
    ClientIdentity, Credential, Principal, PrincipalKind, ScramVerifier, SecretHash,
};
use tokio::time::{Instant, sleep};

use super::Authentication;
use super::counters::Method;
use crate::auth::password::ITERATIONS;
use crate::auth::scram::{Mechanism, verify_proof};
use crate::auth::throttle::Throttle;
use crate::{Caller, ServiceError};

/// The number of exchanges for which a node may query the other nodes at once.
const VIEW_QUERIES_MAX: u32 = 20;
/// The time after which it may do so for one more, and the wait of an exchange that gets no query.
const VIEW_QUERY_INTERVAL: Duration = Duration::from_millis(100);
/// The number of random bytes in a salt, which holds them as hexadecimal digits.
const SALT_RANDOM_BYTES: usize = 16;

/// The state that all exchanges of a node share.
#[derive(Debug)]
pub(super) struct ScramState {
    view_queries: Throttle<()>,
    /// The random key of decoy salts on a node without an admin token.
    decoy_key: SecretHash,
}

impl ScramState {
    pub(super) fn new(key: &CipherKey) -> Self {
        let view_queries = Throttle::new(VIEW_QUERIES_MAX, VIEW_QUERY_INTERVAL);
        Self { view_queries, decoy_key: SecretHash::of(key.secret()) }
    }
}

/// The server's side of one exchange. It has no `Debug`, because the name may be a password.
pub struct ScramChallenge {
    mechanism: Mechanism,
    user: String,
    verifier: ScramVerifier,
    /// The version of the user's password; `None` if there is no such user.
    version: Option<SecretHash>,
    /// The server's part of the nonce.
    pub nonce: String,
}

impl ScramChallenge {
    /// Returns the salt and the iteration count with which the client must hash its password.
    pub fn parameters(&self) -> (&[u8], u32) {
        (&self.verifier.salt, self.verifier.iterations)
    }
}

impl Authentication<'_> {
    /// Starts an exchange. An unknown user gets a challenge that looks like any other.
    pub async fn start_scram(
        self,
        mechanism: Mechanism,
        user: String,
    ) -> Result<ScramChallenge, ServiceError> {
        let authenticator = self.state;
        self.check_view_is_recent()?;
        // Another node may just have set the password.
        if self.service.view().nodes.len() > 1 {
            if authenticator.scram.view_queries.take((), Instant::now()).is_ok() {
                self.service.catch_up_view().await;
            } else {
                sleep(VIEW_QUERY_INTERVAL).await;
            }
        }
        // The admin token is the same on every node and after a restart, as a real salt is.
        let key = self.service.security().admin_token.unwrap_or(authenticator.scram.decoy_key);
        let decoy = decoy(key, mechanism, &user);
        let stored = self.service.view().settings.access().users.get(user.as_str()).cloned();
        let verifier = stored.as_ref().and_then(|stored| mechanism.verifier_in(&stored.password));
        let verifier = verifier.cloned().unwrap_or(decoy);
        let version = stored.map(|stored| stored.password.version());
        let nonce = authenticator.secrets.generate();
        Ok(ScramChallenge { mechanism, user, verifier, version, nonce })
    }

    /// Verifies a client's proof, and returns the caller with its identity, and the server's
    /// signature. Failures are counted, audited and rate-limited.
    pub async fn finish_scram(
        self,
        caller: Caller,
        challenge: &ScramChallenge,
        transcript: &[u8],
        proof: &[u8],
    ) -> Result<(Caller, Vec<u8>), ServiceError> {
        let user = challenge.user.as_str();
        let check = || {
            let signed = verify_proof(challenge.mechanism, &challenge.verifier, transcript, proof)?;
            let principal = Principal::new(PrincipalKind::User, user).ok()?;
            let identity = ClientIdentity::new(principal, Credential::Password(challenge.version?));
            // The password may have changed since the challenge.
            self.service.view().settings.access().permissions(&identity, self.service.now())?;
            Some((identity, signed))
        };
        let result = self.limit_guess(&caller, user, check).await;
        self.state.counters.record(Method::Password, result.as_ref().err());
        if let Err(error) = &result {
            let claimed = self.password_principal(user);
            self.audit_failure(&caller, "authenticate", Method::Password, claimed, error);
        }
        let (identity, signature) = result?;
        Ok((Caller { identity: Some(Arc::new(identity)), ..caller }, signature))
    }

    /// Returns the time until the caller's credential expires, if it does.
    pub fn credential_lifetime(self, caller: &Caller) -> Option<Duration> {
        let Ok(Some(permissions)) = self.service.access().permissions(caller) else { return None };
        let expires = permissions.expires()?;
        Some(Duration::from_millis(expires.0.saturating_sub(self.service.now().0)))
    }
}

/// Returns a verifier that no proof matches. Its salt depends only on the arguments.
fn decoy(key: SecretHash, mechanism: Mechanism, user: &str) -> ScramVerifier {
    let key = serde_json::to_vec(&key).expect("a hash has a JSON form");
    let random = mechanism.sign(&key, format!("SCRAM salt of {user}").as_bytes());
    let digits = |byte: &u8| format!("{byte:02x}").into_bytes();
    let salt = random.iter().take(SALT_RANDOM_BYTES).flat_map(digits).collect();
    ScramVerifier { salt, iterations: ITERATIONS, stored_key: Vec::new(), server_key: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoy_salt_is_stable_and_has_the_form_of_a_real_one() {
        let salt = |token: &str, mechanism, user: &str| {
            decoy(SecretHash::of(token.as_bytes()), mechanism, user).salt
        };
        let first = salt("one", Mechanism::Sha256, "ann");
        assert!(first.len() == 32 && first.iter().all(u8::is_ascii_hexdigit));
        assert_eq!(first, salt("one", Mechanism::Sha256, "ann"));
        assert_ne!(first, salt("two", Mechanism::Sha256, "ann"));
        assert_ne!(first, salt("one", Mechanism::Sha512, "ann"));
        assert_ne!(first, salt("one", Mechanism::Sha256, "bob"));
    }
}
