//! Verification of the JSON Web Tokens that OpenID Connect providers issue.
//!
//! A token's `iss` claim selects one provider, and only that provider's keys and settings apply.
//!
//! # Z6. An identity provider's key decides the algorithm
//!
//! `none`, HMAC and keys in a token's header are never used. The cache of verified tokens belongs
//! to one key set, and is dropped with it. An empty LDAP password is rejected before any bind.
//!
//! *Without it:* anyone signs a token with the public key; a token outlives its compromised key; an
//! anonymous bind logs in as anybody.
//!
//! # Z9. A token's issuer selects one provider's keys and prefix
//!
//! The provider without a prefix cannot use the prefix of another.
//!
//! *Without it:* whoever controls one provider logs in as a user or group of another.

use std::sync::Arc;

use sprawl_core::cluster::access::{ClientIdentity, SecretHash};
use sprawl_server_formats::duration::wall_now;
use sprawl_server_service::auth::external::{
    ProviderStatus, TokenVerifier, Verification, VerifyError,
};
use sprawl_server_service::auth::provider_settings::{KeySource, OidcProvider};
use sprawl_server_service::auth::sign_on::SignOnProvider;

use super::client::{ProviderMonitor, StartError};

mod claims;
mod discovery;
mod error;
mod issuer;
mod keys;
mod sign_on;
mod token;

use issuer::Issuer;
use sign_on::SignOn;
use token::SignedToken;

/// A verifier of the tokens of one or more providers.
pub struct OidcVerifier {
    issuers: Vec<Arc<Issuer>>,
    sign_ons: Vec<SignOn>,
    /// The prefixes of the named providers.
    prefixes: Vec<String>,
    verifications: ProviderMonitor,
}

impl OidcVerifier {
    /// Creates a verifier, and starts to fetch keys on the current runtime. The providers may be
    /// down.
    ///
    /// # Errors
    ///
    /// Fails if a URL or a CA file is unusable, or if two providers share a name or an issuer.
    pub fn start(providers: Vec<OidcProvider>) -> Result<Self, StartError> {
        if let Some(duplicate) = OidcProvider::first_duplicate(&providers) {
            return Err(StartError::Duplicate(duplicate.issuer.clone()));
        }
        let prefixes: Vec<String> = providers.iter().filter_map(OidcProvider::prefix).collect();
        let mut issuers = Vec::new();
        let mut sign_ons = Vec::new();
        for provider in providers {
            let issuer = Arc::new(Issuer::start(provider)?);
            sign_ons.extend(SignOn::of(&issuer, &prefixes)?);
            issuers.push(issuer);
        }
        Ok(Self { issuers, sign_ons, prefixes, verifications: ProviderMonitor::new("oidc") })
    }

    async fn identify(&self, text: &str) -> Result<ClientIdentity, VerifyError> {
        let hash = SecretHash::of(text.as_bytes());
        let now = wall_now();
        if let Some(identity) = self.issuers.iter().find_map(|issuer| issuer.cached(&hash, now)) {
            return Ok(identity);
        }
        let token = SignedToken::parse(text).map_err(rejected)?;
        // The claims are checked first, so that stale and foreign tokens cause no fetch.
        let claims = claims::parse(&token.claims).map_err(rejected)?;
        let named = claims::string(&claims, "iss").unwrap_or_default();
        let issuer = self.issuers.iter().find(|issuer| issuer.provider.has_issuer(&named));
        let issuer = issuer.ok_or_else(|| rejected("the token is from another issuer"))?;
        let identity = claims::identity(&claims, &issuer.provider, &self.prefixes, now);
        issuer.verify(&token, hash, identity.map_err(rejected)?).await
    }
}

impl TokenVerifier for OidcVerifier {
    fn verify<'a>(&'a self, token: &'a str) -> Verification<'a> {
        Box::pin(async move {
            let result = self.identify(token).await;
            self.verifications.on_verification(&result);
            result
        })
    }

    fn sign_on_providers(&self) -> Vec<&dyn SignOnProvider> {
        self.sign_ons.iter().map(|one| one as &dyn SignOnProvider).collect()
    }

    fn status(&self) -> ProviderStatus {
        let mut problems = Vec::new();
        let mut failures = 0;
        for issuer in &self.issuers {
            let status = issuer.status();
            let url = &issuer.provider.issuer;
            problems.extend(status.problem.map(|problem| format!("{url}: {problem}")));
            failures += status.failures;
        }
        let problem = (!problems.is_empty()).then(|| problems.join("; "));
        ProviderStatus { problem, failures, ..self.verifications.status() }
    }
}

impl std::fmt::Debug for OidcVerifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let providers: Vec<_> = self.issuers.iter().map(|issuer| &issuer.provider).collect();
        f.debug_struct("OidcVerifier").field("providers", &providers).finish_non_exhaustive()
    }
}

fn rejected(why: &'static str) -> VerifyError {
    VerifyError::Rejected(why.to_owned())
}
