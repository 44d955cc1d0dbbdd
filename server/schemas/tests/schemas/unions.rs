//! The branches of Avro's unions survive decoding and encoding.

use serde_json::{Value, json};
use sprawl_schemas::Format::{Avro, Protobuf};

use crate::fixtures::*;

fn event(name: &str) -> Value {
    json!({"type": "record", "name": name, "fields": [{"name": "id", "type": "long"}]})
}

#[test]
fn branch_is_named_only_where_it_could_be_mistaken() {
    let named = |branch: &str, value: Value| json!({"@branch": branch, "@value": value});
    let symbols = |name: &str| json!({"type": "enum", "name": name, "symbols": ["A"]});
    let fixed = |name: &str| json!({"type": "fixed", "name": name, "size": 1});
    let date = json!({"type": "int", "logicalType": "date"});
    let time = json!({"type": "long", "logicalType": "timestamp-millis"});
    let map = json!({"type": "map", "values": "long"});
    let events = json!([event("shop.Created"), event("shop.Deleted")]);
    let half = |branch: u8, bytes: &[u8]| [&[branch][..], bytes].concat();
    for (union, body, expected) in [
        (events.clone(), vec![0, 2], json!({"@branch": "shop.Created", "id": 1})),
        (events, vec![2, 2], json!({"@branch": "shop.Deleted", "id": 1})),
        (json!(["null", "string", event("R")]), vec![4, 2], json!({"id": 1})),
        (json!([event("R"), map]), b"\x02\x02\x04id\x02\0".into(), named("map", json!({"id": 1}))),
        (json!([event("R"), map]), b"\x02\x02\x02n\x02\0".into(), json!({"n": 1})),
        (json!(["int", "long"]), vec![0, 10], json!(5)),
        (json!(["int", "long"]), vec![2, 10], named("long", json!(5))),
        (json!(["int", "long"]), half(2, &long(1 << 40)), json!(1_i64 << 40)),
        (json!(["long", "double"]), half(2, &2_f64.to_le_bytes()), json!(2.0)),
        (json!(["float", "double"]), half(2, &0.5_f64.to_le_bytes()), json!(0.5)),
        (json!(["float", "double"]), half(0, &0.5_f32.to_le_bytes()), named("float", json!(0.5))),
        (json!(["bytes", "string"]), b"\x02\x08YWJj".into(), json!("YWJj")),
        (json!(["bytes", "string"]), b"\0\x06abc".into(), named("bytes", json!("YWJj"))),
        (json!([symbols("E"), "string"]), b"\x02\x02A".into(), named("string", json!("A"))),
        (json!([symbols("E"), symbols("F")]), vec![2, 0], named("F", json!("A"))),
        (json!([fixed("E"), fixed("F")]), vec![2, 0], named("F", json!("AA=="))),
        (json!(["string", date]), vec![2, 2], named("int", json!("1970-01-02"))),
        (json!(["int", time]), vec![2, 2], named("long", json!(1))),
    ] {
        let schema = parse(Avro, &union);
        let document = schema.decode_exact(&body).expect("a valid message");
        assert_eq!(schema.encode(document.root()).as_ref(), Ok(&body), "{union}");
        let json = document.into_explicit_json();
        assert_eq!(serde_json::from_str::<Value>(&json).expect("JSON"), expected, "{union}");
        assert_eq!(schema.body_of(&json), Ok(body), "{union}");
    }
}

#[test]
fn record_is_never_written_as_another_type() {
    let refusal = |format, schema: String, json: Value| {
        parse(format, schema).body_of(&json.to_string()).expect_err("a refusal").message
    };
    let deleted = || json!({"@branch": "Deleted", "id": 1});
    let events = json!([event("Created"), event("Deleted")]).to_string();
    assert!(refusal(Avro, events, json!({"id": 1})).contains("fits both Created and Deleted"));
    for (format, schema) in [
        (Avro, event("Created").to_string()),
        (Avro, json!(["null", event("Created")]).to_string()),
        (Protobuf, proto3("message Created { int64 id = 1; }")),
    ] {
        assert!(refusal(format, schema, deleted()).contains("no type \"Deleted\""));
    }
}

#[test]
fn named_value_fits_a_field_without_that_branch() {
    let fields = json!([{"name": "id", "type": ["int", "long"]}]);
    let writer = parse(Avro, json!({"type": "record", "name": "R", "fields": fields}));
    let row = writer.decode_exact(&[2, 2]).expect("a valid message");
    assert!(row.root().has_tags());
    assert_eq!(parse(Avro, event("R")).encode(row.root()), Ok(vec![2]));
    let message = parse(Protobuf, proto3("message R { int64 id = 1; }"));
    assert_eq!(message.encode(row.root()), Ok(vec![0, 8, 1]));
}

#[test]
fn object_of_a_user_names_a_branch_only_in_a_union_with_a_choice() {
    let object = r#"{"@branch":"string","@value":"a"}"#;
    let map = json!({"type": "map", "values": "string"});
    let encode = |schema: Value| parse(Avro, schema).body_of(object);
    let text = [long(object.len() as i64), object.as_bytes().to_vec()].concat();
    assert_eq!(encode(json!(["null", "string"])), Ok([vec![2], text].concat()));
    assert_eq!(encode(json!(["bytes", "string"])), Ok(b"\x02\x02a".to_vec()));
    let body = encode(map.clone()).expect("a map");
    assert_eq!(parse(Avro, &map).json_of(&body).expect("a valid message"), object);
    let either = parse(Avro, json!([map, "string"]));
    let body = [vec![0], body].concat();
    let decoded = either.decode_exact(&body).expect("a valid message");
    assert_eq!(either.encode(decoded.root()), Ok(body));
}
