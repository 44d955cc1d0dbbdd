//! Builders of schemas and encoded values.

use serde_json::Value;
use sprawl_core::streams::Part;
use sprawl_schemas::{Format, Reference, Schema, Violation, can_read};

/// Decoding and encoding with the JSON that clients see.
pub(crate) trait AsJson {
    fn json_of(&self, body: &[u8]) -> Result<String, Violation>;
    fn body_of(&self, json: &str) -> Result<Vec<u8>, Violation>;
}

impl AsJson for Schema {
    fn json_of(&self, body: &[u8]) -> Result<String, Violation> {
        Ok(self.decode(body)?.into_explicit_json().into_owned())
    }

    fn body_of(&self, json: &str) -> Result<Vec<u8>, Violation> {
        self.encode(Part::plain(json))
    }
}

pub(crate) fn parse(format: Format, text: impl ToString) -> Schema {
    let text = text.to_string();
    Schema::parse(format, &text, &[]).unwrap_or_else(|error| panic!("{error}: {text:.500}"))
}

/// Asserts that a schema is refused with an error that contains `reason`.
#[track_caller]
pub(crate) fn assert_refused(format: Format, text: impl ToString, reason: &str) {
    let text = text.to_string();
    let Err(error) = Schema::parse(format, &text, &[]) else {
        panic!("accepted: {text:.500}");
    };
    assert!(error.message.contains(reason), "{error}: {text:.500}");
}

/// Asserts that validation and decoding both fail at `field`, with `reason` in the message.
#[track_caller]
pub(crate) fn assert_invalid(schema: &Schema, body: &[u8], field: &str, reason: &str) {
    let violation = schema.validate(body).expect_err(reason);
    assert!(violation.message.contains(reason), "{violation}");
    assert!(field == "*" || violation.field == field, "{violation}");
    assert_eq!(schema.json_of(body), Err(violation));
}

/// Asserts that the incompatibilities contain `reason`, or that there are none if it is empty.
#[track_caller]
pub(crate) fn assert_reads(
    format: Format,
    reader: impl ToString,
    writer: impl ToString,
    reason: &str,
) {
    let reader = reader.to_string();
    let writer = writer.to_string();
    let problems = can_read(&parse(format, &reader), &parse(format, &writer)).join("\n");
    let expected = problems.contains(reason) && problems.is_empty() == reason.is_empty();
    assert!(expected, "{reader:.500} reading {writer:.500}: {problems:?}");
}

pub(crate) fn decoded(schema: &Schema, body: &[u8]) -> Value {
    serde_json::from_str(&schema.json_of(body).expect("a valid message")).expect("JSON")
}

pub(crate) fn reference(name: &str, text: impl ToString) -> Reference {
    Reference { name: name.to_owned(), text: text.to_string() }
}

pub(crate) fn varint(value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::encode_varint(value, &mut bytes);
    bytes
}

/// Encodes an Avro `long`.
pub(crate) fn long(value: i64) -> Vec<u8> {
    varint(((value << 1) ^ (value >> 63)).cast_unsigned())
}

/// Encodes a length-delimited Protobuf field.
pub(crate) fn delimited(number: u64, bytes: &[u8]) -> Vec<u8> {
    [&varint(number << 3 | 2), &varint(bytes.len() as u64), bytes].concat()
}

pub(crate) fn proto3(body: impl std::fmt::Display) -> String {
    format!("syntax = 'proto3'; {body}")
}

/// Returns `count` copies of `bytes`, each with one to three changes. The sequence is fixed.
pub(crate) fn mutations(bytes: &[u8], count: usize) -> impl Iterator<Item = Vec<u8>> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut below = move |bound: usize| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> 16) as usize % bound
    };
    (0..count).map(move |_| {
        let mut copy = bytes.to_vec();
        for _ in 0..=below(3) {
            let position = below(copy.len());
            match below(4) {
                0 => copy[position] = below(256) as u8,
                1 => copy[position] = below(20) as u8,
                _ => copy[position] ^= 1 << below(8),
            }
        }
        copy
    })
}

/// Asserts that validation and decoding agree on damaged copies of a message.
pub(crate) fn assert_survives_damage(schema: &Schema, body: &[u8]) {
    for body in mutations(body, 5000) {
        match schema.validate(&body) {
            Ok(()) => assert!(decoded(schema, &body).is_object()),
            Err(violation) => assert_eq!(schema.json_of(&body), Err(violation)),
        }
    }
}
