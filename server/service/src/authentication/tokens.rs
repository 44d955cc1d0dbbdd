//! Creates, lists, changes and revokes tokens.
//!
//! # Z8. Each replaced secret of a token keeps its own overlap
//!
//! A rotation changes only the secret and the expiry. At the limit of previous secrets it fails,
//! and evicts none. A connection's identity names its secret; an owner's names only the token.
//!
//! *Without it:* the response to a rotation is lost, and the retry locks out every client.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cluster::access::{
    AccessEdit, AccessKey, AccessName, AccessPolicy, AccessRecord, Principal, PrincipalKind,
    SecretHash, Token, TokenId, TokenKind, TokenPatch,
};
use sprawl_core::time::WallTime;

use super::{Authentication, check_description, not_found, stale_edit};
use crate::auth::token;
use crate::{Caller, ServiceError};

/// The end of a token's validity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The token lasts until it is revoked.
    Never,
    /// After this time from now.
    In(Duration),
    /// At this time.
    At(WallTime),
}

impl Expiry {
    pub(super) fn after(now: WallTime, lifetime: Duration) -> WallTime {
        WallTime(now.0.saturating_add(u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX)))
    }

    pub(super) fn time(self, now: WallTime) -> Option<WallTime> {
        match self {
            Self::Never => None,
            Self::In(lifetime) => Some(Self::after(now, lifetime)),
            Self::At(time) => Some(time),
        }
    }
}

/// The definition of a new API token.
#[derive(Clone, Debug)]
pub struct TokenDefinition {
    /// The token's name.
    pub name: AccessName,
    /// The roles that it grants.
    pub roles: BTreeSet<AccessName>,
    /// Free text for administrators.
    pub description: String,
    /// The expiry time.
    pub expiry: Expiry,
}

/// A new token, with the only copy of its secret.
pub struct IssuedToken {
    /// The stored form, without the secret.
    pub token: Token,
    /// The text that a client presents.
    pub text: String,
}

impl Authentication<'_> {
    /// Returns the API tokens and sessions, sorted by principal and age.
    pub async fn list_tokens(self, caller: &Caller) -> Result<Vec<Arc<Token>>, ServiceError> {
        let view = self.view_as_admin(caller).await?;
        let mut tokens: Vec<_> = view.settings.access().tokens.values().cloned().collect();
        tokens.sort_by_key(|token| (token.principal.clone(), token.created));
        Ok(tokens)
    }

    /// Returns a token by its id, or an API token by its name.
    pub async fn describe_token(
        self,
        caller: &Caller,
        key: &AccessName,
    ) -> Result<Arc<Token>, ServiceError> {
        find(self.view_as_admin(caller).await?.settings.access(), key).cloned()
    }

    /// Creates an API token.
    pub async fn create_token(
        self,
        caller: &Caller,
        definition: TokenDefinition,
    ) -> Result<IssuedToken, ServiceError> {
        self.authorize_admin(caller)?;
        let TokenDefinition { name, roles, description, expiry } = definition;
        check_description(&description)?;
        if name.as_str().parse::<TokenId>().is_ok() {
            let rule = "must not be 16 hexadecimal digits, which is the form of a token id";
            return Err(ServiceError::invalid("name", rule));
        }
        let now = self.service.now();
        let expires = expiry.time(now);
        if expires.is_some_and(|expires| expires <= now) {
            let field = if matches!(expiry, Expiry::In(_)) { "expires_in" } else { "expires_at" };
            return Err(ServiceError::invalid(field, "the token would already have expired"));
        }
        let principal = Principal::new(PrincipalKind::Token, name.as_str())
            .map_err(|error| ServiceError::invalid("name", error))?;
        self.edit_as_admin(caller, |policy| {
            let IssuedToken { token, text } = self.issue_token(policy, principal.clone());
            let token =
                Token { roles: roles.clone(), description: description.clone(), expires, ..token };
            Ok((AccessRecord::Token(token.clone()).into(), IssuedToken { token, text }))
        })
        .await
    }

    /// Changes the roles or the expiry of an API token. A time in the past expires it at once.
    /// With a `version`, it fails if the token has changed since the caller read it.
    pub async fn update_token(
        self,
        caller: &Caller,
        key: &AccessName,
        roles: Option<BTreeSet<AccessName>>,
        expiry: Option<Expiry>,
        version: Option<String>,
    ) -> Result<Token, ServiceError> {
        self.edit_as_admin(caller, |policy| {
            let current = find(policy, key)?;
            if current.kind == TokenKind::Session {
                let detail = format!("token '{key}' is a session, which can only be revoked");
                return Err(ServiceError::Conflict(detail));
            }
            let expires = expiry.map(|expiry| expiry.time(self.service.now()));
            let patch = TokenPatch { version: version.clone(), roles: roles.clone(), expires };
            let token = patch.apply(current).map_err(|error| stale_edit("token", key, error))?;
            Ok((policy.token_record(token.clone()).into(), token))
        })
        .await
    }

    /// Revokes an API token or a session, and returns its id and its principal.
    pub async fn revoke_token(
        self,
        caller: &Caller,
        key: &AccessName,
    ) -> Result<(TokenId, Principal), ServiceError> {
        self.edit_as_admin(caller, |policy| {
            let token = find(policy, key)?;
            Ok((
                AccessEdit::Remove(AccessKey::Token(token.id)),
                (token.id, token.principal.clone()),
            ))
        })
        .await
    }

    /// Generates a 256-bit secret.
    pub(super) fn generate_secret(self) -> String {
        let random = &self.state.secrets;
        [random.generate(), random.generate()].concat()
    }

    /// Generates an API token without roles or expiry. It has an unused id.
    pub(super) fn issue_token(self, policy: &AccessPolicy, principal: Principal) -> IssuedToken {
        let random = &self.state.secrets;
        let mut id = TokenId(random.number());
        while policy.tokens.contains_key(&id) {
            id = TokenId(random.number());
        }
        let secret = self.generate_secret();
        let token = Token {
            id,
            kind: TokenKind::Api,
            principal,
            hash: SecretHash::of(secret.as_bytes()),
            roles: BTreeSet::new(),
            groups: Vec::new(),
            description: String::new(),
            created: self.service.now(),
            expires: None,
        };
        IssuedToken { token, text: token::format(id, &secret) }
    }
}

pub(super) fn find<'a>(
    policy: &'a AccessPolicy,
    key: &AccessName,
) -> Result<&'a Arc<Token>, ServiceError> {
    let by_id = key.as_str().parse::<TokenId>().ok().and_then(|id| policy.tokens.get(&id));
    by_id.or_else(|| policy.token_named(key.as_str())).ok_or_else(|| not_found("token", key))
}
