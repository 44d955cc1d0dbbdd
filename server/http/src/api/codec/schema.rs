//! OpenAPI schemas of names, durations, offsets and other scalar values.
//!
//! Matching a schema does not make a value valid: the server may still reject it with 422. A value
//! that does not match is malformed (400) or violates a naming rule.

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize};
use sprawl_core::ids::{MESSAGE_ID_BYTES_MAX, NAME_BYTES_MAX, NUMBER_MAX};
use sprawl_server_formats::duration;
use sprawl_server_service::topics::topic_settings::RETENTION_BYTES;
use utoipa::openapi::schema::{AnyOfBuilder, KnownFormat, ObjectBuilder, Schema, SchemaFormat};
use utoipa::openapi::{RefOr, Type};
use utoipa::{PartialSchema, ToSchema};

/// A topic name or subscription id.
pub(crate) enum Name {}
/// A topic name, or the `[hidden]` that the client has read in its place.
pub(crate) enum NameOrHidden {}
/// The id of a subscription or of a group member.
pub(crate) enum Consumer {}
/// The id of a group member.
pub(crate) enum Member {}
/// A topic name or wildcard pattern.
pub(crate) enum Pattern {}
/// A message id.
pub(crate) enum Id {}
/// A message id in a body, where an integer is converted to its decimal string.
pub(crate) enum IdOrInteger {}
/// A key or a header value, where an integer is converted to its decimal string.
pub(crate) enum TextOrInteger {}
/// The headers of a published message.
pub(crate) enum Headers {}
/// A duration as a string.
pub(crate) enum SpanText {}
/// A duration as a string or a number of seconds.
pub(crate) enum Span {}
/// An offset or a sequence number.
pub(crate) enum Position {}
/// A retention limit in bytes.
pub(crate) enum Retained {}
/// The name of a backup or of a schedule.
pub(crate) enum BackupName {}
/// A disk id or cluster id.
pub(crate) enum Hexadecimal {}
/// An ack token.
pub(crate) enum Token {}
/// The start position of a subscription.
pub(crate) enum Beginning {}

fn text(pattern: &str) -> ObjectBuilder {
    ObjectBuilder::new().schema_type(Type::String).pattern(Some(pattern))
}

fn integer() -> ObjectBuilder {
    ObjectBuilder::new().schema_type(Type::Integer).minimum(Some(i64::MIN)).maximum(Some(u64::MAX))
}

macro_rules! impl_schema {
    ($name:ident, $schema:expr) => {
        impl PartialSchema for $name {
            fn schema() -> RefOr<Schema> {
                RefOr::T($schema.into())
            }
        }
        impl ToSchema for $name {}
    };
}

