//! Authentication: turns a presented credential into an identity, and manages sessions, tokens,
//! users and roles.

mod bearer;
pub mod counters;
mod passwords;
mod roles;
pub mod rotation;
pub mod scram;
mod sessions;
pub mod tokens;
pub mod users;

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cipher::CipherKey;
use sprawl_core::cluster::access::{
    AccessEdit, AccessName, AccessPolicy, ClientIdentity, ClusterAccess, Credential, Principal,
    PrincipalKind, StaleEdit,
};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::Source;
use tokio::time::Instant;

use crate::audit::{AuditEvent, AuditOutcome};
use crate::auth::external::VerifyError;
use crate::auth::password::Password;
use crate::auth::throttle::Throttle;
use crate::authorization::Need;
use crate::clients::Refusal;
use crate::id_generator::IdGenerator;
use crate::{Caller, ClientCertificate, Service, ServiceError};
use bearer::BearerState;
use counters::{AuthenticationCounters, Method};
use passwords::{Freshness, PasswordState};
use scram::ScramState;

/// The user name with which a client sends a bearer token as its password.
pub const TOKEN_USER: &str = "token";
/// The maximum length of the description of a role or token, in bytes.
const DESCRIPTION_BYTES_MAX: usize = 1_024;
/// The number of logins, or of changes of their own password, that a user may make at once.
const OWN_EDITS_MAX: u32 = 32;
/// The time after which the user may make one more.
const OWN_EDIT_INTERVAL: Duration = Duration::from_secs(1);
/// The number of single sign-ons that may fail at once for an address.
const SIGN_ON_FAILURES_MAX: u32 = 30;
/// The time after which one more may fail.
const SIGN_ON_FAILURE_INTERVAL: Duration = Duration::from_secs(1);

