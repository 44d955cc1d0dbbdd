//! Single sign-on: OpenID Connect's authorization code flow with PKCE (RFC 7636).
//!
//! The browser keeps the state of an attempt, so any node can finish it.

use std::path::PathBuf;

use futures_util::future::BoxFuture;

use crate::external::{Verification, VerifyError};

/// The registration of the console at a provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OidcClient {
    /// The client id, which is the audience of its ID tokens.
    pub id: String,
    /// The file with the client secret; `None` for a public client.
    pub secret_file: Option<PathBuf>,
    /// The scopes to request besides `openid`.
    pub scopes: Vec<String>,
}

/// An authorization code, with the values of the attempt that obtained it.
pub struct CodeGrant {
    /// The code that the provider issued.
    pub code: String,
    /// The secret whose hash was the code challenge.
    pub code_verifier: String,
    /// The address to which the provider sent the browser.
    pub redirect_uri: String,
    /// The value that the ID token must repeat.
    pub nonce: String,
}

/// A provider at which users can sign in.
pub trait SignOnProvider: Send + Sync {
    /// Returns the provider's name, if it has one.
    fn name(&self) -> Option<&str>;

    /// Returns the issuer URL.
    fn issuer(&self) -> &str;

    /// Returns the address of the provider's login, with the parameters that all attempts share.
    fn authorization_url(&self) -> BoxFuture<'_, Result<String, VerifyError>>;

    /// Exchanges a code for an ID token, and verifies that token.
    fn redeem<'a>(&'a self, grant: &'a CodeGrant) -> Verification<'a>;
}
