//! The values that the routes below /auth share.

use std::fmt::Display;
use std::str::FromStr;

use axum::http::header::CACHE_CONTROL;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use sprawl_server_service::auth::password::Password;

use crate::api::codec::decode;
use crate::api::json;
use crate::problem::Problem;

/// A password in a request. The usual error for a wrong type would quote the value.
#[derive(Debug)]
pub(super) struct PasswordField(pub(super) Password);

impl<'de> Deserialize<'de> for PasswordField {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = decode::string(<&RawValue>::deserialize(from)?);
        text.map(Password).map(Self).ok_or_else(|| D::Error::custom("must be a JSON string"))
    }
}

/// Parses the value of `field`.
pub(super) fn parse<T: FromStr<Err: Display>>(field: &str, text: &str) -> Result<T, Problem> {
    text.parse().map_err(|error| Problem::invalid(field, format!("'{text}': {error}")))
}

/// Parses each item of the list `field`.
pub(super) fn parse_all<T: FromStr<Err: Display>, C: FromIterator<T>>(
    field: &str,
    texts: &[String],
) -> Result<C, Problem> {
    texts.iter().map(|text| parse::<T>(field, text)).collect()
}

/// Builds a JSON response that holds a secret, and that no cache may keep.
pub(super) fn secret_json<T: Serialize>(status: StatusCode, value: &T) -> Response {
    let mut response = json(status, value);
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
