//! Protobuf.

use base64::prelude::{BASE64_STANDARD, Engine};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage};
use serde_json::json;
use sprawl_schemas::Format::Protobuf;
use sprawl_schemas::{Schema, can_read};

use crate::fixtures::*;

const ORDER: &str = r#"
    syntax = "proto3";
    package shop;
    import "google/protobuf/struct.proto";
    import "google/protobuf/timestamp.proto";
    import "google/protobuf/wrappers.proto";
    message Order {
        message Item { string sku = 1; }
        int64 order_id = 1;
        repeated Item items = 2;
        map<int32, string> notes = 3;
        State state = 4;
        repeated sint32 deltas = 5;
        oneof payment { string card = 6; fixed64 account = 7; }
        optional double weight = 8;
        google.protobuf.Timestamp at = 9;
        google.protobuf.UInt64Value limit = 10;
        google.protobuf.Struct extra = 11;
        bytes raw = 12;
        Order parent = 13;
        message Receipt { bool paid = 1; }
    }
    enum State { NEW = 0; PAID = 1; }
    message Refund { int32 cents = 1; }
"#;

/// Uses every construct that the printer knows.
const KITCHEN: &str = r#"
    syntax = "proto2";
    package a.b;
    import public "confluent/meta.proto";
    import "confluent/type/decimal.proto";
    option java_package = "x.y";
    message Outer {
        option (confluent.message_meta) = { tags: ["a", "b"], params: [{key: "k", value: "v"}] };
        message First {}
        map<string, First> by_name = 1;
        message Second {}
        optional group Part = 2 { required float ratio = 1 [default = -inf]; }
        oneof choice { Kind kind = 3 [default = ONE]; bytes raw = 4 [default = "\001\"x"]; }
        repeated int32 packed_ints = 5 [packed = true, json_name = "p"];
        optional confluent.type.Decimal price = 6 [(confluent.field_meta).doc = "é"];
        enum Kind { option allow_alias = true; ONE = 1; UNO = 1; reserved 5 to 7; }
        reserved 10, 12 to 14; reserved "old";
        extensions 100 to max;
    }
    extend Outer { optional string label = 100 [default = "l"]; }
    service Shop { rpc Watch(Outer) returns (stream Outer) { option deprecated = true; } }
"#;

fn descriptor(schema: &Schema) -> Vec<u8> {
    BASE64_STANDARD.decode(schema.serialized().expect("Protobuf")).expect("base64")
}

fn order() -> (Schema, Vec<u8>) {
    let schema = parse(Protobuf, ORDER);
    let mut pool = DescriptorPool::global();
    pool.decode_file_descriptor_proto(&descriptor(&schema)[..]).expect("a file");
    let order = json!({
        "order_id": "-9007199254740993", "items": [{"sku": "a"}, {}], "notes": {"-1": "x", "0": ""},
        "state": "PAID", "deltas": [-1, 2], "account": "18446744073709551615",
        "at": "1970-01-01T00:00:01.5Z", "limit": "0", "extra": {"a": [1.5, null, {"b": true}]},
    });
    let kind = pool.get_message_by_name("shop.Order").expect("a message type");
    let message = DynamicMessage::deserialize(kind, order).expect("a message");
    (schema, [vec![0], message.encode_to_vec()].concat())
}

#[test]
fn output_of_the_reference_encoder_is_decoded() {
    let (schema, body) = order();
    let expected = json!({
        "order_id": -9_007_199_254_740_993_i64, "items": [{"sku": "a"}, {"sku": ""}],
        "notes": {"-1": "x", "0": ""}, "state": "PAID", "deltas": [-1, 2], "card": null,
        "account": u64::MAX, "weight": null, "at": 1500, "limit": 0,
        "extra": {"a": [1.5, null, {"b": true}]}, "raw": "", "parent": null,
    });
    assert_eq!(decoded(&schema, &body), expected);
}

#[test]
fn damaged_messages_are_rejected_or_decode_to_json() {
    let (schema, body) = order();
    assert_survives_damage(&schema, &body);
}

