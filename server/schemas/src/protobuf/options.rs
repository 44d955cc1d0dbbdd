//! Prints options and default values in Protobuf's text format.

use std::cell::Cell;

use prost_reflect::{DynamicMessage, Kind, Value};

use crate::error::SchemaError;
use crate::limits::SCHEMA_BYTES_MAX;

/// Counts the names that it prints, because one byte of a descriptor can stand for a long name.
#[derive(Default)]
pub(super) struct ValuePrinter {
    name_bytes: Cell<usize>,
}

impl ValuePrinter {
    /// Prints each option as `name = value`.
    pub(super) fn options(&self, options: &DynamicMessage) -> Vec<String> {
        self.assignments(options, ["(", ")"], " = ")
    }

    /// Prints each value of each field that is set. The names of extensions go between brackets.
    fn assignments(
        &self,
        message: &DynamicMessage,
        [open, close]: [&str; 2],
        operator: &str,
    ) -> Vec<String> {
        let fields =
            message.fields().map(|(field, set)| (field.name().to_owned(), field.kind(), set));
        let extensions = message.extensions().map(|(extension, set)| {
            (format!("{open}{}{close}", extension.full_name()), extension.kind(), set)
        });
        let mut assignments = Vec::new();
        for (name, kind, set) in fields.chain(extensions) {
            let items = set.as_list().unwrap_or(std::slice::from_ref(set));
            assignments.extend(
                items.iter().map(|item| {
                    format!("{}{operator}{}", self.name(&name), self.value(item, &kind))
                }),
            );
        }
        assignments
    }

    /// Prints a value in Protobuf's text format.
    pub(super) fn value(&self, set: &Value, kind: &Kind) -> String {
        match set {
            Value::Bool(value) => value.to_string(),
            Value::I32(value) => value.to_string(),
            Value::I64(value) => value.to_string(),
            Value::U32(value) => value.to_string(),
            Value::U64(value) => value.to_string(),
            Value::F32(value) => format!("{value:?}").to_lowercase(),
            Value::F64(value) => format!("{value:?}").to_lowercase(),
            Value::String(text) => quote(text.as_bytes()),
            Value::Bytes(bytes) => quote(bytes),
            Value::EnumNumber(number) => match kind.as_enum().and_then(|e| e.get_value(*number)) {
                Some(symbol) => self.name(symbol.name()).to_owned(),
                None => number.to_string(),
            },
            Value::Message(message) => {
                format!("{{ {} }}", self.assignments(message, ["[", "]"], ": ").join(", "))
            }
            Value::List(items) => list(items.iter().map(|item| self.value(item, kind)).collect()),
            Value::Map(entries) => {
                let field = kind.as_message().and_then(|entry| entry.get_field(2));
                let kind = field.map_or(Kind::Bytes, |field| field.kind());
                let entries = entries.iter().map(|(key, item)| {
                    let key = self.value(&key.clone().into(), &Kind::Bytes);
                    format!("{{ key: {key}, value: {} }}", self.value(item, &kind))
                });
                let mut entries: Vec<_> = entries.collect();
                entries.sort();
                list(entries)
            }
        }
    }

    /// Fails if the printed text is incomplete.
    pub(super) fn check_size(&self) -> Result<(), SchemaError> {
        if self.name_bytes.get() > SCHEMA_BYTES_MAX {
            return Err(SchemaError::new(format_args!(
                "the options are larger than {SCHEMA_BYTES_MAX} bytes as text"
            )));
        }
        Ok(())
    }

    fn name<'a>(&self, name: &'a str) -> &'a str {
        self.name_bytes.update(|bytes| bytes + name.len());
        if self.name_bytes.get() > SCHEMA_BYTES_MAX { "" } else { name }
    }
}

pub(super) fn quote(bytes: &[u8]) -> String {
    format!("\"{}\"", bytes.escape_ascii())
}

fn list(items: Vec<String>) -> String {
    format!("[{}]", items.join(", "))
}
