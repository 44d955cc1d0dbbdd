//! Sizes in request bodies: a number of bytes, or a string with a unit, such as `1GiB`.

use std::fmt;

use serde::de::{Error, IntoDeserializer, Visitor};
use serde::{Deserialize, Deserializer};
use sprawl_core::broker::log::PAYLOAD_BYTES_MAX;
use utoipa::openapi::schema::{AnyOfBuilder, ObjectBuilder, Schema};
use utoipa::openapi::{RefOr, Type};
use utoipa::{PartialSchema, ToSchema};

use super::integer::JsonInteger;
use super::schema;
use crate::message::IMPOSSIBLE_VALUE;

/// A size in bytes.
struct ByteSize(u64);

impl<'de> Deserialize<'de> for ByteSize {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(SizeVisitor).map(Self)
    }
}

struct SizeVisitor;

impl Visitor<'_> for SizeVisitor {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number of bytes, or a string such as 64MiB")
    }

    fn visit_u64<E: Error>(self, bytes: u64) -> Result<u64, E> {
        Ok(bytes)
    }

    fn visit_i64<E: Error>(self, bytes: i64) -> Result<u64, E> {
        JsonInteger::deserialize(bytes.into_deserializer()).map(|integer| integer.0)
    }

    fn visit_f64<E: Error>(self, bytes: f64) -> Result<u64, E> {
        JsonInteger::deserialize(bytes.into_deserializer()).map(|integer| integer.0)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<u64, E> {
        sprawl_server_formats::size::parse(text)
            .map_err(|why| E::custom(format!("{IMPOSSIBLE_VALUE}{why}")))
    }
}

/// Reads a size, or `null` for no limit.
pub(crate) fn size_or_null<'de, T: TryFrom<u64>, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<Option<T>>, D::Error> {
    let Some(ByteSize(bytes)) = Option::deserialize(from)? else { return Ok(Some(None)) };
    let size = T::try_from(bytes).map_err(|_| D::Error::custom(format!("{bytes} is too large")))?;
    Ok(Some(Some(size)))
}

/// The OpenAPI schema of the topic setting `retention_bytes`.
pub(crate) enum RetentionSize {}
/// The OpenAPI schema of the topic setting `max_message_bytes`.
pub(crate) enum MessageSize {}
/// The OpenAPI schema of a number of bytes per second.
pub(crate) enum ByteRate {}

fn or_text(number: RefOr<Schema>) -> RefOr<Schema> {
    let text = ObjectBuilder::new().schema_type(Type::String);
    let text = text.description(Some("A size with a unit, such as 512KiB, 64MB or 1.5GiB"));
    RefOr::T(AnyOfBuilder::new().item(number).item(text).into())
}

impl PartialSchema for RetentionSize {
    fn schema() -> RefOr<Schema> {
        or_text(schema::Retained::schema())
    }
}

impl PartialSchema for MessageSize {
    fn schema() -> RefOr<Schema> {
        let number = ObjectBuilder::new().schema_type(Type::Integer).minimum(Some(0));
        or_text(number.maximum(Some(PAYLOAD_BYTES_MAX)).into())
    }
}

impl PartialSchema for ByteRate {
    fn schema() -> RefOr<Schema> {
        or_text(schema::Position::schema())
    }
}

impl ToSchema for ByteRate {}
impl ToSchema for RetentionSize {}
impl ToSchema for MessageSize {}
