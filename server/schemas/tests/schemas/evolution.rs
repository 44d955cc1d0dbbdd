//! Reading a message by another version of its schema.

use std::sync::Arc;

use serde_json::{Value, json};
use sprawl_schemas::Format::{Avro, Protobuf};
use sprawl_schemas::{Evolution, Schema};

use crate::fixtures::*;

/// Reads for a statement that names the field `wanted`.
fn read(writer: &Schema, reader: &Schema, is_reader_newer: bool, body: &[u8]) -> Value {
    let evolution = Evolution { is_reader_newer, names_field: &|name| name == "wanted" };
    let document = writer.decode_for(reader, evolution, body).expect("a valid message");
    serde_json::from_str(&document.into_explicit_json()).expect("JSON")
}

fn record(name: &str, fields: Value) -> Value {
    json!({"type": "record", "name": name, "fields": fields})
}

#[test]
fn avro_values_get_the_type_of_the_reader_at_every_depth() {
    let logical = |base: &str, name: &str| json!({"type": base, "logicalType": name});
    let micros = || logical("long", "timestamp-micros");
    let date = || logical("int", "date");
    let decimal = json!({"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2});
    let old = json!({"type": "enum", "name": "E", "symbols": ["GONE", "B"]});
    let new = json!({"type": "enum", "name": "E", "symbols": ["B", "OTHER"], "default": "OTHER"});
    let debezium = json!({"type": "long", "connect.name": "io.debezium.time.MicroTimestamp"});
    for (written, wanted, body, expected) in [
        (json!("int"), date(), long(20_454), json!("2026-01-01")),
        (json!("long"), json!(["null", micros()]), long(1_500), json!(1.5)),
        (micros(), json!("long"), long(1_500), json!(1_500)),
        (logical("long", "timestamp-millis"), micros(), long(7), json!(7)),
        (debezium, logical("long", "timestamp-millis"), long(7_000), json!(7)),
        (logical("long", "time-micros"), logical("int", "time-millis"), long(7_000), json!(7)),
        (date(), micros(), long(1), json!(86_400_000)),
        (json!("bytes"), decimal, vec![2, 123], json!(1.23)),
        (json!("bytes"), json!("string"), b"\x06abc".into(), json!("abc")),
        (json!("string"), json!("bytes"), b"\x06abc".into(), json!("YWJj")),
        (json!("int"), json!("double"), long(3), json!(3.0)),
        (json!("long"), json!(["double", "long"]), long(3), json!(3)),
        (json!("long"), json!("int"), long(1 << 40), json!(1_i64 << 40)),
        (json!("float"), json!("double"), 0.1_f32.to_le_bytes().into(), json!(f64::from(0.1_f32))),
        (old.clone(), new.clone(), long(0), json!("OTHER")),
        (old, new, long(1), json!("B")),
    ] {
        let row = |kind: &Value| {
            let item = record("I", json!([{"name": "v", "type": kind}]));
            let list = json!({"type": "array", "items": item});
            parse(Avro, record("R", json!([{"name": "list", "type": list}])))
        };
        let found = read(&row(&written), &row(&wanted), true, &[&[2], &body[..], &[0]].concat());
        assert_eq!(found, json!({"list": [{"v": expected}]}), "{written} as {wanted}");
        let found = read(
            &parse(Avro, json!(["null", written])),
            &parse(Avro, &wanted),
            true,
            &[&[2], &body[..]].concat(),
        );
        assert_eq!(found, expected, "{written} as {wanted}");
    }
}

#[test]
fn avro_fields_are_dropped_only_by_a_later_version() {
    let int = |name: &str| json!({"name": name, "type": "int"});
    let renamed = json!({"name": "b", "type": "int", "aliases": ["a"]});
    let wide = parse(Avro, record("R", json!([int("other"), int("wanted"), renamed])));
    let narrow = |name: &str| parse(Avro, record("R", json!([int(name)])));
    assert_eq!(read(&wide, &narrow("b"), true, &[2, 4, 6]), json!({"wanted": 2, "b": 3}));
    let kept = json!({"other": 1, "wanted": 2, "a": 3});
    assert_eq!(read(&wide, &narrow("a"), false, &[2, 4, 6]), kept);
    let unrelated = parse(Avro, record("Other", json!([int("b")])));
    let all = json!({"other": 1, "wanted": 2, "b": 3});
    assert_eq!(read(&wide, &unrelated, true, &[2, 4, 6]), all);
}

#[test]
fn avro_default_keeps_its_branch() {
    let old = parse(Avro, record("R", json!([])));
    let field = json!({"name": "data", "type": ["bytes", "string"], "default": "abc"});
    let new = parse(Avro, record("R", json!([field])));
    let expected = json!({"data": {"@branch": "bytes", "@value": "YWJj"}});
    assert_eq!(read(&old, &new, true, &[]), expected);
}

#[test]
fn avro_record_that_the_reader_lacks_keeps_its_name() {
    let event = |name: &str| record(name, json!([{"name": "id", "type": "long"}]));
    let row = |kind: Value| parse(Avro, record("R", json!([{"name": "event", "type": kind}])));
    let created = row(event("Created"));
    let deleted = json!({"event": {"@branch": "Deleted", "id": 1}});
    assert_eq!(read(&row(json!(["null", event("Deleted")])), &created, false, &[2, 2]), deleted);
    let both = row(json!([event("Created"), event("Deleted")]));
    assert_eq!(read(&row(event("Deleted")), &both, true, &[2]), deleted);
}

#[test]
fn protobuf_fields_match_by_number_at_every_depth() {
    let version = |item: &str, symbols: &str| {
        let order = "message Order { Item one = 1; repeated Item list = 2; \
            map<string, Item> named = 3; }";
        let text = format!("{order} message Item {{ {item} }} enum E {{ ZERO = 0; {symbols} }}");
        parse(Protobuf, proto3(text))
    };
    let old =
        version("int32 amount = 1; bytes note = 2; E state = 3; int32 gone = 4;", "PAID = 1;");
    let new =
        version("int64 cents = 1; string note = 2; E state = 3; int32 amount = 5;", "SETTLED = 1;");
    let body = |item: &[u8]| {
        let entry = [delimited(1, b"k"), delimited(2, item)].concat();
        [vec![0], delimited(1, item), delimited(2, item), delimited(3, &entry)].concat()
    };
    let order = |item: Value| json!({"one": item, "list": [item], "named": {"k": item}});
    let common = [vec![24, 1], delimited(2, b"abc")].concat();
    let item = json!({"cents": 10, "note": "abc", "state": "SETTLED", "amount": 0});
    assert_eq!(
        read(&old, &new, true, &body(&[&[8, 10, 32, 7], &common[..]].concat())),
        order(item)
    );
    // The value has outgrown the reader's type, and a new field has taken its name.
    let later = [vec![8], varint(1 << 40), vec![40, 7], common].concat();
    let item = json!({"amount": 1_i64 << 40, "note": "YWJj", "state": "PAID", "gone": 0});
    assert_eq!(read(&new, &old, false, &body(&later)), order(item));
}

#[test]
fn protobuf_fields_and_symbols_are_dropped_only_by_a_later_version() {
    let version = |fields: &str, symbols: &str| {
        let text = format!("message M {{ E e = 1; {fields} }} enum E {{ ZERO = 0; {symbols} }}");
        parse(Protobuf, proto3(text))
    };
    let wide = version("int32 other = 2; int32 wanted = 3;", "ONE = 1;");
    let body = [0, 8, 1, 16, 2, 24, 3];
    assert_eq!(read(&wide, &version("", ""), true, &body), json!({"e": 1, "wanted": 3}));
    let kept = json!({"e": "ONE", "other": 2, "wanted": 3});
    assert_eq!(read(&wide, &version("", ""), false, &body), kept);
    let reused = json!({"e": 1, "text": null, "wanted": 3});
    assert_eq!(read(&wide, &version("string text = 2;", ""), true, &body), reused);
}

#[test]
fn protobuf_message_stays_a_row_when_another_contains_it() {
    let order = "message Order { int64 id = 1; Item item = 2; } message Item { string sku = 1; }";
    let old = Arc::new(parse(Protobuf, proto3(order)));
    let new =
        parse(Protobuf, proto3(format!("{order} message Batch {{ repeated Order all = 1; }}")));
    let columns = new.input_columns_after(&[old]).expect("columns").columns;
    let names: Vec<_> = columns.iter().map(|column| column.name.as_str()).collect();
    assert_eq!(names, ["all", "id", "item"]);
}
