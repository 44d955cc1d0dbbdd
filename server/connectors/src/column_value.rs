//! Reads the JSON of a field as the value of a typed column.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sprawl_core::streams::{DataType, Value};

/// The days from 1970 to the year 10000. As milliseconds they are less than an hour, so no
/// midnight but the first can be mistaken for a number of days.
const DAYS_MAX: u32 = 2_932_897;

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
