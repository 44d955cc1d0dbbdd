//! The errors of the client, and their classification for retries.

use std::error::Error as StdError;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io, iter};

use rustls::AlertDescription;

/// The error of a handler or a token provider. `?` converts any error into it.
pub type BoxError = Box<dyn StdError + Send + Sync>;

/// The failure of a call, or the cause of a [`PublishError`].
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A node or a proxy responded with an error status.
    #[error(transparent)]
    Api(Box<ApiError>),
    /// A request got no complete response.
    #[error(transparent)]
    Connection(ConnectionError),
    /// The client rejected an argument or a setting without a request.
    #[error("{0}")]
    Invalid(String),
    /// A response cannot be decoded.
    #[error("invalid response: {0}")]
    Protocol(String),
    /// The operating system has no random bytes for an id or a nonce.
    #[error("cannot get random bytes from the operating system")]
    Random,
    /// The producer or consumer is closed, or its runtime has shut down.
    #[error("the producer or consumer is closed")]
    Closed,
    /// A retry could have stored the message behind a later one of its key. Holds the error of the
    /// last attempt.
    #[error("a later message with the same key may be stored")]
    KeyOrder(#[source] Arc<Error>),
    /// A message exceeded its delivery timeout. Holds the error of its last attempt, or of the
    /// request that it waited for.
    #[error("the delivery timeout has passed")]
    DeliveryTimeout(#[source] Option<Arc<Error>>),
    /// This many messages were settled too late, and may be delivered again.
    #[error("the leases of {0} settled messages had expired")]
    LeaseExpired(usize),
    /// The token provider failed, so the request was not sent.
    #[error("the token provider failed: {0}")]
    Token(#[source] Arc<dyn StdError + Send + Sync>),
    /// A handler of [`Consumer::run`](crate::Consumer::run) failed or panicked.
    #[error("{topic}/{partition}, offset {offset}, attempt {attempt}: {}", chain(.cause.as_ref()))]
    #[non_exhaustive]
    Handler {
        /// The topic of the message.
        topic: String,
        /// The partition of the message.
        partition: u32,
        /// The offset of the message.
        offset: u64,
        /// The number of the delivery.
        attempt: u32,
        /// The handler's error.
        cause: Arc<dyn StdError + Send + Sync>,
    },
    /// A close reached its deadline.
    #[error(transparent)]
    Close(CloseError),
}

/// The work that a close left undone at its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("close timed out with {unsent} unconfirmed and {unsettled} unsettled messages")]
#[non_exhaustive]
pub struct CloseError {
    /// The number of queued messages that failed. Their receipts say whether they may be stored.
    pub unsent: usize,
    /// The number of messages whose handler did not finish, or whose settlement is unconfirmed.
    /// They may be delivered again.
    pub unsettled: usize,
}

/// An error response. `problem_type` and `detail` are empty unless it is a problem document.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{status} {title}{}{detail}", if .detail.is_empty() { "" } else { ": " })]
pub struct ApiError {
    /// The HTTP status.
    pub status: u16,
    /// The URN of the kind of problem, such as `urn:sprawl:problem:absent`.
    pub problem_type: String,
    /// The name of the kind of problem.
    pub title: String,
    /// The explanation, for people.
    pub detail: String,
    /// The least wait before a retry; zero if the response names none.
    pub retry_after: Duration,
    /// Whether the response proves that the request had no effect.
    pub(crate) is_refusal: bool,
}

/// A request that got no complete response.
#[derive(Clone, Debug)]
pub struct ConnectionError {
    /// The URL of the node.
    pub node: String,
    /// False if the request provably never left the client.
    pub may_be_sent: bool,
    cause: Arc<reqwest::Error>,
}

/// A failed publish.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PublishError {
    /// Every attempt was refused or never sent. The message can be sent again at any time.
    #[error("message {id:?} was not stored")]
    NotStored {
        /// The id of the message.
        id: String,
        /// The reason.
        #[source]
        cause: Error,
    },
    /// An attempt may have stored the message. Sending it again with `id`, within two minutes of
    /// the first attempt, stores it at most once.
    #[error("message {id:?} may or may not be stored")]
    OutcomeUnknown {
        /// The id of the message.
        id: String,
        /// The reason.
        #[source]
        cause: Error,
    },
}

impl Error {
    /// Returns the HTTP status of an error response, such as 404 for a topic that does not exist.
    pub fn status(&self) -> Option<u16> {
        self.api().map(|api| api.status)
    }

    /// Returns whether a later attempt may succeed.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Connection(_) => !self.is_untrusted(),
            Self::Token(_) => true,
            other => matches!(other.status(), Some(408 | 429 | 502..=504)),
        }
    }

    /// Returns whether the next request should go to another node.
    pub(crate) fn is_node_failure(&self) -> bool {
        matches!(self.status(), None | Some(502..=504))
    }

    /// Returns whether the failed request may have taken effect.
    pub(crate) fn is_ambiguous(&self) -> bool {
        match self {
            Self::Connection(error) => error.may_be_sent,
            Self::Token(_) => false,
            other => other.api().is_none_or(|api| !api.is_refusal),
        }
    }

    /// Returns whether the client or the node rejected the other's certificate.
    pub(crate) fn is_untrusted(&self) -> bool {
        matches!(self, Self::Connection(error) if is_certificate_error(&error.cause))
    }

    pub(crate) fn retry_after(&self) -> Duration {
        self.api().map_or(Duration::ZERO, |api| api.retry_after)
    }

    fn api(&self) -> Option<&ApiError> {
        if let Self::Api(api) = self { Some(api) } else { None }
    }
}

