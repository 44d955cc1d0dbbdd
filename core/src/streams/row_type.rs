//! The types of columns and of rows. These are stored forms: append new variants at the end.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::cluster::metadata::{SettingKey, SettingScope, SettingUpdate, SettingValue, View};
use crate::ids::TopicName;
use crate::wire;

/// The maximum size of a stored row type, in bytes. A topic with a larger one is untyped.
const STORED_BYTES_MAX: usize = 48 << 10;

/// The type of a column or an expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataType {
    /// Not known in advance: each value has the type of its JSON.
    Any,
    /// A boolean.
    Bool,
    /// A 16-bit integer.
    SmallInt,
    /// A 32-bit integer.
    Int,
    /// A 64-bit integer.
    BigInt,
    /// An exact number, with its precision and scale if they are fixed.
    Decimal(Option<(u16, u16)>),
    /// A 32-bit floating-point number.
    Real,
    /// A 64-bit floating-point number.
    Double,
    /// Text.
    Text,
    /// A day of the calendar.
    Date,
    /// A date and a time of day, in no zone.
    Timestamp,
    /// An instant.
    TimestampTz,
    /// Months, days and microseconds.
    Interval,
    /// Any JSON value.
    Json,
    /// Text whose trailing spaces do not count.
    Char,
    /// A UUID, as text in lower case.
    Uuid,
    /// A time of day, as text.
    Time,
    /// An SQL array of numbers, whose indexes start at 1.
    NumberArray,
    /// An SQL array of text.
    TextArray,
    /// The text of a PostgreSQL type whose order is not known, such as an enum.
    Other,
    /// The type of the field `_payload`, which is the whole payload unless that has such a field.
    /// No expression has this type or the next.
    Payload,
    /// The same for `_headers`, and the headers as a JSON object.
    Headers,
}

/// A top-level field of a payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Field {
    /// The name.
    pub name: String,
    /// The type to which its JSON is converted.
    pub data_type: DataType,
    /// The names to look for if a payload lacks `name`.
    pub aliases: Vec<String>,
    /// The JSON that stands in if a payload has none of the names.
    pub default: Option<String>,
    /// Whether `*` also shows the value that an alias or the default supplies.
    pub completes_payload: bool,
}

/// The columns of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowType {
    /// The known columns.
    pub fields: Vec<Field>,
    /// Whether rows may have other columns.
    pub is_open: bool,
    /// The topics that a job copies with `*`. Columns that they gain later also appear here.
    pub inherits: Vec<TopicName>,
}

/// The encoding of a job's results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutputFormat {
    /// JSON.
    Json,
    /// Avro, in the registry's wire format.
    Avro,
    /// Protobuf, in the registry's wire format.
    Protobuf,
}

impl DataType {
    /// Converts the name that PostgreSQL's `format_type` returns.
    #[must_use]
    pub fn of_postgres(name: &str) -> Self {
        if let Some(element) = name.strip_suffix("[]") {
            return match Self::of_postgres(element) {
                Self::Text | Self::Uuid => Self::TextArray,
                element if element.is_number() => Self::NumberArray,
                _ => Self::Other,
            };
        }
        let (head, rest) = name.split_once('(').unwrap_or((name, ")"));
        let (modifier, tail) = rest.split_once(')').unwrap_or_default();
        match [head, tail].concat().as_str() {
            "boolean" => Self::Bool,
            "smallint" => Self::SmallInt,
            "integer" => Self::Int,
            "bigint" | "oid" => Self::BigInt,
            "numeric" => {
                let (precision, scale) = modifier.split_once(',').unwrap_or((modifier, "0"));
                Self::Decimal(precision.parse().ok().zip(scale.parse().ok()))
            }
            "real" => Self::Real,
            "double precision" => Self::Double,
            "text" | "character varying" | "name" => Self::Text,
            "character" | "bpchar" => Self::Char,
            "uuid" => Self::Uuid,
            "date" => Self::Date,
            "time without time zone" => Self::Time,
            "timestamp without time zone" => Self::Timestamp,
            "timestamp with time zone" => Self::TimestampTz,
            "json" | "jsonb" => Self::Json,
            other if other.split(' ').next() == Some("interval") => Self::Interval,
            _ => Self::Other,
        }
    }

    /// Whether this is an integer type.
    #[must_use]
    pub fn is_integer(self) -> bool {
        matches!(self, Self::SmallInt | Self::Int | Self::BigInt)
    }

    /// Whether this is a numeric type.
    #[must_use]
    pub fn is_number(self) -> bool {
        self.is_integer() || matches!(self, Self::Decimal(_) | Self::Real | Self::Double)
    }

