//! The types that the JSON of a field does not show.

use serde_json::json;
use sprawl_schemas::Format::{Avro, Json, Protobuf};
use sprawl_schemas::TimeUnit::{Micros, Millis, Nanos};
use sprawl_schemas::{Notation, Shape};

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
    let found: Vec<_> =
        old.resolved_fields(&new, &[0]).expect("a message").written_names.into_iter().collect();
    let cents = ("cents".to_owned(), Some("amount".to_owned()));
    assert_eq!(found, [("amount".to_owned(), None), cents]);
}

#[test]
fn resolved_value_has_the_notation_of_the_type_that_reads_it() {
    let millis = json!({"type": "int", "logicalType": "time-millis"});
    let micros = json!({"type": "long", "logicalType": "time-micros"});
    for (written, wanted, expected) in [
        (millis.clone(), json!(["null", micros]), Some(Notation::TimeOfDay(Micros))),
        (json!("string"), json!("bytes"), Some(Notation::Bytes)),
        (json!("bytes"), json!("string"), None),
        (json!("bytes"), json!("long"), Some(Notation::Bytes)),
        (millis, json!("string"), Some(Notation::TimeOfDay(Millis))),
    ] {
        let row = |fields| parse(Avro, json!({"type": "record", "name": "R", "fields": fields}));
        let old = row(json!([{"name": "a", "type": written}]));
        let added = json!({"name": "c", "type": "int", "default": 1});
        let new = row(json!([{"name": "b", "aliases": ["a"], "type": wanted}, added]));
        let fields = old.resolved_fields(&new, &[]).expect("a record");
        assert_eq!(fields.notations.get("b").copied(), expected, "{written} as {wanted}");
        let names: Vec<_> = fields.written_names.into_iter().collect();
        assert_eq!(names, [("b".to_owned(), Some("a".to_owned())), ("c".to_owned(), None)]);
    }
}

#[test]
fn nested_values_have_notations_in_every_format() {
    let micros = json!({"type": "long", "connect.name": "io.debezium.time.MicroTimestamp"});
    let list = json!({"type": "array", "items": micros});
    let fields = json!([{"name": "at", "type": list}, {"name": "next", "type": ["null", "Row"]}]);
    let row = json!(["null", {"type": "record", "name": "Row", "fields": fields}]);
    let avro = json!({"type": "record", "name": "R", "fields": [{"name": "after", "type": row}]});
    let protobuf =
        "message R { Row after = 1; } message Row { repeated bytes at = 1; Row next = 2; }";
    let item = json!({"type": "integer", "title": "io.debezium.time.Date"});
    let row = json!({"properties": {"at": {"items": item}, "next": {"$ref": "#/$defs/row"}}});
    let json = json!({"properties": {"after": {"$ref": "#/$defs/row"}}, "$defs": {"row": row}});
    for (schema, expected) in [
        (parse(Avro, avro), Notation::LocalTimestamp(Micros)),
        (parse(Protobuf, proto3(protobuf)), Notation::Bytes),
        (parse(Json, json), Notation::Date),
    ] {
        let shape = schema.columns().expect("a record").columns.remove(0).shape.expect("a shape");
        let item = shape.member("at").and_then(|list| list.item()).expect("an item");
        assert_eq!(**item, Shape::Value(expected));
    }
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
