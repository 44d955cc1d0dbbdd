//! Builds the table of types from an Avro schema, and rewrites the schema in canonical notation.

use std::collections::{HashMap, HashSet};

use serde::de::IgnoredAny;
use serde_json::{Map, Value};

use super::model::{AvroSchema, Field, Kind, Logical, Node};
use super::name::{Name, is_identifier};
use crate::error::SchemaError;
use crate::limits::{DECLARATIONS_MAX, NAME_BYTES_MAX};
use crate::notation::{Notation, TimeUnit};
use crate::reference::Reference;
use crate::schema_text;

type Attributes = Map<String, Value>;

impl AvroSchema {
    /// Returns the schema and its canonical text. As in Confluent's registry, the value of a
    /// field's default is not checked.
    pub(crate) fn parse(
        text: &str,
        references: &[Reference],
    ) -> Result<(Self, String), SchemaError> {
        let mut parser = Parser::default();
        let mut seen = HashSet::new();
        for reference in references.iter().filter(|r| seen.insert(&r.text)) {
            schema_text::parse(&without_comments(&reference.text))
                .and_then(|mut schema| parser.schema(&mut schema, ""))
                .map_err(|error| error.within("reference", &reference.name))?;
            parser.local.clear();
        }
        let mut schema = schema_text::parse(&without_comments(text))?;
        let root = parser.schema(&mut schema, "")?;
        let nodes = parser.nodes;
        Ok((Self { nodes, root }, schema_text::canonical(schema)))
    }
}

#[derive(Default)]
struct Parser {
    nodes: Vec<Node>,
    named: HashMap<Name, usize>,
    /// The names that the current text defines. Clients inline the types of references, so a text
    /// may define a name of another text again.
    local: HashSet<Name>,
    declarations: usize,
}

impl Parser {
    fn schema(&mut self, schema: &mut Value, namespace: &str) -> Result<usize, SchemaError> {
        self.declare()?;
        match schema {
            Value::String(name) => self.by_name(name, &Attributes::new(), namespace),
            Value::Array(branches) => self.union(branches, namespace),
            Value::Object(attributes) => {
                let node = self.object(attributes, namespace)?;
                if attributes.len() == 1
                    && let Some(name) = attributes.remove("type")
                {
                    *schema = name;
                }
                Ok(node)
            }
            _ => Err(SchemaError::new("a type must be a name, an array or an object")),
        }
    }

    fn object(
        &mut self,
        attributes: &mut Attributes,
        namespace: &str,
    ) -> Result<usize, SchemaError> {
        let mut name = string(attributes, "type")?.to_owned();
        let kind = match name.as_str() {
            "record" | "error" | "enum" | "fixed" => {
                return self.define(&name, attributes, namespace);
            }
            "array" => Kind::Array(self.schema(required(attributes, "items")?, namespace)?),
            "map" => Kind::Map(self.schema(required(attributes, "values")?, namespace)?),
            _ => {
                let node = self.by_name(&mut name, attributes, namespace)?;
                attributes.insert("type".into(), name.into());
                return Ok(node);
            }
        };
        Ok(self.add(kind))
    }

    /// Resolves a primitive or an already defined type, and replaces `name` with the full name.
    fn by_name(
        &mut self,
        name: &mut String,
        attributes: &Attributes,
        namespace: &str,
    ) -> Result<usize, SchemaError> {
        if let Some(kind) = primitive(name, attributes) {
            let notation = notation(&kind, attributes);
            let node = self.add(kind);
            self.nodes[node].notation = notation;
            self.nodes[node].logical = logical(attributes);
            return Ok(node);
        }
        let candidates = [qualify(name, namespace)?, qualify(name, "")?];
        let (full_name, node) = candidates
            .iter()
            .find_map(|candidate| self.named.get_key_value(candidate))
            .ok_or_else(|| {
                SchemaError::new(format_args!(
                    "type {name:?} is not defined in the schema or in its references"
                ))
            })?;
        if full_name.namespace().is_some() {
            *name = full_name.to_string();
        }
        Ok(*node)
    }

    fn union(&mut self, branches: &mut [Value], namespace: &str) -> Result<usize, SchemaError> {
        let mut nodes = Vec::new();
        let mut seen = HashSet::new();
        for branch in branches {
            if branch.is_array() {
                return Err(SchemaError::new("a union cannot contain a union"));
            }
            let node = self.schema(branch, namespace)?;
            if let Some(twice) = seen.replace(self.nodes[node].describe()) {
                return Err(SchemaError::new(format_args!("a union has {twice} twice")));
            }
            nodes.push(node);
        }
        Ok(self.add(Kind::Union(nodes)))
    }

