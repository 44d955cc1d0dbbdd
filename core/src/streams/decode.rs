//! Turns a message into the row of a source.

use bytes::Bytes;

use super::document::{Document, Part};
use super::encode::Members;
use super::extensions::{Environment, FormatError, JsonForm};
use super::fields::read_fields;
use super::plan::{Column, Plan, Source, TIME_MAX};
use super::row_error::RowError;
use super::row_type::DataType;
use super::value::Value;
use crate::broker::log::{Message, Record};
use crate::ids::{Offset, TopicName};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::time::WallTime;

/// The first byte of a payload in the schema registry's wire format. No JSON text starts with it.
const REGISTERED_FORMAT: u8 = 0;
/// The headers in which Confluent's serializers can name a schema instead.
const VALUE_SCHEMA_HEADER: &str = "__value_schema_id";
const KEY_SCHEMA_HEADER: &str = "__key_schema_id";

/// A message of an input, with its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InputMessage {
    /// The topic.
    pub topic: TopicName,
    /// The partition's number.
    pub partition: u32,
    /// The offset.
    pub offset: Offset,
    /// The time at which the message was stored.
    pub stored: WallTime,
    /// The message.
    pub message: Message,
}

impl InputMessage {
    /// Reads a fetched record. Returns `None` if it is not a message, or the copy of a tombstone.
    #[must_use]
    pub fn of(topic: &TopicName, partition: u32, record: &Record) -> Option<Self> {
        let header = record.header();
        let Ok(Some(message)) = record.message() else { return None };
        if message.tombstone_copy.is_some() {
            return None;
        }
        Some(Self {
            topic: topic.clone(),
            partition,
            offset: header.offset,
            stored: header.time,
            message,
        })
    }

    /// Returns the payload as text, converted to JSON if it has a registered format. Returns `None`
    /// for a tombstone, whose payload is null or empty.
    pub(super) fn document(
        &self,
        plan: &Plan,
        env: &Environment<'_>,
    ) -> Result<Option<Document<'_>>, FormatError> {
        let InputMessage { topic, message, .. } = self;
        let payload = message.payload.as_deref();
        let document = if plan.is_revised && self.may_name_schema(payload, VALUE_SCHEMA_HEADER) {
            let form = match plan.reader_schema(topic) {
                Some(reader) => JsonForm::Resolved { topic, reader, plan },
                None => JsonForm::Exact,
            };
            env.decode(topic, message, false, form)?
        } else {
            let payload = payload.unwrap_or_default();
            env.spend(payload.len() as u64);
            match (payload.first(), str::from_utf8(payload)) {
                (None, _) => return Ok(None),
                (Some(&REGISTERED_FORMAT), _) => {
                    env.decode(topic, message, false, JsonForm::Plain)?
                }
                (Some(_), Ok(text)) => Document::of_payload(text, &message.headers),
                (Some(_), Err(_)) => {
                    return Err(FormatError::Invalid("the payload is not UTF-8".to_owned()));
                }
            }
        };
        // An older node that takes over a job could not read tags in its state.
        if env.level() < SAFE_DEFAULTS_LEVEL {
            return Ok(Some(Document::plain(document.into_json())));
        }
        Ok(Some(document.with_json_nulls(&message.headers)))
    }

    /// Returns the key, as the text of its value if it has a registered format. Other binary keys,
    /// such as big-endian integers, can also start with a zero byte, and stay as they are.
    pub(super) fn decoded_key(&self, env: &Environment<'_>) -> Option<Bytes> {
        if self.may_name_schema(self.message.key.as_deref(), KEY_SCHEMA_HEADER)
            && let Ok(key) = env.decode(&self.topic, &self.message, true, JsonForm::Exact)
        {
            let json = key.json();
            let text = serde_json::from_str::<String>(json).unwrap_or_else(|_| json.to_owned());
            return Some(text.into());
        }
        self.message.key.clone()
    }

    /// Whether the key or the payload has a schema header, or starts like the wire format.
    fn may_name_schema(&self, bytes: Option<&[u8]>, header: &str) -> bool {
        let header = self.message.headers.iter().rfind(|(name, _)| name == header);
        let has_header = header.is_some_and(|(_, value)| value.is_some());
        bytes.is_some_and(|bytes| has_header || bytes.starts_with(&[REGISTERED_FORMAT]))
    }
}

