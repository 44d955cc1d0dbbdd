//! Logins and logouts.

use std::time::Duration;

use sprawl_core::cluster::access::{
    AccessEdit, AccessKey, AccessRecord, ClientIdentity, ClusterAccess, Principal, Token, TokenKind,
};
use sprawl_core::time::WallTime;
use tokio::time::Instant;

use super::counters::Method;
use super::passwords::Freshness;
use super::tokens::{Expiry, IssuedToken};
use super::{Authentication, rejected, throttled};
use crate::audit::{AuditEvent, AuditOutcome};
use crate::auth::password::Password;
use crate::auth::sign_on::{CodeGrant, SignOnProvider};
use crate::authorization::Need;
use crate::{Caller, ServiceError};

/// The lifetime of a session, unless it is configured.
const SESSION_TTL_DEFAULT: Duration = Duration::from_secs(12 * 3_600);

impl<'a> Authentication<'a> {
    /// Verifies a password, and creates a session token for its user.
    pub async fn login(
        self,
        caller: &Caller,
        user: &str,
        password: &Password,
    ) -> Result<IssuedToken, ServiceError> {
        let verified = self.verify_password(caller, user, password, Freshness::Fresh).await;
        self.finish_login(caller, Method::Password, self.password_principal(user), verified).await
    }

    /// Returns the providers that offer single sign-on.
    pub fn sign_on_providers(self) -> Vec<&'a dyn SignOnProvider> {
        self.service
            .security()
            .oidc
            .as_ref()
            .map(|oidc| oidc.sign_on_providers())
            .unwrap_or_default()
    }

    /// Redeems an authorization code of `issuer`, and creates a session token for its user.
    pub async fn sign_on(
        self,
        caller: &Caller,
        issuer: &str,
        grant: &CodeGrant,
    ) -> Result<IssuedToken, ServiceError> {
        let provider = self.sign_on_providers().into_iter().find(|one| one.issuer() == issuer);
        let provider = provider.ok_or_else(|| {
            ServiceError::NotFound("this node offers no single sign-on at that issuer".to_owned())
        })?;
        // An attempt counts until it succeeds, so that disconnecting does not avoid the limit.
        let failures = &self.state.sign_ons;
        let verified = match failures.take(caller.source, Instant::now()) {
            Ok(()) => provider.redeem(grant).await.map_err(ServiceError::from),
            Err(wait) => Err(throttled(wait)),
        };
        if verified.is_ok() {
            failures.refund(&caller.source);
        }
        self.finish_login(caller, Method::Oidc, None, verified).await
    }

    /// Creates the session of a verified identity, and records the outcome.
    async fn finish_login(
        self,
        caller: &Caller,
        method: Method,
        claimed: Option<Principal>,
        verified: Result<ClientIdentity, ServiceError>,
    ) -> Result<IssuedToken, ServiceError> {
        self.state.counters.record(method, verified.as_ref().err());
        let session = match verified {
            Ok(identity) => self.create_session(&identity).await,
            Err(error) => Err(error),
        };
        match &session {
            Ok(IssuedToken { token, .. }) => {
                let resource = format!("session {}", token.id);
                let event = AuditEvent::new("login", resource, AuditOutcome::Success);
                let principal = Some(token.principal.to_string());
                self.service.audit().record(caller, AuditEvent { principal, ..event });
            }
            Err(error) => self.audit_failure(caller, "login", method, claimed, error),
        }
        session
    }

    /// Revokes the session token that the caller presented.
    pub async fn logout(self, caller: &Caller) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::Cluster(ClusterAccess::None))?;
        let not_a_session = || {
            let detail = "the request was not authenticated with a session token, so there is no \
                 session to end";
            ServiceError::Conflict(detail.to_owned())
        };
        let Some(id) = caller.identity.as_ref().and_then(|one| one.credential.token_id()) else {
            return Err(not_a_session());
        };
        let removal =
            self.service.access().edit(|policy| match policy.tokens.get(&id).map(|one| one.kind) {
                Some(TokenKind::Api) => Err(not_a_session()),
                Some(TokenKind::Session) => Ok((AccessEdit::Remove(AccessKey::Token(id)), ())),
                // Concurrent logouts of one session commit only one edit.
                None => Err(rejected("the session has ended")),
            });
        match removal.await {
            Err(ServiceError::Unauthenticated(_)) => Ok(()),
            outcome => outcome,
        }
    }

    /// Returns the time at which a session that starts now expires.
    pub(super) fn session_end(self) -> WallTime {
        Expiry::after(
            self.service.now(),
            self.service.security().session_ttl.unwrap_or(SESSION_TTL_DEFAULT),
        )
    }

    async fn create_session(self, identity: &ClientIdentity) -> Result<IssuedToken, ServiceError> {
        self.admit_own_edit(&identity.principal, "logins")?;
        self.service
            .access()
            .edit(|policy| {
                // A password change ends all sessions, so it must stop a login that it overtakes.
                if policy.permissions(identity, self.service.now()).is_none() {
                    return Err(rejected("the password was changed during the login"));
                }
                let IssuedToken { token, text } =
                    self.issue_token(policy, identity.principal.clone());
                let token = Token {
                    kind: TokenKind::Session,
                    roles: identity.roles.iter().cloned().collect(),
                    groups: identity.groups.clone(),
                    expires: Some(self.session_end()),
                    ..token
                };
                Ok((AccessRecord::Token(token.clone()).into(), IssuedToken { token, text }))
            })
            .await
    }
}