    fn define(
        &mut self,
        kind: &str,
        attributes: &mut Attributes,
        enclosing: &str,
    ) -> Result<usize, SchemaError> {
        let declared = attributes.get("namespace").and_then(Value::as_str);
        let name = qualify(string(attributes, "name")?, declared.unwrap_or(enclosing))?;
        if primitive(name.as_ref(), attributes).is_some() || !self.local.insert(name.clone()) {
            return Err(SchemaError::new(format_args!("type {name} is already defined")));
        }
        let namespace = name.namespace().unwrap_or_default();
        attributes.insert("name".into(), name.name().into());
        attributes.remove("namespace");
        if namespace != enclosing {
            attributes.insert("namespace".into(), namespace.into());
        }
        // The name is known before the fields are parsed, because they may refer to it.
        let node = self.add(Kind::Record(Vec::new()));
        self.named.insert(name.clone(), node);
        self.nodes[node].logical = logical(attributes);
        self.nodes[node].name = Some(name.clone());
        for alias in self.strings(attributes, "aliases")? {
            // The specification accepts any text as an alias. An invalid name matches no type.
            self.nodes[node].aliases.extend(qualify(&alias, namespace));
        }
        self.nodes[node].kind = match kind {
            "enum" => self.enumeration(attributes),
            "fixed" => fixed(attributes),
            _ => self.record(attributes, namespace),
        }
        .map_err(|error| error.within(kind, name.name()))?;
        self.nodes[node].notation = match &self.nodes[node].kind {
            Kind::Record(_) => Notation::of_connect_name(name.as_ref())
                .filter(|found| *found == Notation::VariableScaleDecimal),
            other => notation(other, attributes),
        };
        Ok(node)
    }

    fn record(
        &mut self,
        attributes: &mut Attributes,
        namespace: &str,
    ) -> Result<Kind, SchemaError> {
        let not_objects = || SchemaError::new("\"fields\" must be an array of objects");
        let declared = required(attributes, "fields")?.as_array_mut();
        let mut fields = Vec::new();
        let mut seen = HashSet::new();
        for field in declared.ok_or_else(not_objects)? {
            let field = field.as_object_mut().ok_or_else(not_objects)?;
            let name = string(field, "name")?.to_owned();
            check_member(&name, &mut seen)?;
            let node = required(field, "type")
                .and_then(|schema| self.schema(schema, namespace))
                .map_err(|error| error.within("field", &name))?;
            fields.push(Field {
                name,
                aliases: self.strings(field, "aliases")?,
                node,
                default: field.get("default").cloned(),
            });
        }
        Ok(Kind::Record(fields))
    }

    fn enumeration(&mut self, attributes: &mut Attributes) -> Result<Kind, SchemaError> {
        required(attributes, "symbols")?;
        let symbols = self.strings(attributes, "symbols")?;
        let mut seen = HashSet::new();
        for symbol in &symbols {
            check_member(symbol, &mut seen)?;
        }
        let has_default = attributes.get("default").is_some_and(|d| !d.is_null());
        if has_default && !seen.contains(string(attributes, "default")?) {
            return Err(SchemaError::new("the default is not one of the symbols"));
        }
        let default = attributes.get("default").and_then(Value::as_str);
        let default = symbols.iter().position(|symbol| Some(symbol.as_str()) == default);
        Ok(Kind::Enum { symbols, default })
    }

    /// Reads an optional array of strings.
    fn strings(&mut self, attributes: &Attributes, key: &str) -> Result<Vec<String>, SchemaError> {
        let invalid = || SchemaError::new(format_args!("{key:?} must be an array of strings"));
        let Some(items) = attributes.get(key) else {
            return Ok(Vec::new());
        };
        let items = items.as_array().ok_or_else(invalid)?.iter();
        items
            .map(|item| {
                self.declare()?;
                item.as_str().map(str::to_owned).ok_or_else(invalid)
            })
            .collect()
    }

    fn add(&mut self, kind: Kind) -> usize {
        let aliases = Vec::new();
        self.nodes.push(Node { kind, name: None, aliases, logical: None, notation: None });
        self.nodes.len() - 1
    }

    fn declare(&mut self) -> Result<(), SchemaError> {
        self.declarations += 1;
        if self.declarations > DECLARATIONS_MAX {
            return Err(SchemaError::new(format_args!(
                "the schema has more than {DECLARATIONS_MAX} types, symbols and aliases"
            )));
        }
        Ok(())
    }
}

fn primitive(name: &str, attributes: &Attributes) -> Option<Kind> {
    Some(match name {
        "null" => Kind::Null,
        "boolean" => Kind::Boolean,
        "int" => Kind::Int,
        "long" => Kind::Long {
            divisor: match attributes.get("logicalType").and_then(Value::as_str) {
                Some("timestamp-micros" | "local-timestamp-micros") => 1_000,
                Some("timestamp-nanos" | "local-timestamp-nanos") => 1_000_000,
                _ => 1,
            },
        },
        "float" => Kind::Float,
        "double" => Kind::Double,
        "bytes" => Kind::Bytes { scale: decimal_scale(attributes) },
        "string" => Kind::String,
        _ => return None,
    })
}