/// Reads a source's columns from a message and its decoded payload.
pub(super) fn read_row(
    source: &Source,
    input: &InputMessage,
    payload: Part<'_>,
    env: &Environment<'_>,
) -> Result<Vec<Value>, RowError> {
    let number = |number: u64| i64::try_from(number).map_or(Value::Null, Value::Int);
    let InputMessage { message, .. } = input;
    let initial = |column: &Column| match column {
        Column::Typed(field) if field.data_type == DataType::Payload => payload_value(payload),
        Column::Typed(field) if field.data_type == DataType::Headers => headers_value(message),
        Column::Field(_)
        | Column::Typed(_)
        | Column::Payload
        | Column::DecodedKey
        | Column::Element
        | Column::Ordinal => Value::Null,
        Column::Key => (message.key.as_deref())
            .map_or(Value::Null, |key| Value::Text(String::from_utf8_lossy(key).into_owned())),
        Column::Timestamp => number(message.created.unwrap_or(input.stored).0),
        Column::Partition => number(input.partition.into()),
        Column::Offset => number(input.offset.0),
    };
    let mut row: Vec<Value> = source.columns.iter().map(initial).collect();
    match read_object(source, payload, &mut row) {
        Err(RowError::PayloadNotObject | RowError::InvalidPayload(_)) if takes_any_text(source) => {
        }
        outcome => outcome?,
    }
    if let Some(index) = source.columns.iter().position(|one| matches!(one, Column::DecodedKey))
        && let Some(key) = input.decoded_key(env)
    {
        let text = str::from_utf8(&key).map_err(|_| RowError::BinaryKey)?;
        row[index] = Value::Text(text.to_owned());
    }
    Ok(row)
}

/// Sets the columns that come from a JSON object. A field also hides `_payload` or `_headers`.
fn read_object(source: &Source, payload: Part<'_>, row: &mut [Value]) -> Result<(), RowError> {
    if !payload.json().trim_start().starts_with('{') {
        return Err(RowError::PayloadNotObject);
    }
    read_fields(&source.columns, payload, row)
}

/// Whether a payload that is not a JSON object is a row of the source, in which fields are NULL.
fn takes_any_text(source: &Source) -> bool {
    !needs_payload(source)
        || source.columns.iter().any(|one| one.message_part() == Some(DataType::Payload))
}

/// Whether a source has a column besides the key, the headers, the time and the position. If not,
/// every message is a row, whatever its payload holds.
pub(super) fn needs_payload(source: &Source) -> bool {
    source.columns.iter().any(|column| match column {
        Column::Field(_) | Column::Payload => true,
        Column::Typed(field) => field.data_type != DataType::Headers,
        Column::Key
        | Column::DecodedKey
        | Column::Timestamp
        | Column::Partition
        | Column::Offset
        | Column::Element
        | Column::Ordinal => false,
    })
}

/// A payload as the value of its JSON, or else as text.
fn payload_value(payload: Part<'_>) -> Value {
    if payload.has_tags()
        && let Ok(value) = Value::of_part(payload.within(payload.json().trim()))
    {
        return value;
    }
    let text = Value::Text(payload.json().to_owned());
    text.cast(DataType::Json).unwrap_or(text)
}

/// The headers as an object of texts. Of several with one name, the last counts.
fn headers_value(message: &Message) -> Value {
    let mut members = Members::default();
    for (name, value) in &message.headers {
        let text = value.as_deref().map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        members.insert(name.clone(), text.map_or(Value::Null, Value::Text).to_document());
    }
    members.to_value()
}

/// Returns a member of a JSON object, if it is text.
#[must_use]
pub fn member_text(json: &str, name: &str) -> Option<String> {
    let columns = [Column::Field(name.to_owned())];
    let mut row = [Value::Null];
    read_fields(&columns, Part::plain(json), &mut row).ok()?;
    if let [Value::Text(text)] = row { Some(text) } else { None }
}

/// Returns the event time of a source's row, or 0 if the source has none.
pub(super) fn event_time(
    source: &Source,
    row: &[Value],
    env: &Environment<'_>,
) -> Result<i64, RowError> {
    let Some(time) = &source.time else { return Ok(0) };
    let time = match time.value_for(row, env)? {
        time @ (Value::Timestamp(_) | Value::Date(_)) => {
            Some(time.to_timestamp()?.micros.div_euclid(1000))
        }
        number if number.is_number() => number.millis(),
        other => return Err(RowError::EventTimeType(other.type_name())),
    };
    match time {
        Some(time) if (-TIME_MAX..=TIME_MAX).contains(&time) => Ok(time),
        _ => Err(RowError::EventTimeOutOfRange),
    }
}
