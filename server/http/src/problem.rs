//! Problem documents (RFC 9457), the format of every API error.

use axum::http::header::{
    ACCEPT_ENCODING, CONNECTION, CONTENT_TYPE, RETRY_AFTER, SEC_WEBSOCKET_VERSION, UPGRADE,
    WWW_AUTHENTICATE,
};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use sprawl_core::error::Refused;
use sprawl_io::archive::ArchiveReadError;
use sprawl_server_service::{ErrorKind, ServiceError};
use utoipa::ToSchema;

/// The media type of problem documents.
pub(crate) const MEDIA_TYPE: &str = "application/problem+json";
/// `Retry-After` for requests rejected because of overload, or because no leader is serving yet.
const RETRY_SOON_SECONDS: u32 = 1;
/// `Retry-After` for requests rejected because the disk is full; freeing space takes longer.
const RETRY_LATER_SECONDS: u32 = 10;

/// Length at which a problem's `detail` is truncated.
const DETAIL_BYTES_MAX: usize = 2_048;

/// The kind of a problem. Each kind has its own `type` and title, and an HTTP status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The request cannot be parsed.
    Malformed,
    /// The request is well-formed, but a value is invalid.
    Impossible,
    /// A browser sent the request for a page whose origin is not allowed, or the request is for an
    /// unknown host name.
    Foreign,
    /// The endpoint does not exist.
    NoEndpoint,
    /// The topic, partition, subscription or other resource does not exist.
    Absent,
    /// The endpoint does not support the HTTP method.
    Method,
    /// The endpoint requires a WebSocket upgrade.
    UpgradeRequired,
    /// The request body did not arrive in time.
    TooSlow,
    /// The request conflicts with the current state.
    Conflict,
    /// The request body exceeds the size limit.
    TooLarge,
    /// The request body has a `Content-Encoding` other than `gzip` or `zstd`.
    Encoded,
    /// Stored data is corrupt.
    Damaged,
    /// The node is overloaded, and the client has exceeded its fair share.
    OverShare,
    /// The node is overloaded, and its queues are full.
    Overloaded,
    /// The node or the partition is not serving.
    NotReady,
    /// The disk is full, so writes are rejected.
    DiskFull,
    /// The request may or may not have taken effect.
    OutcomeUnknown,
    /// The credential is missing, wrong, expired or revoked.
    Unauthenticated,
    /// The client lacks a permission.
    PermissionDenied,
    /// The client has exceeded a configured quota, or the limit on failed logins.
    QuotaExceeded,
}

impl Kind {
    fn describe(self) -> (StatusCode, &'static str, &'static str) {
        match self {
            Self::Malformed => (StatusCode::BAD_REQUEST, "malformed", "Malformed request"),
            Self::Impossible => {
                (StatusCode::UNPROCESSABLE_ENTITY, "impossible", "Impossible value")
            }
            Self::Foreign => (StatusCode::FORBIDDEN, "foreign", "From another site"),
            Self::NoEndpoint => (StatusCode::NOT_FOUND, "no-endpoint", "No such endpoint"),
            Self::Absent => (StatusCode::NOT_FOUND, "absent", "Not found"),
            Self::Method => (StatusCode::METHOD_NOT_ALLOWED, "method", "Method not allowed"),
            Self::UpgradeRequired => {
                (StatusCode::UPGRADE_REQUIRED, "upgrade-required", "Upgrade required")
            }
            Self::TooSlow => (StatusCode::REQUEST_TIMEOUT, "too-slow", "Body too slow"),
            Self::Conflict => (StatusCode::CONFLICT, "conflict", "Conflict"),
            Self::TooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "too-large", "Body too large"),
            Self::Encoded => (StatusCode::UNSUPPORTED_MEDIA_TYPE, "encoded", "Encoded body"),
            Self::Damaged => (StatusCode::INTERNAL_SERVER_ERROR, "damaged", "Damaged data"),
            Self::OverShare => (StatusCode::TOO_MANY_REQUESTS, "over-share", "Over its share"),
            Self::Overloaded => (StatusCode::SERVICE_UNAVAILABLE, "overloaded", "Overloaded"),
            Self::NotReady => (StatusCode::SERVICE_UNAVAILABLE, "not-ready", "Not ready"),
            Self::DiskFull => (StatusCode::SERVICE_UNAVAILABLE, "disk-full", "Disk full"),
            Self::Unauthenticated => {
                (StatusCode::UNAUTHORIZED, "unauthenticated", "Not authenticated")
            }
            Self::PermissionDenied => {
                (StatusCode::FORBIDDEN, "permission-denied", "Permission denied")
            }
            Self::QuotaExceeded => {
                (StatusCode::TOO_MANY_REQUESTS, "quota-exceeded", "Quota exceeded")
            }
            Self::OutcomeUnknown => {
                (StatusCode::GATEWAY_TIMEOUT, "outcome-unknown", "Outcome unknown")
            }
        }
    }

    fn retry_after(self) -> Option<u32> {
        match self {
            Self::OverShare | Self::QuotaExceeded | Self::Overloaded | Self::NotReady => {
                Some(RETRY_SOON_SECONDS)
            }
            Self::DiskFull => Some(RETRY_LATER_SECONDS),
            Self::Malformed
            | Self::Impossible
            | Self::Foreign
            | Self::NoEndpoint
            | Self::Absent
            | Self::Method
            | Self::UpgradeRequired
            | Self::TooSlow
            | Self::Conflict
            | Self::TooLarge
            | Self::Encoded
            | Self::Damaged
            | Self::Unauthenticated
            | Self::PermissionDenied
            | Self::OutcomeUnknown => None,
        }
    }
}

