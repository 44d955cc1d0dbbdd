//! Keeps JSON `null` apart from SQL `NULL`. A payload has `null` for both, and a header lists the
//! fields that hold the JSON value. Between a message and its results, they hold a marked value.

use bytes::Bytes;

use super::encode::Members;
use super::extensions::Environment;
use super::value::JSON_NULL;
use crate::broker::log::ExtendedMessage;
use crate::level::SAFE_DEFAULTS_LEVEL;

/// Lists the fields whose `null` is a JSON value instead of SQL `NULL`, as a JSON array.
pub const JSON_NULLS_HEADER: &str = "postgres-json-nulls";

/// Returns the payload with a mark on each field that the header lists; `None` without a header.
pub(super) fn mark(message: &ExtendedMessage, json: &str, env: &Environment<'_>) -> Option<String> {
    let (_, names) = message.headers.iter().find(|(name, _)| name == JSON_NULLS_HEADER)?;
    // An older node that takes over a job would publish the marks in its state.
    if env.level() < SAFE_DEFAULTS_LEVEL {
        return None;
    }
    let names: Vec<String> = serde_json::from_slice(names.as_deref()?).ok()?;
    let mut members = Members::of(json).ok()?;
    for name in names {
        if members.get(&name) == Some(b"null".as_slice()) {
            members.insert(name, JSON_NULL.into());
        }
    }
    Some(members.to_json())
}

/// Replaces the marked fields of a result by `null`. Returns the header that lists them, if any.
pub fn take_json_nulls(result: &mut Bytes) -> Option<Bytes> {
    // Most results end at the first test, which is the cheaper one.
    if !result.contains(&b'@') {
        return None;
    }
    let json = str::from_utf8(result).ok().filter(|json| json.contains(JSON_NULL))?;
    let mut members = Members::of(json).ok()?;
    let names = members.names_with(JSON_NULL.as_bytes());
    if names.is_empty() {
        return None;
    }
    let header = serde_json::to_vec(&names).expect("writing to memory does not fail");
    for name in names {
        members.insert(name, "null".into());
    }
    *result = members.to_json().into();
    Some(header.into())
}
