//! The top-level fields of a schema, as the columns of a table.

use serde_json::Value;

/// The columns of a schema's messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Columns {
    /// The declared fields.
    pub columns: Vec<Column>,
    /// Whether a valid message can have other fields.
    pub is_open: bool,
}

/// A top-level field.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Column {
    /// The name.
    pub name: String,
    /// PostgreSQL's name for its type. It is `json` if the field is nested or has several types.
    pub sql_type: String,
    /// The names that it had in older schemas.
    pub aliases: Vec<String>,
    /// Its exact JSON for the messages of older schemas that lack it.
    pub default: Option<String>,
    /// Whether a writer must supply it.
    pub is_required: bool,
    /// The number of a Protobuf field.
    pub number: u32,
}

pub(crate) const JSON: &str = "json";
pub(crate) const INSTANT: &str = "timestamp with time zone";

/// Reads the `properties` of a JSON Schema.
pub(crate) fn of_json_schema(text: &str) -> Option<Columns> {
    let root: Value = serde_json::from_str(text).ok()?;
    let schema = resolved(&root, &root);
    let required = schema["required"].as_array().map_or(&[][..], Vec::as_slice);
    let columns = schema["properties"].as_object()?.iter().map(|(name, property)| Column {
        name: name.clone(),
        sql_type: json_type(resolved(&root, property)).to_owned(),
        is_required: required.iter().any(|one| one == name),
        ..Column::default()
    });
    let is_closed =
        schema["additionalProperties"] == false && schema["patternProperties"].is_null();
    Some(Columns { columns: columns.collect(), is_open: !is_closed })
}

/// Follows one reference within the document.
fn resolved<'a>(root: &'a Value, schema: &'a Value) -> &'a Value {
    let target = schema["$ref"].as_str().and_then(|to| root.pointer(to.strip_prefix('#')?));
    target.unwrap_or(schema)
}

fn json_type(property: &Value) -> &'static str {
    let declared = &property["type"];
    let all = declared.as_array().map_or(std::slice::from_ref(declared), Vec::as_slice);
    let names: Vec<_> = all.iter().filter_map(Value::as_str).filter(|one| *one != "null").collect();
    match (&names[..], property["format"].as_str()) {
        (["boolean"], _) => "boolean",
        (["integer"], _) => "bigint",
        (["number"], _) => "numeric",
        (["string"], Some("date")) => "date",
        (["string"], Some("date-time")) => INSTANT,
        (["string"], _) => "text",
        _ => JSON,
    }
}