/// Whether a published message was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Stored {
    /// The message is committed.
    Yes,
    /// The message was not stored and will not be.
    No,
    /// The message may have been stored, or may still be. Publish it again with the same id to find
    /// out.
    Unknown,
}

/// An API error, which is sent to the client as a problem document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    kind: Kind,
    status: StatusCode,
    detail: String,
    publish: Option<(Option<String>, Stored)>,
    /// Seconds after which to retry, if known.
    retry_after: Option<u32>,
}

/// An error response in the format of RFC 9457.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct ProblemDocument<'a> {
    /// URN that identifies the kind of problem.
    #[serde(rename = "type")]
    #[schema(example = "urn:sprawl:problem:malformed")]
    pub(crate) kind: String,
    /// Short name of the kind of problem.
    pub(crate) title: &'a str,
    /// HTTP status code.
    pub(crate) status: u16,
    /// Human-readable explanation. The wording may change between versions.
    pub(crate) detail: &'a str,
    /// Copy of `detail`, for clients that expect an `error` field.
    error: &'a str,
    /// Message id. Only in responses to a publish.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<&'a str>,
    /// Whether the message was stored. Only in responses to a publish.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stored: Option<Stored>,
    /// Seconds to wait before retrying; the same value as the `Retry-After` header.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retry_after: Option<u32>,
}

impl Problem {
    /// Creates a problem. `detail` should say what failed, on which value, and what to do about it.
    #[must_use]
    pub fn new(kind: Kind, detail: impl Into<String>) -> Self {
        let detail = truncate_detail(detail.into());
        let retry_after = kind.retry_after();
        Self { kind, status: kind.describe().0, detail, publish: None, retry_after }
    }

    /// Creates the problem of an invalid value of `field`.
    pub(crate) fn invalid(field: &str, reason: impl std::fmt::Display) -> Self {
        Self::new(Kind::Impossible, format!("{field}: {reason}"))
    }

    /// Creates the conflict of a conditional request whose condition is false.
    pub(crate) fn precondition_failed(detail: String) -> Self {
        Self { status: StatusCode::PRECONDITION_FAILED, ..Self::new(Kind::Conflict, detail) }
    }

    /// Adds the message id and the `stored` state of a failed publish.
    #[must_use]
    pub(crate) fn of_publish(self, id: Option<String>, stored: Stored) -> Self {
        Self { publish: Some((id, stored)), ..self }
    }

    /// Prefixes the detail with a field name.
    #[must_use]
    pub fn about(self, field: &str) -> Self {
        Self { detail: truncate_detail(format!("{field}: {}", self.detail)), ..self }
    }

    /// Returns whether the detail already quotes `field`, or the last segment of a dotted path.
    #[must_use]
    pub fn names(&self, field: &str) -> bool {
        let last = field.rsplit('.').next().unwrap_or(field);
        self.detail.contains(&format!("'{last}'")) || self.detail.contains(&format!("`{last}`"))
    }

    /// Returns the kind of problem.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns the detail text.
    #[must_use]
    pub(crate) fn detail(&self) -> &str {
        &self.detail
    }

    /// Returns the document to send to the client.
    #[must_use]
    pub(crate) fn document(&self) -> ProblemDocument<'_> {
        let (_, name, title) = self.kind.describe();
        let (id, stored) = match &self.publish {
            Some((id, stored)) => (id.as_deref(), Some(*stored)),
            None => (None, None),
        };
        ProblemDocument {
            kind: format!("urn:sprawl:problem:{name}"),
            title,
            status: self.status.as_u16(),
            detail: &self.detail,
            error: &self.detail,
            id,
            stored,
            retry_after: self.retry_after,
        }
    }
}

