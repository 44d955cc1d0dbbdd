//! The state machine of a connection's SASL exchanges.

use std::mem;
use std::sync::{Arc, Once};

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use sprawl_core::cluster::access::{ClientIdentity, Credential, Principal, PrincipalKind};
use sprawl_server_service::access::quota::ConnectionPermit;
use sprawl_server_service::auth::password::Password;
use sprawl_server_service::auth::scram;
use sprawl_server_service::authentication::scram::ScramChallenge;
use sprawl_server_service::authentication::{Presented, TOKEN_USER};
use sprawl_server_service::{Caller, ErrorKind, Protocol, Service, ServiceError};

use super::messages::{self, ClientFirst, ScramExchange};
use crate::context::{millis, text};
use crate::{Authentication, Kafka};

/// The supported mechanisms, by name.
pub(super) const MECHANISMS: [(&str, Mechanism); 4] = [
    ("PLAIN", Mechanism::Plain),
    ("SCRAM-SHA-256", Mechanism::Scram(scram::Mechanism::Sha256)),
    ("SCRAM-SHA-512", Mechanism::Scram(scram::Mechanism::Sha512)),
    ("OAUTHBEARER", Mechanism::Bearer),
];

/// The challenge with which OAUTHBEARER reports a rejected token.
const BEARER_ERROR: &str = r#"{"status":"invalid_token"}"#;

#[derive(Clone, Copy)]
pub(super) enum Mechanism {
    Plain,
    Scram(scram::Mechanism),
    Bearer,
}

enum State {
    /// No exchange is in progress, and the client may be authenticated.
    Idle(Option<Caller>),
    /// The handshake has chosen a mechanism.
    AwaitingFirst(Mechanism),
    /// The SCRAM challenge has been sent.
    AwaitingProof(Box<(ScramChallenge, ScramExchange)>),
    /// The error challenge of OAUTHBEARER has been sent. Any answer gets this error.
    AwaitingAcknowledgement(ServiceError),
    /// The connection closes after the response.
    Failed,
    /// The node cannot verify the credential at present.
    Interrupted,
}

/// The authentication state of one connection.
pub(crate) struct Session {
    service: Service,
    accepted: Arc<Authentication>,
    /// The client without an identity.
    anonymous: Caller,
    state: State,
    /// The principal of the first successful exchange, which later ones must repeat.
    principal: Option<Principal>,
    /// Whether the exchange's messages come without Kafka's headers, as after a handshake v0.
    is_raw: bool,
}

/// Returns whether a correct credential may fail with this error.
fn is_temporary(error: &ServiceError) -> bool {
    matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::QuotaExceeded)
}

impl Session {
    /// Creates the session of a new connection. It is authenticated at once if authentication is
    /// off, on an anonymous listener, or by a client certificate.
    pub(crate) async fn open(kafka: &Kafka, permit: &ConnectionPermit) -> Self {
        let service = &kafka.service;
        let accepted = kafka.authentication.clone();
        let anonymous = permit.caller(Protocol::Kafka);
        let caller = match (
            service.authentication().requires_authentication(),
            permit.certificate.as_deref(),
        ) {
            (false, _) => Some(anonymous.clone()),
            (true, _) if accepted.is_anonymous() => anonymous_user(service, &anonymous),
            (true, Some(certificate)) if accepted.accepts_certificate() => {
                let presented = Presented::Certificate(certificate);
                Box::pin(service.authentication().authenticate(anonymous.clone(), presented))
                    .await
                    .ok()
            }
            (true, _) => None,
        };
        Self {
            service: service.clone(),
            accepted,
            anonymous,
            state: State::Idle(caller),
            principal: None,
            is_raw: false,
        }
    }

    /// Returns the authenticated client. There is none during an exchange, so a certificate cannot
    /// make up for a wrong credential.
    pub(crate) fn caller(&self) -> Option<&Caller> {
        if let State::Idle(caller) = &self.state { caller.as_ref() } else { None }
    }

    /// Records the client id of the current request, by which quotas may select the client.
    pub(crate) fn set_client_id(&mut self, id: &str) {
        if let State::Idle(Some(caller)) = &mut self.state
            && caller.client_id.as_deref() != Some(id)
        {
            caller.client_id = Some(id.into());
        }
    }

