//! An Avro schema as a table of types that refer to each other by index.

use super::name::Name;
use crate::notation::Notation;

pub(crate) struct AvroSchema {
    pub(super) nodes: Vec<Node>,
    pub(super) root: usize,
}

pub(super) struct Node {
    pub(super) kind: Kind,
    /// Set for records, enums and fixed types.
    pub(super) name: Option<Name>,
    pub(super) aliases: Vec<Name>,
    /// It counts only on a kind that the specification allows for it.
    pub(super) logical: Option<Logical>,
    /// A type that does not change the value's JSON.
    pub(super) notation: Option<Notation>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Logical {
    Date,
    Timestamp,
    LocalTimestamp,
    Decimal { precision: u64 },
}

pub(super) enum Kind {
    Null,
    Boolean,
    Int,
    /// The divisor converts a timestamp to milliseconds, and is 1 for other values.
    Long {
        divisor: i64,
    },
    Float,
    Double,
    /// The scale is set for a decimal.
    Bytes {
        scale: Option<i32>,
    },
    String,
    Fixed {
        size: u64,
        scale: Option<i32>,
    },
    Enum {
        symbols: Vec<String>,
        has_default: bool,
    },
    Array(usize),
    Map(usize),
    Union(Vec<usize>),
    Record(Vec<Field>),
}

pub(super) struct Field {
    pub(super) name: String,
    pub(super) aliases: Vec<String>,
    pub(super) node: usize,
    pub(super) default: Option<serde_json::Value>,
}

impl Node {
    /// Returns the type for error messages. It is unique among the branches of a union.
    pub(super) fn describe(&self) -> String {
        let kind = match self.kind {
            Kind::Null => "null",
            Kind::Boolean => "boolean",
            Kind::Int => "int",
            Kind::Long { .. } => "long",
            Kind::Float => "float",
            Kind::Double => "double",
            Kind::Bytes { .. } => "bytes",
            Kind::String => "string",
            Kind::Fixed { .. } => "fixed",
            Kind::Enum { .. } => "enum",
            Kind::Array(_) => "array",
            Kind::Map(_) => "map",
            Kind::Union(_) => "union",
            Kind::Record(_) => "record",
        };
        match &self.name {
            Some(name) => format!("{kind} {name}"),
            None => kind.to_owned(),
        }
    }
}