/// Truncates a detail, which may quote client input of any length.
fn truncate_detail(mut detail: String) -> String {
    if detail.len() > DETAIL_BYTES_MAX {
        detail.truncate(detail.floor_char_boundary(DETAIL_BYTES_MAX));
        detail.push('…');
        detail.shrink_to_fit();
    }
    detail
}

/// The only mapping from the service's errors to HTTP.
impl From<ServiceError> for Problem {
    fn from(error: ServiceError) -> Self {
        let kind = match error.kind() {
            ErrorKind::Invalid => Kind::Impossible,
            ErrorKind::NotFound => Kind::Absent,
            ErrorKind::Conflict => Kind::Conflict,
            ErrorKind::TooLarge => Kind::TooLarge,
            ErrorKind::OverQuota => Kind::OverShare,
            ErrorKind::Overloaded => Kind::Overloaded,
            ErrorKind::Unavailable => Kind::NotReady,
            ErrorKind::DiskFull => Kind::DiskFull,
            ErrorKind::Corrupt => Kind::Damaged,
            ErrorKind::OutcomeUnknown => Kind::OutcomeUnknown,
            ErrorKind::Unauthenticated => Kind::Unauthenticated,
            ErrorKind::Denied => Kind::PermissionDenied,
            ErrorKind::QuotaExceeded => Kind::QuotaExceeded,
        };
        let mut problem = Self::new(kind, error.to_string());
        if let Some(retry_after) = error.retry_after() {
            // Round up to whole seconds, so that the client never retries too early.
            problem.retry_after = Some(retry_after.as_secs() as u32 + 1);
        }
        problem
    }
}

impl From<Refused> for Problem {
    fn from(refused: Refused) -> Self {
        ServiceError::from(refused).into()
    }
}

impl From<ArchiveReadError> for Problem {
    fn from(error: ArchiveReadError) -> Self {
        ServiceError::from(error).into()
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let body =
            serde_json::to_vec(&self.document()).expect("a problem document serializes to JSON");
        let mut response = (self.status, body).into_response();
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
        if self.kind == Kind::UpgradeRequired {
            headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
            headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
            headers.insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
        }
        if self.kind == Kind::Unauthenticated {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"sprawl\""));
        }
        if self.kind == Kind::Encoded {
            headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("zstd, gzip"));
        }
        if let Some(seconds) = self.retry_after {
            headers.insert(RETRY_AFTER, HeaderValue::from(seconds));
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::error::ReadFailure;
    use sprawl_core::ids::{EntryIndex, PartitionId};

    use super::*;

    #[test]
    fn long_detail_is_truncated_at_a_char_boundary() {
        let problem = Problem::new(Kind::Malformed, "é".repeat(9_999)).about(&"ß".repeat(3_000));
        let detail = problem.document().detail;
        assert!(detail.len() < DETAIL_BYTES_MAX + 4, "{}", detail.len());
        assert!(detail.starts_with('ß') && detail.ends_with('…'));
    }

    #[test]
    fn rejections_map_to_status_and_retry_after() {
        let topic = "t".parse().expect("a name");
        let subscription: sprawl_core::ids::SubscriptionId = "s".parse().expect("a name");
        let partition = PartitionId(1);
        let damage =
            ReadFailure { partition, index: EntryIndex(7), reason: "bad checksum".to_owned() };
        for (refused, status, retry) in [
            (Refused::NoTopic(topic), 404, None),
            (Refused::NoSubscription(subscription.clone()), 404, None),
            (Refused::SubscriptionDiffers(subscription, "topics"), 409, None),
            (Refused::Overloaded("queue is full"), 503, Some("1")),
            (Refused::NotReady, 503, Some("1")),
            (Refused::Frozen, 503, Some("1")),
            (Refused::DiskFull, 503, Some("10")),
            (Refused::TooLargeToForward, 413, None),
            (Refused::Damaged(damage), 500, None),
        ] {
            let response = Problem::from(refused.clone()).into_response();
            assert_eq!(response.status().as_u16(), status, "{refused}");
            let after = response.headers().get(RETRY_AFTER).map(|v| v.as_bytes().to_vec());
            assert_eq!(after.as_deref(), retry.map(str::as_bytes), "{refused}");
            assert_eq!(response.headers()[CONTENT_TYPE], MEDIA_TYPE);
        }
    }
}
