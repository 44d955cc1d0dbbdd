//! The types that the JSON of a field does not show.

use serde_json::json;
use sprawl_schemas::Format::{Avro, Protobuf};
use sprawl_schemas::Notation;
use sprawl_schemas::TimeUnit::{Micros, Millis, Nanos};

use crate::fixtures::*;

#[test]
fn logical_types_and_debezium_names_give_notations() {
    let logical = |base: &str, name: &str| json!({"type": base, "logicalType": name});
    let named = |base: &str, name: &str| json!({"type": base, "connect.name": name});
    let micros = named("long", "io.debezium.time.MicroTimestamp");
    for (kind, expected) in [
        (logical("int", "time-millis"), Some(Notation::TimeOfDay(Millis))),
        (logical("long", "time-millis"), None),
        (logical("long", "local-timestamp-nanos"), Some(Notation::Timestamp(Nanos))),
        (json!(["null", micros]), Some(Notation::LocalTimestamp(Micros))),
        (json!({"type": "array", "items": micros}), Some(Notation::LocalTimestamp(Micros))),
        (json!(["string", micros]), None),
        (named("string", "io.debezium.time.Date"), None),
        (json!("bytes"), Some(Notation::Bytes)),
    ] {
        let fields = json!([{"name": "a", "type": kind}]);
        let schema = parse(Avro, json!({"type": "record", "name": "R", "fields": fields}));
        let found = schema.notations(&[]).expect("an Avro schema has one kind of record");
        assert_eq!(found.get("a").copied(), expected, "{kind}");
    }
}

#[test]
fn protobuf_body_has_the_notations_of_its_own_message() {
    let text = "syntax = 'proto3'; message Order { fixed64 a = 1; bytes b = 2; } \
                message Batch { repeated Order orders = 1; string b = 2; }";
    let schema = parse(Protobuf, text);
    let of = |indexes: &[u8]| {
        let found = schema.notations(indexes).expect("a message of the file");
        found.values().copied().collect::<Vec<_>>()
    };
    assert_eq!(of(&[0]), [Notation::Unsigned, Notation::Bytes]);
    assert!(of(&[2, 2]).is_empty());
}

#[test]
fn protobuf_names_follow_their_numbers() {
    let message =
        |fields: &str| parse(Protobuf, format!("syntax = 'proto3'; message M {{ {fields} }}"));
    let old = message("int64 id = 1; int64 amount = 2;");
    let new = message("int64 id = 1; int64 cents = 2; double amount = 3;");
    let found: Vec<_> = old.written_names(&new, &[0]).into_iter().collect();
    let cents = ("cents".to_owned(), Some("amount".to_owned()));
    assert_eq!(found, [("amount".to_owned(), None), cents]);
}

#[test]
fn count_becomes_text_and_back() {
    for (notation, count, text) in [
        (Notation::Date, -1, "1969-12-31"),
        (Notation::TimeOfDay(Millis), 120_000, "00:02:00"),
        (Notation::TimeOfDay(Micros), 86_400_000_000, "24:00:00"),
        (Notation::TimeOfDay(Nanos), 10, "00:00:00.00000001"),
        (Notation::LocalTimestamp(Micros), -1, "1969-12-31T23:59:59.999999"),
        (Notation::LocalTimestamp(Micros), 9_223_372_036_825_200_000, "infinity"),
    ] {
        assert_eq!(notation.typed_json(&count.to_string()), Some(format!("\"{text}\"")));
        assert_eq!(notation.count_of(text), Some(count), "{text}");
    }
    assert_eq!(Notation::LocalTimestamp(Millis).typed_json(&i64::MAX.to_string()), None);
    assert_eq!(Notation::TimeOfDay(Millis).count_of("00:00:00.0001"), None);
}

#[test]
fn variable_scale_decimal_becomes_a_number() {
    let number = Notation::VariableScaleDecimal.typed_json(r#"{"scale":3,"value":"+y4="}"#);
    assert_eq!(number.as_deref(), Some("-1.234"));
}
