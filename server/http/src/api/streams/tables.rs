//! GET /tables/{name}/rows: looks up the current rows of a table by key.

use axum::extract::State;
use axum::response::Response;
use serde_json::value::RawValue;
use sprawl_core::streams::Value;
use sprawl_server_jobs::Jobs;
use sprawl_server_jobs::streams::{KeyBound, ROWS_MAX};
use sprawl_server_service::Caller;

use super::rows::{SqlRows, rows_response};
use crate::api::codec::query::{PathParam, Query};
use crate::api::codec::{decode, schema};
use crate::problem::{Kind, Problem};

/// Returns the rows of a table in the order of their keys.
///
/// `key`, `from` and `to` apply to the first key column. A value such as `7` or `true` is read as
/// JSON, unless the column is text, or has no type and no such key. `"7"` is always text.
#[utoipa::path(
    get, path = "/tables/{name}/rows", tag = "streams",
    params(
        ("name" = inline(schema::Name), Path, description = "Table name"),
        ("key" = Option<String>, Query, description = "Only rows with this key"),
        ("from" = Option<String>, Query, description = "Smallest key, inclusive"),
        ("to" = Option<String>, Query, description = "Largest key, inclusive"),
        ("limit" = Option<usize>, Query, minimum = 1, maximum = 10000,
            description = "Maximum number of rows; 10000 by default"),
    ),
    responses(
        (status = 200, description = "The rows", body = SqlRows),
        (status = 404, description = "The table does not exist"),
        (status = 503),
        (status = 504, description = "The request timed out; retry"),
    )
)]
pub(crate) async fn table_rows(
    State(jobs): State<Jobs>,
    caller: Caller,
    PathParam(name): PathParam,
    mut query: Query,
) -> Result<Response, Problem> {
    let [key, from, to] = ["key", "from", "to"].map(|name| query.take(name).map(key_bound));
    let limit = query.number("limit", ROWS_MAX)?;
    query.finish("key, from, to, limit")?;
    if key.is_some() && (from.is_some() || to.is_some()) {
        return Err(Problem::new(Kind::Impossible, "key: cannot be used with 'from' or 'to'"));
    }
    let bounds = (from.or(key.clone()), to.or(key));
    Ok(rows_response(jobs.table_rows(&caller, &name, bounds, limit).await?))
}

fn key_bound(text: String) -> KeyBound {
    let json = decode::parse::<&RawValue>(text.as_bytes()).ok();
    let json = json.and_then(|json| Value::from_json(json.get()));
    KeyBound { json, text }
}
