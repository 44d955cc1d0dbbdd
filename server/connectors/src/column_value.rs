//! Reads the JSON of a field as the value of a typed column.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sprawl_core::streams::{DataType, JSON_NULLS_HEADER, Part, Value};

use crate::batch::SinkMessage;

/// The days from 1970 to the year 10000. As milliseconds they are less than an hour, so no
/// midnight but the first can be mistaken for a number of days.
const DAYS_MAX: u32 = 2_932_897;

/// Returns the payload of a message with its tags, if it is text.
pub(crate) fn payload(message: &SinkMessage) -> Option<Part<'_>> {
    Some(Part::new(str::from_utf8(message.payload.as_ref()?).ok()?, &message.tags))
}

/// Returns the fields whose `null` is the JSON value, according to the message's header.
pub(crate) fn json_null_fields(message: &SinkMessage) -> Vec<String> {
    let header = message.headers.iter().find(|(name, _)| name == JSON_NULLS_HEADER);
    header.and_then(|(_, json)| serde_json::from_slice(json).ok()).unwrap_or_default()
}

/// Converts JSON as SQL does. A small number for a date counts days, as in Avro and Debezium.
pub(crate) fn read(json: &str, data_type: DataType) -> Option<Value> {
    match json.parse::<i32>() {
        Ok(days) if data_type == DataType::Date && days.unsigned_abs() < DAYS_MAX => {
            Some(Value::Date(days))
        }
        Ok(_) | Err(_) => Value::read(json, data_type).ok(),
    }
}

/// Decodes a JSON string of base64.
pub(crate) fn bytes(json: &str) -> Option<Vec<u8>> {
    STANDARD.decode(serde_json::from_str::<String>(json).ok()?).ok()
}

/// Returns the content of a JSON string, and any other JSON as it is.
pub(crate) fn text(json: &str) -> String {
    if json.starts_with('"')
        && let Ok(content) = serde_json::from_str::<String>(json)
    {
        return content;
    }
    json.to_owned()
}
