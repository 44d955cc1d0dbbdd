//! The interfaces of external identity providers.

use std::fmt::Debug;

use futures_util::future::BoxFuture;
use sprawl_core::cluster::access::ClientIdentity;

use crate::sign_on::SignOnProvider;

/// The reason why a provider did not confirm an identity. The text holds no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    /// The credential is wrong or has expired.
    #[error("{0}")]
    Rejected(String),
    /// The provider cannot be reached, so the credential may be valid.
    #[error("{0}")]
    Unavailable(String),
}

/// The state of a provider, and counts since the node started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProviderStatus {
    /// The reason why the last request to the provider failed, if it did.
    pub problem: Option<String>,
    /// Failed requests to the provider.
    pub failures: u64,
    /// Credentials that were valid.
    pub accepted: u64,
    /// Credentials that were invalid.
    pub rejected: u64,
    /// Credentials that could not be verified.
    pub unavailable: u64,
}

/// The future of a verification.
pub type Verification<'a> = BoxFuture<'a, Result<ClientIdentity, VerifyError>>;

/// A verifier of bearer tokens that another system issued.
pub trait TokenVerifier: Debug + Send + Sync {
    /// Verifies a token.
    fn verify<'a>(&'a self, token: &'a str) -> Verification<'a>;

    /// Returns the providers that offer single sign-on.
    fn sign_on_providers(&self) -> Vec<&dyn SignOnProvider> {
        Vec::new()
    }

    /// Returns the state of the provider.
    fn status(&self) -> ProviderStatus {
        ProviderStatus::default()
    }
}

/// A verifier of passwords that another system holds.
pub trait PasswordVerifier: Debug + Send + Sync {
    /// Verifies a user's password.
    fn verify<'a>(&'a self, user: &'a str, password: &'a str) -> Verification<'a>;

    /// Describes each of the provider's servers that does not work.
    fn failed_servers(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the state of the provider.
    fn status(&self) -> ProviderStatus {
        ProviderStatus::default()
    }
}
