//! Users and tokens, which are stored forms, and the identity of an authenticated client.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use super::name::{AccessName, Principal, Selector};
use crate::time::WallTime;

/// The SHA-256 hash of a random secret. It is unfit for passwords, which can be guessed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SecretHash([u8; 32]);

impl SecretHash {
    /// Hashes a secret.
    #[must_use]
    pub fn of(secret: &[u8]) -> Self {
        Self(Sha256::digest(secret).into())
    }

    /// Returns whether this is the hash of `secret`, in constant time.
    #[must_use]
    pub fn verify(&self, secret: &[u8]) -> bool {
        self.0.ct_eq(&Self::of(secret).0).into()
    }
}

impl fmt::Debug for SecretHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretHash")
    }
}

/// The public part of a token, written as 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TokenId(pub u64);

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for TokenId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_valid = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        match u64::from_str_radix(text, 16) {
            Ok(id) if is_valid => Ok(Self(id)),
            Ok(_) | Err(_) => Err("a token id has 16 hexadecimal digits"),
        }
    }
}

/// The origin of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TokenKind {
    /// Created by an administrator. Its principal is `token:NAME`.
    Api,
    /// Created by a login. It acts as the principal that logged in.
    Session,
}

/// A bearer token.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Token {
    /// The unique, random id.
    pub id: TokenId,
    /// The origin.
    pub kind: TokenKind,
    /// The principal that the token acts as.
    pub principal: Principal,
    /// The hash of the secret part.
    pub hash: SecretHash,
    /// The roles. The session of a local user has that user's roles instead.
    pub roles: BTreeSet<AccessName>,
    /// The external groups that the principal was in at its login.
    pub groups: Vec<String>,
    /// Free text for operators.
    pub description: String,
    /// The time of creation.
    pub created: WallTime,
    /// The time from which the token is invalid.
    pub expires: Option<WallTime>,
}

impl Token {
    /// Returns whether the token is invalid at `now`.
    #[must_use]
    pub fn is_expired(&self, now: WallTime) -> bool {
        self.expires.is_some_and(|expires| now >= expires)
    }

    /// Returns the token's identity, which stays valid when the token is rotated.
    #[must_use]
    pub fn identity(&self) -> ClientIdentity {
        let groups = self.groups.clone();
        let identity = ClientIdentity::new(self.principal.clone(), Credential::Token(self.id));
        ClientIdentity { groups, ..identity }
    }
}

/// The server's side of a SCRAM credential (RFC 5802).
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ScramVerifier {
    /// The random salt.
    pub salt: Vec<u8>,
    /// The iteration count of PBKDF2.
    pub iterations: u32,
    /// `StoredKey`, which verifies a client's proof.
    pub stored_key: Vec<u8>,
    /// `ServerKey`, which proves the server to the client.
    pub server_key: Vec<u8>,
}

impl ScramVerifier {
    /// The verifier of a mechanism for which a user has no credential. No password matches it.
    pub const ABSENT: Self =
        Self { salt: Vec::new(), iterations: 0, stored_key: Vec::new(), server_key: Vec::new() };
}

impl fmt::Debug for ScramVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ScramVerifier")
    }
}

/// The verifiers of one password.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PasswordVerifiers {
    /// The verifier for SCRAM-SHA-256.
    pub sha256: ScramVerifier,
    /// The verifier for SCRAM-SHA-512.
    pub sha512: ScramVerifier,
}

impl PasswordVerifiers {
    /// Returns a value that changes whenever the password is set.
    #[must_use]
    pub fn version(&self) -> SecretHash {
        // A Kafka client chooses the salt, and sets each mechanism on its own.
        let parts = [&self.sha256.salt, &self.sha256.stored_key, &self.sha512.stored_key];
        SecretHash::of(&parts.map(Vec::as_slice).concat())
    }
}

/// A user with a password.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct User {
    /// The unique name.
    pub name: AccessName,
    /// The roles.
    pub roles: BTreeSet<AccessName>,
    /// The verifiers of the password.
    pub password: PasswordVerifiers,
    /// The time of creation.
    pub created: WallTime,
}

/// The credential that a client presented, as far as it can be revoked later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credential {
    /// The admin token.
    AdminToken,
    /// An API token or a session, whatever its secret is.
    Token(TokenId),
    /// A local user's password, by its [version](PasswordVerifiers::version).
    Password(SecretHash),
    /// A client certificate, an OpenID Connect token or an LDAP password.
    External,
    /// One secret of an API token or a session. A rotation ends it after the overlap.
    TokenSecret(TokenId, SecretHash),
}

impl Credential {
    /// Returns the id, if this is an API token or a session.
    #[must_use]
    pub fn token_id(self) -> Option<TokenId> {
        match self {
            Self::Token(id) | Self::TokenSecret(id, _) => Some(id),
            Self::AdminToken | Self::Password(_) | Self::External => None,
        }
    }
}

/// The result of authentication. Its permissions are looked up anew for each operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientIdentity {
    /// The client.
    pub principal: Principal,
    /// The presented credential.
    pub credential: Credential,
    /// The external groups, as `oidc-group:NAME` or `ldap-group:NAME`.
    pub groups: Vec<String>,
    /// The roles that an identity provider named. Unknown ones are ignored.
    pub roles: Vec<AccessName>,
    /// The time from which an external credential is invalid.
    pub expires: Option<WallTime>,
}

impl ClientIdentity {
    /// Creates an identity without groups, external roles or an expiry.
    #[must_use]
    pub fn new(principal: Principal, credential: Credential) -> Self {
        Self { principal, credential, groups: Vec::new(), roles: Vec::new(), expires: None }
    }

    /// Returns the principal and its groups, each as `KIND:NAME`.
    pub fn memberships(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.principal.as_str()).chain(self.groups.iter().map(String::as_str))
    }

    /// Returns whether a selector matches the principal or one of its groups.
    #[must_use]
    pub fn is_selected_by(&self, selector: &Selector) -> bool {
        self.memberships().any(|member| selector.matches(member))
    }
}
