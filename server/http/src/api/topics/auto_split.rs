//! The topic setting `auto_split` in requests and responses.

use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use sprawl_core::insight::partitions::AutoSplit;
use sprawl_server_formats::duration::Span;
use sprawl_server_service::topics::auto_split::AutoSplitSettings;
use utoipa::openapi::schema::{AnyOfBuilder, ObjectBuilder, Schema};
use utoipa::openapi::{RefOr, Type};
use utoipa::{PartialSchema, ToSchema};

use crate::api::codec::{byte_size, integer, schema};

/// The requested value: `false`, `true`, or an object with limits. `None` turns the setting off.
pub(super) struct AutoSplitField(pub(super) Option<AutoSplitSettings>);

/// The limits of automatic splits and merges. An omitted field takes its default.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct RequestedLimits {
    /// Merges leave at least this many partitions with a key range. Defaults to the previous value,
    /// or else to the current number.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(minimum = 1, maximum = 1024)]
    min_partitions: Option<u32>,
    /// Splits stop at this many partitions with a key range. Defaults to 64.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(minimum = 1, maximum = 1024)]
    max_partitions: Option<u32>,
    /// Messages per second above which a partition is split. Defaults to 5,000.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(value_type = Option<schema::Position>, inline)]
    split_messages_per_second: Option<u64>,
    /// Payload bytes per second above which a partition is split. Defaults to 8 MiB.
    #[serde(default, deserialize_with = "byte_size::size_or_null")]
    #[schema(value_type = Option<byte_size::ByteRate>, inline)]
    split_bytes_per_second: Option<Option<u64>>,
    /// Time for which a partition must exceed a rate before it is split. Defaults to 30 s.
    #[schema(value_type = Option<schema::Span>, inline)]
    sustain: Option<Span>,
    /// Time for which two neighbours must each stay below a quarter of the rates before they are
    /// merged. Defaults to ten times `sustain`.
    #[schema(value_type = Option<schema::Span>, inline)]
    merge_after: Option<Span>,
}

/// `false`, or the limits within which partitions are split and merged automatically.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub(super) enum AutoSplitState {
    /// The topic has not opted in.
    Off(bool),
    /// The topic has opted in.
    On(AutoSplitLimits),
}

/// The limits of automatic splits and merges.
#[derive(Serialize, ToSchema)]
pub(super) struct AutoSplitLimits {
    /// Merges leave at least this many partitions with a key range.
    min_partitions: u32,
    /// Splits stop at this many partitions with a key range.
    max_partitions: u32,
    /// Messages per second above which a partition is split.
    split_messages_per_second: u64,
    /// Payload bytes per second above which a partition is split.
    split_bytes_per_second: u64,
    /// Seconds for which a partition must exceed a rate before it is split.
    sustain: f64,
    /// Seconds for which two neighbours must be cold before they are merged.
    merge_after: f64,
}

impl AutoSplitState {
    pub(super) fn of(setting: Option<AutoSplit>) -> Self {
        setting.map_or(Self::Off(false), |setting| {
            Self::On(AutoSplitLimits {
                min_partitions: setting.partitions_min,
                max_partitions: setting.partitions_max,
                split_messages_per_second: setting.message_rate,
                split_bytes_per_second: setting.byte_rate,
                sustain: setting.sustain.as_secs_f64(),
                merge_after: setting.merge_after.as_secs_f64(),
            })
        })
    }
}

impl<'de> Deserialize<'de> for AutoSplitField {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(FieldVisitor).map(Self)
    }
}

struct FieldVisitor;

impl<'de> Visitor<'de> for FieldVisitor {
    type Value = Option<AutoSplitSettings>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("true, false, or an object with limits")
    }

    fn visit_bool<E: Error>(self, is_on: bool) -> Result<Self::Value, E> {
        Ok(is_on.then(AutoSplitSettings::default))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
        let limits = RequestedLimits::deserialize(MapAccessDeserializer::new(map))?;
        Ok(Some(AutoSplitSettings {
            min_partitions: limits.min_partitions,
            max_partitions: limits.max_partitions,
            split_messages_per_second: limits.split_messages_per_second,
            split_bytes_per_second: limits.split_bytes_per_second.flatten(),
            sustain: limits.sustain.map(|span| span.0),
            merge_after: limits.merge_after.map(|span| span.0),
        }))
    }
}

impl PartialSchema for AutoSplitField {
    fn schema() -> RefOr<Schema> {
        let switch = ObjectBuilder::new().schema_type(Type::Boolean);
        RefOr::T(AnyOfBuilder::new().item(switch).item(RequestedLimits::schema()).into())
    }
}

impl ToSchema for AutoSplitField {}