    /// Returns whether the connection must close after the current response.
    pub(crate) fn has_failed(&self) -> bool {
        matches!(self.state, State::Failed | State::Interrupted)
    }

    /// Returns whether the connection must close without a response, because the failure is
    /// temporary. Clients retry after a disconnect, but take any error of SASL as final.
    pub(crate) fn is_interrupted(&self) -> bool {
        matches!(self.state, State::Interrupted)
    }

    /// Returns whether the next frame is a SASL message instead of a request.
    pub(crate) fn expects_raw_token(&self) -> bool {
        self.is_raw && self.is_in_exchange()
    }

    /// Starts an exchange.
    pub(crate) fn on_handshake(
        &mut self,
        version: i16,
        request: SaslHandshakeRequest,
    ) -> SaslHandshakeResponse {
        let was_idle = matches!(mem::replace(&mut self.state, State::Failed), State::Idle(_));
        let response = SaslHandshakeResponse::default();
        // Kafka gives this answer on a listener without SASL.
        if !self.service.authentication().requires_authentication() || self.accepted.is_anonymous()
        {
            return response.with_error_code(ResponseError::IllegalSaslState.code());
        }
        let offered: Vec<_> =
            MECHANISMS.into_iter().filter(|one| self.accepted.accepts(one.0)).collect();
        let names = offered.iter().map(|(name, _)| text(*name));
        let response = response.with_mechanisms(names.collect());
        match offered.into_iter().find(|(name, _)| *name == request.mechanism.as_str()) {
            Some((_, mechanism)) if was_idle => {
                self.state = State::AwaitingFirst(mechanism);
                self.is_raw = version == 0;
                response
            }
            Some(_) => response.with_error_code(ResponseError::IllegalSaslState.code()),
            None => response.with_error_code(ResponseError::UnsupportedSaslMechanism.code()),
        }
    }

    /// Handles a message without Kafka's headers. Returns the answer, or `None` after a failure.
    pub(crate) async fn on_raw_token(&mut self, message: Bytes) -> Option<Bytes> {
        self.advance(&message).await.ok()
    }

    /// Handles a message of the exchange.
    pub(crate) async fn on_authenticate(
        &mut self,
        request: SaslAuthenticateRequest,
    ) -> SaslAuthenticateResponse {
        let code = match self.is_in_exchange() {
            true => ResponseError::SaslAuthenticationFailed,
            false => ResponseError::IllegalSaslState,
        };
        let response = SaslAuthenticateResponse::default();
        match self.advance(&request.auth_bytes).await {
            Ok(answer) => {
                let left = self
                    .caller()
                    .and_then(|own| self.service.authentication().credential_lifetime(own));
                // Zero means that the session does not end.
                let lifetime = left.map_or(0, |left| millis(left).max(1));
                let response = response.with_error_message(None).with_auth_bytes(answer);
                response.with_session_lifetime_ms(lifetime.into())
            }
            Err(error) => {
                let message = text(format!("Authentication failed: {error}"));
                response.with_error_code(code.code()).with_error_message(Some(message))
            }
        }
    }

    fn is_in_exchange(&self) -> bool {
        !matches!(self.state, State::Idle(_) | State::Failed | State::Interrupted)
    }

    /// Moves to the next state, and returns the answer to a message.
    async fn advance(&mut self, message: &[u8]) -> Result<Bytes, ServiceError> {
        let state = mem::replace(&mut self.state, State::Failed);
        // Text that is not UTF-8 is as malformed as an empty message.
        let message = str::from_utf8(message).unwrap_or_default();
        // Boxed, so that the state of an idle connection stays small.
        let stepped = Box::pin(self.step(state, message)).await;
        if stepped.as_ref().is_err_and(is_temporary) {
            self.state = State::Interrupted;
        }
        let (next, answer) = stepped?;
        if let State::Idle(Some(Caller { identity: Some(identity), .. })) = &next {
            let first = self.principal.get_or_insert_with(|| identity.principal.clone());
            if *first != identity.principal {
                return Err(rejected("a connection cannot change its principal"));
            }
        }
        self.state = next;
        Ok(answer.into())
    }

