//! The response that carries rows.

use axum::http::StatusCode;
use axum::response::Response;
use serde::ser::Error as _;
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;
use sprawl_server_jobs::streams::{QueryPosition, QueryRows};
use utoipa::ToSchema;

use crate::api::json;

/// The rows of a query, a listing or a table.
#[derive(Serialize, ToSchema)]
pub(crate) struct SqlRows {
    /// Always `rows`.
    kind: &'static str,
    /// The rows.
    #[schema(value_type = Vec<Object>)]
    rows: Vec<JsonRow>,
    /// Whether rows were left out because of a limit, other than the query's own LIMIT.
    truncated: bool,
    /// Number of input rows that could not be decoded or computed.
    skipped: u64,
    /// The reason why the first of them was skipped, or `null`.
    #[schema(required = true)]
    skipped_reason: Option<String>,
    /// The positions up to which the rows reflect their input.
    positions: Vec<SqlPosition>,
    /// The reason why a table that was read does not follow its input. Absent if all do.
    #[serde(skip_serializing_if = "Option::is_none")]
    stale: Option<String>,
}

/// A position in a partition.
#[derive(Serialize, ToSchema)]
struct SqlPosition {
    /// Topic name.
    topic: String,
    /// Partition number.
    partition: u32,
    /// Offset of the first message that was not read.
    offset: u64,
}

/// The text of a JSON object.
struct JsonRow(bytes::Bytes);

impl Serialize for JsonRow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let text = String::from_utf8(self.0.to_vec()).map_err(S::Error::custom)?;
        RawValue::from_string(text).map_err(S::Error::custom)?.serialize(serializer)
    }
}

/// Builds the response of a query or a lookup.
pub(super) fn rows_response(result: QueryRows) -> Response {
    let position = |QueryPosition { topic, partition, offset }| SqlPosition {
        topic: topic.to_string(),
        partition,
        offset: offset.0,
    };
    let rows = SqlRows {
        kind: "rows",
        rows: result.rows.into_iter().map(JsonRow).collect(),
        truncated: result.is_truncated,
        skipped: result.skipped,
        skipped_reason: result.skipped_reason,
        positions: result.positions.into_iter().map(position).collect(),
        stale: result.stale,
    };
    json(StatusCode::OK, &rows)
}

/// Builds the response of a SHOW statement.
pub(super) fn listing_response(items: impl Iterator<Item = impl Serialize>) -> Response {
    let rows = items.map(|item| serde_json::to_vec(&item).expect("an item serializes").into());
    rows_response(QueryRows { rows: rows.collect(), ..QueryRows::default() })
}