    /// Whether this is a date or a timestamp.
    #[must_use]
    pub fn is_time(self) -> bool {
        matches!(self, Self::Date | Self::Timestamp | Self::TimestampTz)
    }

    /// The type to which PostgreSQL converts both, or `Any` if there is none.
    #[must_use]
    pub fn common(self, other: Self) -> Self {
        use DataType as T;
        const WIDENINGS: [&[DataType]; 3] = [
            &[T::SmallInt, T::Int, T::BigInt, T::Decimal(None), T::Real, T::Double],
            &[T::Date, T::Timestamp, T::TimestampTz],
            &[T::Char, T::Text],
        ];
        if self == other {
            return self;
        }
        let wider = WIDENINGS.iter().find_map(|order| {
            let rank = |one: Self| order.iter().position(|known| *known == one.unconstrained());
            Some(order[rank(self)?.max(rank(other)?)])
        });
        wider.unwrap_or(Self::Any)
    }

    /// The type without a precision and a scale.
    #[must_use]
    pub fn unconstrained(self) -> Self {
        if let Self::Decimal(_) = self { Self::Decimal(None) } else { self }
    }
}

impl fmt::Display for DataType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Any | Self::Payload | Self::Headers => "an untyped value",
            Self::Bool => "BOOLEAN",
            Self::SmallInt => "SMALLINT",
            Self::Int => "INTEGER",
            Self::BigInt => "BIGINT",
            Self::Decimal(None) => "DECIMAL",
            Self::Decimal(Some((digits, scale))) => return write!(f, "DECIMAL({digits},{scale})"),
            Self::Real => "REAL",
            Self::Double => "DOUBLE",
            Self::Text => "TEXT",
            Self::Date => "DATE",
            Self::Timestamp => "TIMESTAMP",
            Self::TimestampTz => "TIMESTAMPTZ",
            Self::Interval => "INTERVAL",
            Self::Json => "JSON",
            Self::Char => "CHAR",
            Self::Uuid => "UUID",
            Self::Time => "TIME",
            Self::NumberArray => "an array of numbers",
            Self::TextArray => "an array of text",
            Self::Other => "a PostgreSQL type that is read as text",
        })
    }
}

impl Field {
    /// Creates a field without aliases or a default.
    #[must_use]
    pub fn new(name: impl Into<String>, data_type: DataType) -> Self {
        let name = name.into();
        Self { name, data_type, aliases: Vec::new(), default: None, completes_payload: false }
    }
}

impl RowType {
    /// Creates the type of rows with these fields, and with others if it is open.
    #[must_use]
    pub fn new(fields: Vec<Field>, is_open: bool) -> Self {
        Self { fields, is_open, inherits: Vec::new() }
    }

    /// Finds a field by its exact name.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&Field> {
        self.fields.iter().find(|field| field.name == name)
    }

    /// Adds a field, or replaces the one of the same name.
    pub fn insert(&mut self, field: Field) {
        match self.fields.iter_mut().find(|known| known.name == field.name) {
            Some(known) => *known = field,
            None => self.fields.push(field),
        }
    }

    /// The type of a topic that has rows of both types.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        let mut both = Self::new(Vec::new(), self.is_open || other.is_open);
        for field in self.fields.iter().chain(&other.fields) {
            let [left, right] = [self, other].map(|side| match side.field(&field.name) {
                Some(own) => own.data_type,
                None if side.is_open => DataType::Any,
                None => field.data_type,
            });
            both.insert(Field::new(&field.name, left.common(right)));
        }
        both.inherits = [&self.inherits[..], &other.inherits].concat();
        both.inherits.sort();
        both.inherits.dedup();
        both
    }

    /// The type that jobs have recorded for their output topic.
    #[must_use]
    pub fn of_topic(view: &View, topic: &TopicName) -> Option<Self> {
        view.settings.get(&key(topic))?.decode_bare()
    }

    /// The update that records the type of a job's output topic, or makes the topic untyped.
    #[must_use]
    pub fn setting(topic: &TopicName, row_type: Option<&Self>, level: u32) -> SettingUpdate {
        let stored = row_type.filter(|one| wire::length(one) <= STORED_BYTES_MAX);
        (key(topic), stored.map(|one| SettingValue::encode_bare(level, one)))
    }
}

fn key(topic: &TopicName) -> SettingKey {
    let name = "sql.columns".parse().expect("a valid setting name");
    SettingKey { scope: SettingScope::Topic(topic.clone()), name }
}
