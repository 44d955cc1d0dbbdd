//! Logins and logouts.

use std::time::Duration;

use sprawl_core::cluster::access::{
    AccessEdit, AccessKey, AccessRecord, ClientIdentity, ClusterAccess, Token, TokenKind,
};
use sprawl_core::time::WallTime;

use super::counters::Method;
use super::passwords::Freshness;
use super::rejected;
use super::tokens::{Expiry, IssuedToken};
use crate::audit::{AuditEvent, AuditOutcome};
use crate::auth::password::Password;
use crate::authorization::Need;
use crate::{Caller, Service, ServiceError};

/// The lifetime of a session, unless it is configured.
const SESSION_TTL_DEFAULT: Duration = Duration::from_secs(12 * 3_600);

impl Service {
    /// Verifies a password, and creates a session token for its user.
    pub async fn login(
        &self,
        caller: &Caller,
        user: &str,
        password: &Password,
    ) -> Result<IssuedToken, ServiceError> {
        let verified = self.verify_password(caller, user, password, Freshness::Fresh).await;
        self.0.authenticator.counters.record(Method::Password, verified.as_ref().err());
        let session = match verified {
            Ok(identity) => self.create_session(&identity).await,
            Err(error) => Err(error),
        };
        match &session {
            Ok(IssuedToken { token, .. }) => {
                let resource = format!("session {}", token.id);
                let event = AuditEvent::new("login", resource, AuditOutcome::Success);
                let principal = Some(token.principal.to_string());
                self.audit(caller, AuditEvent { principal, ..event });
            }
            Err(error) => {
                let claimed = self.password_principal(user);
                self.audit_failure(caller, ("login", Method::Password), claimed, error);
            }
        }
        session
    }

    /// Revokes the session token that the caller presented.
    pub async fn logout(&self, caller: &Caller) -> Result<(), ServiceError> {
        self.authorize(caller, Need::Cluster(ClusterAccess::None))?;
        let not_a_session = || {
            let detail = "the request was not authenticated with a session token, so there is no \
                 session to end";
            ServiceError::Conflict(detail.to_owned())
        };
        let Some(id) = caller.identity.as_ref().and_then(|one| one.credential.token_id()) else {
            return Err(not_a_session());
        };
        let removal = self.edit_access(|policy| match policy.tokens.get(&id).map(|one| one.kind) {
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
    pub(super) fn session_end(&self) -> WallTime {
        Expiry::after(self.now(), self.0.security.session_ttl.unwrap_or(SESSION_TTL_DEFAULT))
    }

    async fn create_session(&self, identity: &ClientIdentity) -> Result<IssuedToken, ServiceError> {
        self.admit_own_edit(&identity.principal, "logins")?;
        self.edit_access(|policy| {
            // A password change ends all sessions, so it must also stop a login that it overtakes.
            if policy.permissions(identity, self.now()).is_none() {
                return Err(rejected("the password was changed during the login"));
            }
            let IssuedToken { token, text } = self.issue_token(policy, identity.principal.clone());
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