#[test]
fn message_indexes_select_the_type() {
    let schema = parse(Protobuf, ORDER);
    assert_eq!(decoded(&schema, &[2, 2, 8, 5]), json!({"cents": 5}));
    // The entry of the map is nested message 1.
    assert_eq!(decoded(&schema, &[4, 0, 4, 8, 1]), json!({"paid": true}));
    for indexes in [&[2, 4][..], &[1], &[4, 2, 0]] {
        assert_invalid(&schema, indexes, "", "message indexes");
    }
}

#[test]
fn repeated_occurrences_are_merged() {
    let body = [
        vec![0, 8, 1, 8, 2, 40, 1, 32, 9],
        delimited(5, &[4]),
        vec![57, 1, 0, 0, 0, 0, 0, 0, 0],
        delimited(6, b"visa"),
        delimited(13, &[8, 7]),
        delimited(13, &[32, 1]),
        delimited(99, b"unknown"),
    ];
    let order = decoded(&parse(Protobuf, ORDER), &body.concat());
    let paths = [
        "/order_id",
        "/deltas",
        "/state",
        "/card",
        "/account",
        "/parent/order_id",
        "/parent/state",
    ];
    let values = json!(paths.map(|path| order.pointer(path)));
    assert_eq!(values, json!([2, [-1, 2], 9, "visa", null, 7, "PAID"]));
}

#[test]
fn violations_name_the_field() {
    let schema = parse(Protobuf, ORDER);
    let items = [vec![0], delimited(2, &[]), delimited(2, &delimited(1, &[0xff]))].concat();
    assert_invalid(&schema, &items, "items[1].sku", "UTF-8");
    assert_invalid(&schema, &[0, 10, 0], "order_id", "wire type");
    assert_invalid(&schema, &[0, 42, 1, 0x80], "deltas", "ends before");
    assert_invalid(&schema, &[0, 0, 0], "", "field number");
    assert_invalid(&parse(Protobuf, KITCHEN), &[0, 19, 20], "part.ratio", "missing");
}

#[test]
fn groups_defaults_and_decimals_are_decoded() {
    let body = [vec![0, 19, 13, 0, 0, 0, 63, 20], delimited(6, &[10, 1, 123, 24, 1])].concat();
    let expected = json!({
        "by_name": {}, "part": {"ratio": 0.5}, "kind": "ONE", "raw": "ASJ4", "packed_ints": [],
        "price": 12.3,
    });
    assert_eq!(decoded(&parse(Protobuf, KITCHEN), &body), expected);
}

#[test]
fn text_and_descriptor_are_the_same_schema() {
    for text in [ORDER, KITCHEN] {
        let from_text = parse(Protobuf, text);
        assert_eq!(from_text.text(), text);
        let from_descriptor = parse(Protobuf, from_text.serialized().expect("Protobuf"));
        assert_eq!(from_descriptor.canonical(), from_text.canonical());
        let printed = parse(Protobuf, from_descriptor.text());
        assert_eq!(printed.canonical(), from_text.canonical());
        assert_eq!(descriptor(&printed).len(), descriptor(&from_text).len());
    }
    let changed = parse(Protobuf, KITCHEN.replace("é", "e"));
    assert_ne!(changed.canonical(), parse(Protobuf, KITCHEN).canonical());
}

#[test]
fn damaged_descriptors_never_panic() {
    let text = KITCHEN.replace("import public \"confluent/meta.proto\";", "");
    let text = text.lines().filter(|line| !line.contains("_meta")).collect::<Vec<_>>().join("\n");
    let mut accepted = 0;
    for bytes in mutations(&descriptor(&parse(Protobuf, text)), 3000) {
        let text = BASE64_STANDARD.encode(bytes);
        match Schema::parse(Protobuf, &text, &[]) {
            Ok(schema) => {
                accepted += 1;
                assert_eq!(can_read(&schema, &schema), [""; 0]);
                if schema.validate(&[0]).is_ok() {
                    assert!(decoded(&schema, &[0]).is_object());
                }
            }
            Err(error) => assert!(!error.message.contains("parser failed"), "{text}"),
        }
    }
    assert!(accepted > 20, "{accepted}");
}