/// A credential as a client presents it.
#[derive(Clone, Copy)]
pub enum Presented<'a> {
    /// The admin token, an API token, a session token or an OpenID Connect token.
    Bearer(&'a str),
    /// The name and password of a local or LDAP user.
    Password(&'a str, &'a Password),
    /// The certificate of the connection.
    Certificate(&'a ClientCertificate),
    /// No usable credential, with advice for the client.
    Nothing(&'static str),
}

/// The state of authentication on one node.
#[derive(Debug)]
pub(crate) struct Authenticator {
    /// The source of secrets and salts. Ids that clients see come from another generator.
    secrets: IdGenerator,
    bearer: BearerState,
    passwords: PasswordState,
    scram: ScramState,
    /// The recent policy edits of each user, by their kind.
    own_edits: Throttle<(Principal, &'static str)>,
    /// The recent failures of single sign-on, each of which is a request to a provider.
    sign_ons: Throttle<Source>,
    counters: AuthenticationCounters,
}

impl Authenticator {
    pub(crate) fn new(entropy: &[u8; 32]) -> Self {
        Self {
            secrets: IdGenerator::new(*CipherKey::derive(entropy, b"credentials").secret()),
            bearer: BearerState::default(),
            passwords: PasswordState::new(CipherKey::derive(entropy, b"password cache")),
            scram: ScramState::new(&CipherKey::derive(entropy, b"decoy salts")),
            own_edits: Throttle::new(OWN_EDITS_MAX, OWN_EDIT_INTERVAL),
            sign_ons: Throttle::new(SIGN_ON_FAILURES_MAX, SIGN_ON_FAILURE_INTERVAL),
            counters: AuthenticationCounters::default(),
        }
    }
}

/// Authentication, and the operations on users, roles, tokens and sessions.
#[derive(Clone, Copy, Debug)]
pub struct Authentication<'a> {
    service: &'a Service,
    state: &'a Authenticator,
}

impl<'a> Authentication<'a> {
    pub(crate) fn new(service: &'a Service, state: &'a Authenticator) -> Self {
        Self { service, state }
    }

    /// Returns whether clients must authenticate.
    pub fn requires_authentication(self) -> bool {
        self.service.security().requires_authentication()
    }

    /// Verifies a credential, and returns the caller with its identity. Failures are counted,
    /// audited and rate-limited.
    pub async fn authenticate(
        self,
        caller: Caller,
        presented: Presented<'_>,
    ) -> Result<Caller, ServiceError> {
        // The form decides, so that a user who is named `token` can still send a password. A
        // token may also come with its own name, as devices send it.
        let is_named =
            |token, user| self.token_principal(token).is_some_and(|it| it.name() == user);
        let presented = if let Presented::Password(user, password) = presented
            && self.is_bearer(&password.0)
            && (user == TOKEN_USER || is_named(&password.0, user))
        {
            Presented::Bearer(&password.0)
        } else {
            presented
        };
        let (method, result) = match presented {
            Presented::Bearer(token) => self.verify_bearer(&caller, token).await,
            Presented::Password(user, password) => {
                // Boxed, because it would enlarge the future of every request.
                let verified = self.verify_password(&caller, user, password, Freshness::Cached);
                (Method::Password, Box::pin(verified).await)
            }
            Presented::Certificate(certificate) => {
                (Method::Certificate, self.certificate_identity(certificate))
            }
            Presented::Nothing(advice) => (Method::None, Err(rejected(advice))),
        };
        self.state.counters.record(method, result.as_ref().err());
        if let Err(error) = &result {
            let claimed = match presented {
                Presented::Bearer(token) => self.token_principal(token),
                Presented::Password(user, _) => self.password_principal(user),
                Presented::Certificate(certificate) => {
                    Principal::new(PrincipalKind::Certificate, &certificate.name).ok()
                }
                Presented::Nothing(_) => {
                    self.service.refuse(&caller, Refusal::NoCredential, error);
                    return Err(error.clone());
                }
            };
            self.audit_failure(&caller, "authenticate", method, claimed, error);
        }
        Ok(Caller { identity: Some(Arc::new(result?)), ..caller })
    }

    /// Logs the number of stored credentials, which anyone could create while authentication was
    /// off.
    pub fn log_credentials(self) {
        if let Some(counts) = self.credential_counts() {
            let [(_, users), (_, api_tokens), (_, sessions)] = counts;
            let roles = self.service.view().settings.access().roles.len();
            tracing::info!(users, api_tokens, sessions, roles, "authentication is on");
        }
    }

    fn certificate_identity(
        self,
        certificate: &ClientCertificate,
    ) -> Result<ClientIdentity, ServiceError> {
        // A connection can outlive the certificate of its handshake.
        if self.service.now() >= certificate.expires {
            return Err(rejected("the client certificate has expired"));
        }
        let principal = Principal::new(PrincipalKind::Certificate, &certificate.name)
            .map_err(|_| rejected("the client certificate has no usable name"))?;
        let identity = ClientIdentity::new(principal, Credential::External);
        Ok(ClientIdentity { expires: Some(certificate.expires), ..identity })
    }

    fn audit_failure(
        self,
        caller: &Caller,
        action: &str,
        method: Method,
        claimed: Option<Principal>,
        error: &ServiceError,
    ) {
        self.service.refuse(caller, Refusal::Authentication, error);
        let event = AuditEvent::new(action, method.name(), AuditOutcome::Failure);
        let principal = claimed.map(String::from);
        let detail = Some(error.to_string());
        self.service.audit().record(caller, AuditEvent { principal, detail, ..event });
    }

    /// Rejects an unknown credential as retryable while this node's view may be far behind.
    fn check_view_is_recent(self) -> Result<(), ServiceError> {
        let me = self.service.node().identity();
        if self.service.view().nodes.has_registered(me.disk, me.boot) {
            return Ok(());
        }
        let detail = "the node cannot verify the credential until it has joined its cluster";
        Err(ServiceError::Unavailable(detail.to_owned()))
    }

    /// Limits the rate of a `kind` of policy edit that needs only a password. Each edit makes those
    /// of other nodes retry, so a stream of them could hold off the user's own revocation.
    fn admit_own_edit(self, user: &Principal, kind: &'static str) -> Result<(), ServiceError> {
        let admitted = self.state.own_edits.take((user.clone(), kind), Instant::now());
        admitted.map_err(|retry_after| ServiceError::QuotaExceeded {
            detail: format!("too many {kind} of {user}"),
            retry_after,
        })
    }

    fn authorize_admin(self, caller: &Caller) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::Cluster(ClusterAccess::Admin))
    }

    /// Returns a view with the changes that other nodes have confirmed, for a cluster admin.
    async fn view_as_admin(self, caller: &Caller) -> Result<Arc<View>, ServiceError> {
        self.authorize_admin(caller)?;
        self.service.catch_up_view().await;
        Ok(self.service.view())
    }

    /// Commits an edit for a cluster admin. The permission is checked again for each attempt, so
    /// that a revoked admin cannot create a credential through a node whose view lags.
    pub(crate) async fn edit_as_admin<T>(
        self,
        caller: &Caller,
        decide: impl FnMut(&AccessPolicy) -> Result<(AccessEdit, T), ServiceError>,
    ) -> Result<T, ServiceError> {
        self.edit_if_allowed(caller, Need::ADMIN, decide).await
    }

    /// Like [`Self::edit_as_admin`], with another permission.
    pub async fn edit_if_allowed<T>(
        self,
        caller: &Caller,
        need: Need<'_>,
        mut decide: impl FnMut(&AccessPolicy) -> Result<(AccessEdit, T), ServiceError>,
    ) -> Result<T, ServiceError> {
        self.service.access().authorize(caller, need)?;
        self.service
            .access()
            .edit(|policy| {
                self.service.access().authorize(caller, need).and_then(|()| decide(policy))
            })
            .await
    }
}

impl From<VerifyError> for ServiceError {
    fn from(error: VerifyError) -> Self {
        match error {
            VerifyError::Rejected(reason) => Self::Unauthenticated(reason),
            VerifyError::Unavailable(reason) => Self::Unavailable(reason),
        }
    }
}

fn rejected(reason: &str) -> ServiceError {
    ServiceError::Unauthenticated(reason.to_owned())
}

fn throttled(retry_after: Duration) -> ServiceError {
    let detail = "too many failed authentication attempts from this address".to_owned();
    ServiceError::QuotaExceeded { detail, retry_after }
}

fn not_found(kind: &str, name: &AccessName) -> ServiceError {
    ServiceError::NotFound(format!("{kind} '{name}' does not exist"))
}

fn stale_edit(kind: &str, name: &AccessName, error: StaleEdit) -> ServiceError {
    let detail = format!("{kind} '{name}' {error}");
    match error {
        StaleEdit::Changed => ServiceError::Conflict(detail),
        StaleEdit::Deleted => ServiceError::NotFound(detail),
    }
}

fn check_description(text: &str) -> Result<(), ServiceError> {
    if text.len() <= DESCRIPTION_BYTES_MAX && !text.contains(char::is_control) {
        return Ok(());
    }
    let rule = format!("must have at most {DESCRIPTION_BYTES_MAX} bytes, and no control character");
    Err(ServiceError::invalid("description", rule))
}
