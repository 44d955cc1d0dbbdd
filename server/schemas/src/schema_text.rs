//! Reads the JSON text of an Avro schema or a JSON Schema.

use serde_json::Value;

use crate::error::SchemaError;

pub(crate) fn parse(text: &str) -> Result<Value, SchemaError> {
    // The parser refuses more than 128 levels, which bounds every recursion over the result.
    serde_json::from_str(text)
        .map_err(|error| SchemaError::new(format_args!("the schema is not valid JSON: {error}")))
}

/// Prints a schema without white space and with sorted keys.
pub(crate) fn canonical(mut schema: Value) -> String {
    schema.sort_all_objects();
    schema.to_string()
}