#[test]
fn imports_come_from_references_and_built_in_files() {
    let user = proto3("import 'geo/city.proto'; message User { geo.City city = 1; }");
    assert_refused(Protobuf, &user, "geo/city.proto");
    let with_zip = |kind: &str| {
        let city =
            parse(Protobuf, proto3(format!("package geo; message City {{ {kind} zip = 1; }}")));
        let references = [reference("geo/city.proto", city.serialized().expect("Protobuf"))];
        Schema::parse(Protobuf, &user, &references).expect("a schema")
    };
    assert_eq!(decoded(&with_zip("int32"), &[0, 10, 2, 8, 3]), json!({"city": {"zip": 3}}));
    assert!(can_read(&with_zip("string"), &with_zip("int32"))[0].contains("geo.City.zip"));
    // The tests run in the crate's directory.
    assert_refused(Protobuf, proto3("import 'Cargo.toml';"), "not found");
    let files = "calendar_period color date datetime dayofweek expr fraction latlng money month \
        postal_address quaternion timeofday decimal interval phone_number";
    let imports = files.split(' ').map(|file| format!("import 'google/type/{file}.proto';"));
    let confluent =
        "import 'confluent/types/decimal.proto'; import 'confluent/type/variant.proto';";
    parse(Protobuf, proto3(imports.collect::<String>() + confluent));
}

#[test]
fn invalid_schemas_are_refused_with_their_position() {
    for (body, reason) in [
        ("\nmessage {}", "2:9"),
        ("message M { Gone a = 1; }", "Gone"),
        ("message M { int32 a = 1; int32 b = 1; }", "already used"),
        ("enum E {}", "no values"),
        ("message M { option map_entry = true; }", "map entry"),
    ] {
        assert_refused(Protobuf, proto3(body), reason);
    }
    assert_refused(Protobuf, "abcd", "not a .proto file or a descriptor");
}

#[test]
fn compatibility_follows_confluent() {
    let message =
        |body| proto3(format!("message M {{ {body} }} message N {{}} enum E {{ Z = 0; }}"));
    let two = "int32 a = 1; int32 b = 2;";
    for (reader, writer, reason) in [
        ("int32 renamed = 1; string c = 3;", two, ""),
        ("uint64 a = 1; E b = 2;", two, ""),
        ("sint32 a = 1;", two, "field \"M.a\": number 1 is sint32 for the reader, but int32"),
        ("repeated int32 a = 1;", two, "repeated int32"),
        ("repeated bytes a = 1;", "string a = 1;", ""),
        ("M a = 1;", "N a = 1;", "is M for the reader"),
        ("map<int64, N> renamed = 1;", "map<int32, N> a = 1;", ""),
        ("map<int32, M> a = 1;", "map<int32, N> a = 1;", "map<int32, M>"),
        ("optional int32 a = 1; optional int32 b = 2;", two, ""),
        ("oneof o { int32 a = 1; int32 c = 3; } int32 b = 2;", two, ""),
        ("oneof o { int32 a = 1; int32 b = 2; }", two, "may also set a"),
        ("oneof o { int32 a = 1; }", "oneof o { int32 a = 1; int32 b = 2; }", "oneof o lacks it"),
        ("oneof p { int32 a = 1; }", "oneof o { int32 a = 1; int32 b = 2; }", "oneof p lacks it"),
        ("oneof o { int32 a = 1; } int32 b = 2;", "oneof o { int32 a = 1; int32 b = 2; }", ""),
        ("", "oneof o { int32 a = 1; int32 b = 2; }", ""),
        ("", "message Inner {}", "lacks message M.Inner"),
        ("message Inner {}", "", ""),
    ] {
        assert_reads(Protobuf, message(reader), message(writer), reason);
    }
    assert_reads(Protobuf, proto3("package a;"), proto3("package b;"), "package");
    let required = "message M { required int32 a = 1; }";
    assert_reads(Protobuf, required, "message M {}", "the reader requires it");
    assert_reads(Protobuf, "message M {}", required, "the writer requires it");
}