    async fn step(&self, state: State, message: &str) -> Result<(State, String), ServiceError> {
        match state {
            State::AwaitingFirst(Mechanism::Plain) => self.on_plain(message).await,
            State::AwaitingFirst(Mechanism::Scram(hash)) => self.on_first(hash, message).await,
            State::AwaitingFirst(Mechanism::Bearer) => self.on_bearer(message).await,
            State::AwaitingProof(pending) => self.on_proof(&pending.0, &pending.1, message).await,
            State::AwaitingAcknowledgement(error) => Err(error),
            State::Idle(_) | State::Failed | State::Interrupted => {
                Err(rejected("a SaslHandshake request must come first"))
            }
        }
    }

    async fn on_plain(&self, message: &str) -> Result<(State, String), ServiceError> {
        let caller = match messages::parse_plain(message) {
            Some((TOKEN_USER, token)) => self.authenticate(Presented::Bearer(token)).await?,
            Some((user, password)) => {
                let password = Password(password.to_owned());
                self.authenticate(Presented::Password(user, &password)).await?
            }
            None => return Err(self.malformed("the PLAIN message is invalid").await),
        };
        Ok((State::Idle(Some(caller)), String::new()))
    }

    async fn on_first(
        &self,
        hash: scram::Mechanism,
        message: &str,
    ) -> Result<(State, String), ServiceError> {
        let Some(first) = ClientFirst::parse(message) else {
            return Err(self.malformed("the first SCRAM message is invalid").await);
        };
        let challenge = self.service.authentication().start_scram(hash, first.user.clone()).await?;
        let (salt, iterations) = challenge.parameters();
        let (answer, exchange) = first.answer(&challenge.nonce, salt, iterations);
        Ok((State::AwaitingProof(Box::new((challenge, exchange))), answer))
    }

    async fn on_proof(
        &self,
        challenge: &ScramChallenge,
        exchange: &ScramExchange,
        message: &str,
    ) -> Result<(State, String), ServiceError> {
        let Some((transcript, proof)) = exchange.parse_final(message) else {
            return Err(self.malformed("the final SCRAM message is invalid").await);
        };
        let caller = self.anonymous.clone();
        let (caller, signature) = self
            .service
            .authentication()
            .finish_scram(caller, challenge, transcript.as_bytes(), &proof)
            .await?;
        Ok((State::Idle(Some(caller)), messages::server_final(&signature)))
    }

    async fn on_bearer(&self, message: &str) -> Result<(State, String), ServiceError> {
        let Some((acts_as, token)) = messages::parse_bearer(message) else {
            return Err(self.malformed("the OAUTHBEARER message is invalid").await);
        };
        let error = match self.authenticate(Presented::Bearer(token)).await {
            Ok(caller) => {
                let name = caller.identity.as_ref().map(|identity| identity.principal.name());
                if acts_as.is_empty() || name == Some(acts_as.as_str()) {
                    return Ok((State::Idle(Some(caller)), String::new()));
                }
                rejected("the authorization id is not the token's principal")
            }
            Err(error) if is_temporary(&error) => return Err(error),
            Err(error) => error,
        };
        Ok((State::AwaitingAcknowledgement(error), BEARER_ERROR.to_owned()))
    }

    async fn authenticate(&self, presented: Presented<'_>) -> Result<Caller, ServiceError> {
        self.service.authentication().authenticate(self.anonymous.clone(), presented).await
    }

    /// Counts a message as an attempt without a credential, and returns its error.
    async fn malformed(&self, reason: &'static str) -> ServiceError {
        let counted = self.authenticate(Presented::Nothing(reason)).await;
        counted.err().unwrap_or_else(|| rejected(reason))
    }
}

fn rejected(reason: &str) -> ServiceError {
    ServiceError::Unauthenticated(reason.to_owned())
}

/// Returns a client as the local user `ANONYMOUS`, if that exists.
fn anonymous_user(service: &Service, client: &Caller) -> Option<Caller> {
    static WARNING: Once = Once::new();
    let principal = Principal::new(PrincipalKind::User, "ANONYMOUS").ok()?;
    let identity = Some(Arc::new(ClientIdentity::new(principal, Credential::External)));
    let caller = Caller { identity, ..client.clone() };
    if service.access().permissions(&caller).is_ok() {
        return Some(caller);
    }
    WARNING.call_once(|| {
        tracing::warn!("Kafka listeners with auth=none refuse clients; create the user ANONYMOUS");
    });
    None
}