impl ConnectionError {
    pub(crate) fn new(node: &str, cause: reqwest::Error) -> Self {
        // In TLS 1.3, a node rejects a client certificate after the connect, but reads no request.
        let may_be_sent = !cause.is_connect() && !is_certificate_error(&cause);
        Self { node: node.to_owned(), may_be_sent, cause: Arc::new(cause.without_url()) }
    }
}

impl fmt::Display for ConnectionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the request to {} failed", self.node)?;
        if is_certificate_error(&self.cause) {
            write!(f, " because a certificate was rejected")?;
        }
        causes(self.cause.as_ref()).last().map_or(Ok(()), |root| write!(f, ": {root}"))
    }
}

impl StdError for ConnectionError {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        Some(self.cause.as_ref())
    }
}

impl PublishError {
    /// Returns the id of the message.
    pub fn id(&self) -> &str {
        let (Self::NotStored { id, .. } | Self::OutcomeUnknown { id, .. }) = self;
        id
    }

    /// Returns the reason for the failure.
    pub fn cause(&self) -> &Error {
        let (Self::NotStored { cause, .. } | Self::OutcomeUnknown { cause, .. }) = self;
        cause
    }
}

/// Returns [`Error::Invalid`] unless `condition` holds.
pub(crate) fn require(condition: bool, rule: fmt::Arguments<'_>) -> Result<(), Error> {
    if condition { Ok(()) } else { Err(Error::Invalid(rule.to_string())) }
}

fn is_certificate_error(error: &reqwest::Error) -> bool {
    const ALERTS: [AlertDescription; 8] = [
        AlertDescription::BadCertificate,
        AlertDescription::CertificateExpired,
        AlertDescription::CertificateRequired,
        AlertDescription::CertificateRevoked,
        AlertDescription::CertificateUnknown,
        // The alert for a bad signature, as from another CA of the same name.
        AlertDescription::DecryptError,
        AlertDescription::UnknownCA,
        AlertDescription::UnsupportedCertificate,
    ];
    causes(error).any(|cause| match cause.downcast_ref() {
        Some(rustls::Error::InvalidCertificate(_)) => true,
        Some(rustls::Error::AlertReceived(alert)) => ALERTS.contains(alert),
        Some(_) | None => false,
    })
}

/// Returns the texts of an error and its causes.
fn chain(error: Cause<'_>) -> String {
    let mut texts: Vec<String> = causes(error).map(ToString::to_string).collect();
    texts.dedup();
    texts.join(": ")
}

type Cause<'a> = &'a (dyn StdError + 'static);

/// Iterates over an error and its causes, including those that an I/O error's `source` skips.
fn causes<'a>(error: Cause<'a>) -> impl Iterator<Item = Cause<'a>> {
    iter::successors(Some(error), |&error: &Cause<'a>| {
        match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            Some(wrapped) => Some(wrapped as Cause<'a>),
            None => error.source(),
        }
    })
}
