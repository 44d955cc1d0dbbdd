//! An Avro schema as a table of types that refer to each other by index.

use super::name::Name;
use crate::input::unqualified;
use crate::notation::{NANOS_PER_DAY, Notation};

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
        /// The position of the symbol that stands for those which the enum lacks.
        default: Option<usize>,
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
        match &self.name {
            Some(name) => format!("{} {name}", self.kind_name()),
            None => self.kind_name().to_owned(),
        }
    }

    /// Returns the name of the type as a branch of a union, as in Avro's own JSON encoding.
    pub(super) fn branch_name(&self) -> String {
        self.name.as_ref().map_or_else(|| self.kind_name().to_owned(), Name::to_string)
    }

    /// Returns whether the type reads a branch of this name, by the rules of schema resolution.
    pub(super) fn reads_branch(&self, branch: &str) -> bool {
        let Some(name) = &self.name else { return self.kind_name() == branch };
        name.name() == unqualified(branch)
            || self.aliases.iter().any(|alias| alias.to_string() == branch)
    }

    /// Returns the nanoseconds in one unit of an integer that stands for a date or a time.
    pub(super) fn time_unit(&self) -> Option<i128> {
        match (&self.kind, self.logical, self.notation) {
            (Kind::Long { divisor }, Some(Logical::Timestamp | Logical::LocalTimestamp), _) => {
                Some((1_000_000 / divisor).into())
            }
            (Kind::Int, Some(Logical::Date), _) | (Kind::Int, _, Some(Notation::Date)) => {
                Some(NANOS_PER_DAY)
            }
            (
                Kind::Int | Kind::Long { .. },
                _,
                Some(
                    Notation::TimeOfDay(unit)
                    | Notation::LocalTimestamp(unit)
                    | Notation::Duration(unit),
                ),
            ) => Some(unit.nanos()),
            _ => None,
        }
    }

    fn kind_name(&self) -> &'static str {
        match self.kind {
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
        }
    }
}
