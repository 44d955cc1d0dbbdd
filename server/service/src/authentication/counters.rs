//! Counters of authentication attempts, and the numbers of stored credentials.

use std::sync::atomic::{AtomicU64, Ordering};

use sprawl_core::cluster::access::TokenKind;

use super::Authentication;
use crate::{ErrorKind, ServiceError};

/// The kind of credential in an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// An API or session token.
    Token,
    /// A user name and a password.
    Password,
    /// A TLS client certificate.
    Certificate,
    /// A token of an OpenID Connect provider.
    Oidc,
    /// No credentials.
    None,
}

impl Method {
    /// Every variant.
    pub const ALL: [Self; 5] =
        [Self::Token, Self::Password, Self::Certificate, Self::Oidc, Self::None];

    /// Returns the name in metrics and in the audit log.
    pub fn name(self) -> &'static str {
        match self {
            Self::Token => "token",
            Self::Password => "password",
            Self::Certificate => "certificate",
            Self::Oidc => "oidc",
            Self::None => "none",
        }
    }
}

/// The attempts since the node started, indexed by [`Method`].
#[derive(Debug, Default)]
pub struct AuthenticationCounters {
    /// Accepted attempts, by method.
    pub succeeded: [AtomicU64; Method::ALL.len()],
    /// Rejected attempts, by method.
    pub failed: [AtomicU64; Method::ALL.len()],
    /// Attempts over the rate limit, by method.
    pub throttled: [AtomicU64; Method::ALL.len()],
    /// Accepted attempts with a secret that a rotation has replaced.
    pub previous_secrets: AtomicU64,
}

impl AuthenticationCounters {
    pub(super) fn record(&self, method: Method, error: Option<&ServiceError>) {
        let counters = match error {
            None => &self.succeeded,
            Some(error) if error.kind() == ErrorKind::QuotaExceeded => &self.throttled,
            Some(_) => &self.failed,
        };
        counters[method as usize].fetch_add(1, Ordering::Relaxed);
    }
}

impl<'a> Authentication<'a> {
    /// Returns the counters of authentication attempts.
    pub fn counters(self) -> &'a AuthenticationCounters {
        &self.state.counters
    }

    /// Returns the numbers of users, and of unexpired API tokens and sessions; `None` if
    /// authentication is off.
    pub fn credential_counts(self) -> Option<[(&'static str, u64); 3]> {
        if !self.requires_authentication() {
            return None;
        }
        let view = self.service.view();
        let policy = view.settings.access();
        let now = self.service.now();
        let count = |kind| {
            let tokens = policy.tokens.values();
            tokens.filter(|token| token.kind == kind && !token.is_expired(now)).count() as u64
        };
        Some([
            ("user", policy.users.len() as u64),
            ("api_token", count(TokenKind::Api)),
            ("session", count(TokenKind::Session)),
        ])
    }
}
