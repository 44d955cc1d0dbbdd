//! Hashing and verification of passwords, on a bounded number of blocking threads.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cluster::access::{PasswordVerifiers, ScramVerifier};
use tokio::sync::Semaphore;

use super::scram::{self, Mechanism};

/// The minimum length of a new password in characters.
const PASSWORD_CHARS_MIN: usize = 8;
/// The maximum length of a password in bytes.
pub const PASSWORD_BYTES_MAX: usize = 1_024;
/// The PBKDF2 iterations of a new password: the most that Kafka allows for SCRAM, in which a client
/// repeats them for every connection.
pub const ITERATIONS: u32 = 16_384;
/// The maximum number of passwords that are hashed at once.
const THREADS_MAX: usize = 2;
/// The maximum wait for a thread.
const THREAD_WAIT_MAX: Duration = Duration::from_secs(5);

/// A password in clear. Its `Debug` output is redacted.
#[derive(Clone)]
pub struct Password(pub String);

impl Password {
    /// Checks the rules for a new password.
    pub fn validate(&self) -> Result<(), String> {
        let Self(text) = self;
        if text.len() > PASSWORD_BYTES_MAX || text.chars().count() < PASSWORD_CHARS_MIN {
            return Err(format!(
                "must have at least {PASSWORD_CHARS_MIN} characters, and at most \
                 {PASSWORD_BYTES_MAX} bytes"
            ));
        }
        if text.contains(char::is_control) {
            return Err("must not contain a line break or another control character".to_owned());
        }
        Ok(())
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password")
    }
}

/// Error for a password that was not hashed in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the node cannot hash a password at present; retry")]
pub struct HasherBusy;

/// The threads that hash passwords.
#[derive(Debug)]
pub struct PasswordHasher(Arc<Semaphore>);

impl Default for PasswordHasher {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(THREADS_MAX)))
    }
}

impl PasswordHasher {
    /// Derives the verifiers of a new password, each with its own random salt.
    pub async fn hash(
        &self,
        Password(password): Password,
        salts: [Vec<u8>; 2],
    ) -> Result<PasswordVerifiers, HasherBusy> {
        let derive = move || {
            Some(PasswordVerifiers {
                sha256: scram::derive(Mechanism::Sha256, &password, &salts[0], ITERATIONS)?,
                sha512: scram::derive(Mechanism::Sha512, &password, &salts[1], ITERATIONS)?,
            })
        };
        self.run(derive).await?.ok_or(HasherBusy)
    }

    /// Returns whether a password is the stored one. Without a stored one, it takes the same time
    /// to fail, so that the time does not reveal which users exist.
    pub async fn verify(
        &self,
        stored: Option<&PasswordVerifiers>,
        Password(password): Password,
    ) -> Result<bool, HasherBusy> {
        let unmatchable = ScramVerifier { iterations: ITERATIONS, ..ScramVerifier::ABSENT };
        let mut mechanisms = [Mechanism::Sha256, Mechanism::Sha512].into_iter();
        let found = mechanisms.find_map(|one| Some((one, one.verifier_in(stored?)?.clone())));
        let (mechanism, verifier) = found.unwrap_or((Mechanism::Sha256, unmatchable));
        self.run(move || scram::verify(mechanism, &verifier, &password)).await
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, HasherBusy> {
        let slot = tokio::time::timeout(THREAD_WAIT_MAX, self.0.clone().acquire_owned()).await;
        let slot = slot.ok().and_then(Result::ok).ok_or(HasherBusy)?;
        // The work keeps the slot, because it continues if the client disconnects.
        let work = move || {
            let _slot = slot;
            work()
        };
        #[cfg(not(madsim))]
        let result = tokio::task::spawn_blocking(work).await.ok();
        #[cfg(madsim)]
        let result = Some(work());
        result.ok_or(HasherBusy)
    }
}