impl_schema!(
    Name,
    text(r"^[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*$")
        .min_length(Some(1))
        .max_length(Some(NAME_BYTES_MAX))
);
impl_schema!(
    NameOrHidden,
    text(r"^([A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*|\[hidden\])$")
        .min_length(Some(1))
        .max_length(Some(NAME_BYTES_MAX))
);
impl_schema!(Member, text(r"^[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*~[0-7][0-9a-f]{15}$"));
impl_schema!(Consumer, text(r"^[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*(~[0-7][0-9a-f]{15})?$"));
impl_schema!(
    Pattern,
    text(r"^(>|([A-Za-z0-9_-]+|\*)(\.([A-Za-z0-9_-]+|\*))*(\.>)?)$")
        .min_length(Some(1))
        .max_length(Some(NAME_BYTES_MAX))
);
impl_schema!(
    Id,
    text(r"^[^\x00-\x1f\x7f-\x9f]+$").min_length(Some(1)).max_length(Some(MESSAGE_ID_BYTES_MAX))
);
impl_schema!(IdOrInteger, AnyOfBuilder::new().item(Id::schema()).item(integer()));
impl_schema!(
    TextOrInteger,
    AnyOfBuilder::new().item(ObjectBuilder::new().schema_type(Type::String)).item(integer())
);
impl_schema!(
    Headers,
    ObjectBuilder::new()
        .schema_type(Type::Object)
        .additional_properties(Some(TextOrInteger::schema()))
);
impl_schema!(
    SpanText,
    text(concat!(
        "^([0-9]{1,12}(\\.[0-9]{1,9})?ms",
        "|[0-9]{1,9}(\\.[0-9]{1,9})?s?",
        "|[0-9]{1,7}(\\.[0-9]{1,9})?m",
        "|[0-9]{1,5}(\\.[0-9]{1,9})?h",
        "|[0-9]{1,4}(\\.[0-9]{1,9})?d",
        "|([0-9]{1,3}w)?([0-9]{1,4}d)?([0-9]{1,4}h)?([0-9]{1,6}m)?[0-9]{1,7}s",
        "|([0-9]{1,3}w)?([0-9]{1,4}d)?([0-9]{1,4}h)?[0-9]{1,6}m",
        "|([0-9]{1,3}w)?([0-9]{1,4}d)?[0-9]{1,4}h",
        "|[0-9]{1,3}w([0-9]{1,4}d)?",
        "|P[0-9]{1,3}W|P[0-9]{1,4}D",
        "|P([0-9]{1,4}D)?T([0-9]{1,4}H)?([0-9]{1,6}M)?[0-9]{1,7}(\\.[0-9]{1,9})?S",
        "|P([0-9]{1,4}D)?T([0-9]{1,4}H|([0-9]{1,4}H)?[0-9]{1,6}M))$",
    ))
);
impl_schema!(
    Span,
    AnyOfBuilder::new().item(SpanText::schema()).item(
        ObjectBuilder::new()
            .schema_type(Type::Number)
            .minimum(Some(0))
            .maximum(Some(duration::SPAN_MAX.as_secs()))
    )
);
impl_schema!(
    Position,
    ObjectBuilder::new().schema_type(Type::Integer).minimum(Some(0)).maximum(Some(NUMBER_MAX))
);
impl_schema!(
    Retained,
    ObjectBuilder::new()
        .schema_type(Type::Integer)
        .minimum(Some(*RETENTION_BYTES.start()))
        .maximum(Some(*RETENTION_BYTES.end()))
);
impl_schema!(BackupName, text("^[a-z0-9][a-z0-9-]{0,63}$"));
impl_schema!(Hexadecimal, text("^[0-9a-f]{32}$"));
impl_schema!(Token, text("^[0-9a-f]{1,16}-[0-9a-f]{1,16}-[0-9a-f]{1,8}(-[0-9a-f]{8})?$"));
impl_schema!(
    Beginning,
    AnyOfBuilder::new()
        .item(
            ObjectBuilder::new()
                .schema_type(Type::String)
                .enum_values(Some(["latest", "earliest"]))
        )
        .item(Position::schema())
        .item(
            ObjectBuilder::new()
                .schema_type(Type::String)
                .format(Some(SchemaFormat::KnownFormat(KnownFormat::DateTime)))
        )
        .item(
            ObjectBuilder::new()
                .schema_type(Type::String)
                .format(Some(SchemaFormat::KnownFormat(KnownFormat::Date)))
        )
        .item(ObjectBuilder::new().schema_type(Type::Null))
);

/// Deserializes a field so that `null` (`Some(None)`) differs from an omitted field (`None`).
pub(crate) fn given<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<Option<T>>, D::Error> {
    Option::<T>::deserialize(from).map(Some)
}

/// Unwraps a duration field that may be omitted or `null`.
pub(crate) fn nullable_duration(field: Option<Option<duration::Span>>) -> Option<Option<Duration>> {
    field.map(|value| value.map(|span| span.0))
}

/// The result of a deletion.
#[derive(Serialize, ToSchema)]
pub(crate) struct Deleted {
    /// Always `deleted`.
    status: &'static str,
    /// Name or id of the deleted object.
    id: String,
}

impl Deleted {
    pub(crate) fn named(id: impl ToString) -> Self {
        Self { status: "deleted", id: id.to_string() }
    }
}
