//! Checks the head of a call: its content type, compression, timeout and credential.

use std::time::Duration;

use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, Version};
use sprawl_server_service::access::quota::ConnectionPermit;
use sprawl_server_service::auth::header::Authorization;
use sprawl_server_service::authentication::Presented;
use sprawl_server_service::{Caller, Protocol, Service};
use tonic::Code;
use tonic::metadata::MetadataMap;

use crate::error::{CallError, CallResult};

/// The maximum number of digits in `grpc-timeout`, by the protocol.
const TIMEOUT_DIGITS_MAX: usize = 8;

const MISSING: &str =
    "this node requires authentication; send the metadata 'authorization: Bearer TOKEN'";

/// Returns whether a request is a gRPC call with Protocol Buffers.
pub(crate) fn is_grpc(head: &Parts) -> bool {
    let kind =
        head.headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok()?.split(';').next());
    head.version == Version::HTTP_2
        && head.method == Method::POST
        && matches!(kind, Some("application/grpc" | "application/grpc+proto"))
}

pub(crate) fn check_encoding(metadata: &HeaderMap) -> CallResult<()> {
    if metadata.get("grpc-encoding").is_some_and(|encoding| encoding != "identity") {
        let message = "compression is not supported; send requests uncompressed";
        return Err(CallError::new(Code::Unimplemented, message));
    }
    Ok(())
}

/// Returns the time that the client allows for the call, if it set a deadline.
pub(crate) fn timeout(metadata: &HeaderMap) -> CallResult<Option<Duration>> {
    let Some(value) = metadata.get("grpc-timeout") else { return Ok(None) };
    let invalid = || CallError::invalid("grpc-timeout", "must be 1 to 8 digits and a unit");
    value.to_str().ok().and_then(parse_timeout).map(Some).ok_or_else(invalid)
}

/// Returns whether the client buffers the messages that it receives, if it says so.
pub(crate) fn prefetch(metadata: &HeaderMap) -> CallResult<Option<bool>> {
    let Some(value) = metadata.get("sprawl-prefetch") else { return Ok(None) };
    let parsed = value.to_str().ok().and_then(|text| text.to_ascii_lowercase().parse().ok());
    parsed.map(Some).ok_or_else(|| CallError::invalid("sprawl-prefetch", "must be true or false"))
}

/// Returns the error that explains a nack. Clients can send only ASCII without the suffix `-bin`.
pub(crate) fn handler_error(metadata: &HeaderMap) -> CallResult<Option<String>> {
    const BINARY: &str = "sprawl-error-bin";
    if !metadata.contains_key(BINARY) {
        return Ok(text(metadata, "sprawl-error"));
    }
    let metadata = MetadataMap::from_headers(metadata.clone());
    let bytes = metadata.get_bin(BINARY).and_then(|value| value.to_bytes().ok());
    let bytes = bytes.ok_or_else(|| CallError::invalid(BINARY, "must be base64"))?;
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

pub(crate) fn text(metadata: &HeaderMap, name: &str) -> Option<String> {
    metadata.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
}

/// Authenticates a call by its `authorization` metadata or, without any, by the certificate of its
/// connection.
pub(crate) async fn authenticate(
    service: &Service,
    connection: &ConnectionPermit,
    metadata: &HeaderMap,
) -> CallResult<Caller> {
    service.probes().check_joined()?;
    let caller = connection.caller(Protocol::Grpc);
    if !service.authentication().requires_authentication() {
        return Ok(caller);
    }
    let authorization = Authorization::single(Authorization::all(metadata));
    let certificate = connection.certificate.as_deref();
    let presented = match &authorization {
        Some(Authorization::Bearer(token)) => Presented::Bearer(token),
        Some(Authorization::Basic(user, password)) => Presented::Password(user, password),
        Some(Authorization::Unusable(reason)) => Presented::Nothing(reason),
        None => certificate.map_or(Presented::Nothing(MISSING), Presented::Certificate),
    };
    Ok(service.authentication().authenticate(caller, presented).await?)
}

fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3_600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    if digits.len() > TIMEOUT_DIGITS_MAX {
        return None;
    }
    let count = digits.parse().ok()?;
    unit.checked_mul(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_have_digits_and_a_unit() {
        for (text, nanos) in [("2H", 7_200_000_000_000), ("3M", 180_000_000_000), ("5u", 5_000)] {
            assert_eq!(parse_timeout(text), Some(Duration::from_nanos(nanos)), "{text}");
        }
        assert!(parse_timeout("99999999H").is_some());
        for text in ["", "S", "1", "1s", "-1S", "123456789n", "1é"] {
            assert_eq!(parse_timeout(text), None, "{text}");
        }
    }
}