fn logical(attributes: &Attributes) -> Option<Logical> {
    Some(match attributes.get("logicalType")?.as_str()? {
        "date" => Logical::Date,
        "decimal" => Logical::Decimal { precision: attributes.get("precision")?.as_u64()? },
        "timestamp-millis" | "timestamp-micros" | "timestamp-nanos" => Logical::Timestamp,
        "local-timestamp-millis" | "local-timestamp-micros" | "local-timestamp-nanos" => {
            Logical::LocalTimestamp
        }
        _ => return None,
    })
}

/// Kafka Connect's converter names a type that Avro lacks in the attribute `connect.name`.
fn notation(kind: &Kind, attributes: &Attributes) -> Option<Notation> {
    let text = |key: &str| attributes.get(key).and_then(Value::as_str);
    let named = || text("connect.name").and_then(Notation::of_connect_name);
    let is_timestamp =
        matches!(logical(attributes), Some(Logical::Timestamp | Logical::LocalTimestamp));
    match (kind, text("logicalType")) {
        (Kind::Int, Some("time-millis")) => Some(Notation::TimeOfDay(TimeUnit::Millis)),
        (Kind::Long { .. }, Some("time-micros")) => Some(Notation::TimeOfDay(TimeUnit::Micros)),
        (Kind::Long { divisor }, Some(_)) if is_timestamp => {
            Some(Notation::Timestamp(match divisor {
                1 => TimeUnit::Millis,
                1_000 => TimeUnit::Micros,
                _ => TimeUnit::Nanos,
            }))
        }
        (Kind::Bytes { scale: None } | Kind::Fixed { scale: None, .. }, _) => Some(Notation::Bytes),
        (Kind::Int | Kind::Long { .. }, None) => named().filter(|found| found.is_count()),
        (Kind::String, None) => {
            named().filter(|found| matches!(found, Notation::ZonedTimestamp | Notation::JsonText))
        }
        _ => None,
    }
}

/// Blanks the comments that Java's Avro allows in a schema. Errors keep their line and column.
fn without_comments(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(start) = rest.find(['"', '/']) {
        plain.push_str(&rest[..start]);
        rest = &rest[start..];
        let comment_end = if rest.starts_with("//") {
            Some(rest.find('\n').unwrap_or(rest.len()))
        } else {
            rest.strip_prefix("/*").and_then(|inner| inner.find("*/")).map(|length| length + 4)
        };
        let (token, after) = rest.split_at(comment_end.unwrap_or_else(|| string_end(rest)));
        if comment_end.is_some() {
            plain.extend(token.bytes().map(|byte| if byte == b'\n' { '\n' } else { ' ' }));
        } else {
            plain.push_str(token);
        }
        rest = after;
    }
    plain + rest
}

/// Returns the length of the string at the start of a text. Without one, the JSON is invalid from
/// there on, and the result is the length of the whole text.
fn string_end(text: &str) -> usize {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    match values.next() {
        Some(Ok(_)) => values.byte_offset(),
        Some(Err(_)) | None => text.len(),
    }
}

fn fixed(attributes: &Attributes) -> Result<Kind, SchemaError> {
    let size = attributes.get("size").and_then(Value::as_u64);
    Ok(Kind::Fixed {
        size: size.ok_or_else(|| SchemaError::new("\"size\" must be a number of bytes"))?,
        scale: decimal_scale(attributes),
    })
}

/// Returns the scale of a decimal. The specification says to ignore an invalid logical type.
fn decimal_scale(attributes: &Attributes) -> Option<i32> {
    let precision = attributes.get("precision")?.as_u64()?;
    let scale = attributes.get("scale").map_or(Some(0), Value::as_u64)?;
    let valid = attributes.get("logicalType")? == "decimal" && precision >= scale.max(1);
    if valid { scale.try_into().ok() } else { None }
}

fn qualify(name: &str, namespace: &str) -> Result<Name, SchemaError> {
    if name.len() + namespace.len() > NAME_BYTES_MAX {
        return Err(SchemaError::new(format_args!(
            "a name and its namespace are longer than {NAME_BYTES_MAX} bytes"
        )));
    }
    Name::new(name, namespace).ok_or_else(|| {
        SchemaError::new(format_args!("{name:?} in namespace {namespace:?} is not a valid name"))
    })
}

/// Checks the name of a field or a symbol, and adds it to the names of its type.
fn check_member(name: &str, seen: &mut HashSet<String>) -> Result<(), SchemaError> {
    if name.len() > NAME_BYTES_MAX || !is_identifier(name) {
        Err(SchemaError::new(format_args!("invalid name {name:?}")))
    } else if !seen.insert(name.to_owned()) {
        Err(SchemaError::new(format_args!("{name:?} is declared twice")))
    } else {
        Ok(())
    }
}

fn required<'a>(attributes: &'a mut Attributes, key: &str) -> Result<&'a mut Value, SchemaError> {
    let value = attributes.get_mut(key);
    value.ok_or_else(|| SchemaError::new(format_args!("{key:?} is missing")))
}

fn string<'a>(attributes: &'a Attributes, key: &str) -> Result<&'a str, SchemaError> {
    let value = attributes.get(key).and_then(Value::as_str);
    value.ok_or_else(|| SchemaError::new(format_args!("{key:?} must be a string")))
}
