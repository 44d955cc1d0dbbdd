//! The credential in an `Authorization` header, or in gRPC metadata of that name.

use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, HeaderValue};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::password::Password;

const MALFORMED: &str = "the Authorization header is neither 'Bearer TOKEN' nor valid 'Basic'";
const AMBIGUOUS: &str = "the request has more than one credential; send only one";

/// The credential in a request's head.
pub enum Authorization {
    /// A token.
    Bearer(String),
    /// A user name and a password.
    Basic(String, Password),
    /// A credential that cannot be used, with the reason.
    Unusable(&'static str),
}

impl Authorization {
    /// Returns the credential of each `Authorization` header.
    pub fn all(headers: &HeaderMap) -> impl Iterator<Item = Self> {
        let values = headers.get_all(AUTHORIZATION).iter();
        values.map(|value| Self::parse(value).unwrap_or(Self::Unusable(MALFORMED)))
    }

    /// Returns a request's credential, which is unusable if it has several.
    pub fn single(mut all: impl Iterator<Item = Self>) -> Option<Self> {
        let first = all.next()?;
        Some(if all.next().is_some() { Self::Unusable(AMBIGUOUS) } else { first })
    }

    fn parse(header: &HeaderValue) -> Option<Self> {
        let (scheme, value) = header.to_str().ok()?.split_once(' ')?;
        if scheme.eq_ignore_ascii_case("bearer") {
            return Some(Self::Bearer(value.trim().to_owned()));
        }
        if !scheme.eq_ignore_ascii_case("basic") {
            return None;
        }
        let encoded = value.trim();
        let pair = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
        let (user, password) = pair.split_once(':')?;
        Some(Self::Basic(user.to_owned(), Password(password.to_owned())))
    }
}
