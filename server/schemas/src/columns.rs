//! The top-level fields of a schema, as the columns of a table.

use std::sync::Arc;

use serde_json::Value;

use crate::notation::Notation;
use crate::shape::{Shape, Shapes};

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
    /// The meaning of its JSON, or of the values inside, where the JSON does not show it.
    pub shape: Option<Arc<Shape>>,
}

pub(crate) const JSON: &str = "json";
pub(crate) const INSTANT: &str = "timestamp with time zone";

/// The maximum number of references and combinators that lead to the type of a property.
const INDIRECTIONS_MAX: usize = 8;

/// Reads the `properties` of a JSON Schema.
pub(crate) fn of_json_schema(text: &str) -> Option<Columns> {
    let root: Value = serde_json::from_str(text).ok()?;
    let schema = resolved(&root, &root);
    let required = schema["required"].as_array().map_or(&[][..], Vec::as_slice);
    let mut shapes = Shapes::new();
    let columns = schema["properties"].as_object()?.iter().map(|(name, property)| {
        let typed = typed_schema(&root, property);
        let sql_type = json_type(typed, &property["format"]);
        Column {
            name: name.clone(),
            sql_type: sql_type.to_owned(),
            is_required: required.iter().any(|one| one == name),
            shape: json_shape(&root, property, &mut shapes),
            ..Column::default()
        }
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

/// Finds the subschema that describes a property's values other than null. Generators spell an
/// optional type as `anyOf` or `oneOf` with null, and wrap a reference in `allOf` to describe it.
fn typed_schema<'a>(root: &'a Value, property: &'a Value) -> &'a Value {
    let mut schema = property;
    for _ in 0..INDIRECTIONS_MAX {
        schema = resolved(root, schema);
        if !schema["type"].is_null() {
            break;
        }
        let only = ["anyOf", "oneOf", "allOf"].iter().find_map(|keyword| {
            let mut others = schema[*keyword].as_array()?.iter().filter(|one| !is_null(root, one));
            let first = others.next()?;
            others.next().is_none().then_some(first)
        });
        schema = only.unwrap_or(schema);
    }
    schema
}

fn is_null(root: &Value, schema: &Value) -> bool {
    let schema = resolved(root, schema);
    let is_only = |keyword: &str, value: Value| {
        schema[keyword].as_array().is_some_and(|listed| *listed == [value])
    };
    schema["type"] == "null"
        || is_only("type", "null".into())
        || is_only("enum", Value::Null)
        || schema.get("const") == Some(&Value::Null)
}

/// `outer_format` is the format beside the combinator or the reference that leads to `schema`.
fn json_type(schema: &Value, outer_format: &Value) -> &'static str {
    let declared = &schema["type"];
    let all = declared.as_array().map_or(std::slice::from_ref(declared), Vec::as_slice);
    let names: Vec<_> = all.iter().filter_map(Value::as_str).filter(|one| *one != "null").collect();
    match (&names[..], schema["format"].as_str().or(outer_format.as_str())) {
        (["boolean"], _) => "boolean",
        (["integer"], _) => "bigint",
        (["number"], _) => "numeric",
        (["string"], Some("date")) => "date",
        (["string"], Some("date-time")) => INSTANT,
        (["string"], _) => "text",
        _ => JSON,
    }
}

/// A subschema is known by its address, because references can lead to it many times.
fn json_shape(
    root: &Value,
    property: &Value,
    shapes: &mut Shapes<*const Value>,
) -> Option<Arc<Shape>> {
    let schema = typed_schema(root, property);
    shapes.of(schema, |shapes| {
        if let Some(notation) = json_notation(schema, json_type(schema, &property["format"])) {
            return Some(Shape::Value(notation));
        }
        if let Some(items) = schema.get("items") {
            return json_shape(root, items, shapes).map(Shape::Array);
        }
        let properties = schema["properties"].as_object()?.iter();
        let named =
            |(name, one): (&String, _)| Some((name.clone(), json_shape(root, one, shapes)?));
        Shape::of_record(properties.filter_map(named).collect())
    })
}

/// Kafka Connect's converter has the name of a type in `title`.
fn json_notation(schema: &Value, sql_type: &str) -> Option<Notation> {
    let named = Notation::of_connect_name(schema["title"].as_str()?)?;
    let fits = match sql_type {
        "bigint" => named.is_count(),
        "text" => matches!(named, Notation::ZonedTimestamp | Notation::JsonText),
        _ => false,
    };
    fits.then_some(named)
}
