//! Avro.

use apache_avro::types::Value as Datum;
use apache_avro::writer::datum::GenericDatumWriter;
use serde_json::{Value, json};
use sprawl_schemas::Format::{self, Avro};
use sprawl_schemas::{Schema, can_read, wire};

use crate::fixtures::*;

fn record(name: &str, fields: Value) -> Value {
    json!({"type": "record", "name": name, "fields": fields})
}

fn order() -> (Schema, Vec<u8>) {
    let item = record("Item", json!([{"name": "sku", "type": "string"}]));
    let micros = json!({"type": "long", "logicalType": "timestamp-micros"});
    let decimal = json!({"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2});
    let state = json!({"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]});
    let sku = Datum::Record(vec![("sku".into(), "a\"\n".into())]);
    let fields = [
        ("id", json!("long"), Datum::Long(i64::MIN)),
        ("count", json!("int"), Datum::Int(-7)),
        ("gift", json!("boolean"), Datum::Boolean(true)),
        ("ratio", json!("float"), Datum::Float(0.1)),
        ("limit", json!("double"), Datum::Double(f64::INFINITY)),
        ("note", json!(["null", "string"]), Datum::Union(1, Box::new("é".into()))),
        ("none", json!(["null", "string"]), Datum::Union(0, Box::new(Datum::Null))),
        ("state", state, Datum::Enum(1, "PAID".into())),
        ("items", json!({"type": "array", "items": item}), Datum::Array(vec![sku])),
        (
            "tags",
            json!({"type": "map", "values": "int"}),
            Datum::Map([("k".into(), 1.into())].into()),
        ),
        ("hash", json!({"type": "fixed", "name": "Hash", "size": 2}), Datum::Fixed(2, vec![1, 2])),
        ("at", micros, Datum::TimestampMicros(-1)),
        (
            "price",
            decimal,
            Datum::Decimal(apache_avro::Decimal::new([0xfb_u8, 0x2e]).expect("a decimal")),
        ),
    ];
    let declared = fields.iter().map(|(name, kind, _)| json!({"name": name, "type": kind}));
    let text = record("shop.Order", declared.collect()).to_string();
    let datum = Datum::Record(fields.map(|(name, _, datum)| (name.to_owned(), datum)).into());
    let schema = apache_avro::Schema::parse_str(&text).expect("a schema");
    let writer = GenericDatumWriter::builder(&schema).build().expect("a writer");
    (parse(Avro, text), writer.write_value_to_vec(datum).expect("an encoding"))
}

#[test]
fn wire_header_is_split_from_the_body() {
    assert_eq!(wire::schema_id(&[0, 0, 0, 1, 2, 9]), Some((258, &[9][..])));
    assert_eq!(wire::schema_id(&[0, 0, 0, 1]), None);
    assert_eq!(wire::schema_id(b"{\"a\":1}"), None);
}

#[test]
fn output_of_the_reference_encoder_is_decoded() {
    let (schema, body) = order();
    let expected = json!({
        "id": i64::MIN, "count": -7, "gift": true, "ratio": 0.1, "limit": "Infinity", "note": "é",
        "none": null, "state": "PAID", "items": [{"sku": "a\"\n"}], "tags": {"k": 1},
        "hash": "AQI=", "at": -1, "price": -12.34,
    });
    assert_eq!(decoded(&schema, &body), expected);
}

#[test]
fn damaged_messages_are_rejected_or_decode_to_json() {
    let (schema, body) = order();
    for length in 0..body.len() {
        assert_invalid(&schema, &body[..length], "*", "ends before");
    }
    assert_survives_damage(&schema, &body);
}

#[test]
fn decimals_keep_every_digit() {
    let text = |scale: u32, value: i128| {
        let schema =
            json!({"type": "bytes", "logicalType": "decimal", "precision": 99, "scale": scale});
        parse(Avro, schema).json_of(&value.to_be_bytes()).expect("JSON")
    };
    assert_eq!(text(0, i128::MIN), i128::MIN.to_string());
    assert_eq!(text(0, 0), "0");
    assert_eq!(text(4, -256), "-0.0256");
    assert_eq!(text(90, 12), "12e-90");
}

#[test]
fn schema_bytes_has_no_length_prefix() {
    assert_eq!(decoded(&parse(Avro, json!("bytes")), b"abc"), "YWJj");
}

#[test]
fn violations_name_the_field() {
    let item = record("Item", json!([{"name": "sku", "type": ["null", "string", "int"]}]));
    let items = json!([{"name": "items", "type": {"type": "array", "items": item}}]);
    let schema = parse(Avro, record("Order", items));
    assert_invalid(&schema, &[4, 0, 2, 2, 0xff, 0], "items[1].sku", "UTF-8");
    assert_invalid(&schema, &[2, 6, 0], "items[0].sku", "union branch");
    assert_invalid(&schema, &[2, 2, 1, 0], "items[0].sku", "negative");
    assert_invalid(&schema, &[vec![2, 4], long(1 << 31)].concat(), "items[0].sku", "32 bits");
    assert_invalid(&schema, &[1, 4, 0, 0], "items", "declared size");
    assert_invalid(&schema, &[0, 0], "", "1 bytes follow");
    assert_eq!(decoded(&schema, &[1, 2, 0, 0]), json!({"items": [{"sku": null}]}));
}

#[test]
fn invalid_schemas_are_refused() {
    let field = json!({"name": "a", "type": "int"});
    let twice = json!([{"name": "a", "type": record("R", json!([]))}]);
    for (schema, reason) in [
        (json!(5), "a type must be"),
        (record("R", json!([{"name": "a", "type": "Gone"}])), "references, in field \"a\""),
        (record("R", json!([field, field])), "declared twice"),
        (record("R", twice), "already defined"),
        (record("1R", json!([])), "not a valid name"),
        (record("R", json!([{"name": "a b", "type": "int"}])), "invalid name"),
        (json!(["int", {"type": "int"}]), "int twice"),
        (json!(["int", ["long"]]), "cannot contain a union"),
        (json!({"type": "array"}), "\"items\" is missing"),
        (json!({"type": "fixed", "name": "F", "size": -1}), "\"size\""),
        (json!({"type": "enum", "name": "E", "symbols": ["A"], "default": "B"}), "default"),
    ] {
        assert_refused(Avro, schema, reason);
    }
    assert_refused(Avro, "{", "not valid JSON");
}

#[test]
fn canonical_text_ignores_notation_but_not_defaults() {
    let short = record("a.R", json!([{"name": "n", "type": ["null", "R"]}]));
    let mut long = record("R", json!([{"name": "n", "type": [{"type": "null"}, "a.R"]}]));
    long["namespace"] = "a".into();
    let canonical = parse(Avro, short).canonical().to_owned();
    assert_eq!(parse(Avro, format!("{long:#}")).canonical(), canonical);
    assert_eq!(parse(Avro, &canonical).canonical(), canonical);
    long["fields"][0]["default"] = Value::Null;
    assert_ne!(parse(Avro, long).canonical(), canonical);
}

#[test]
fn references_define_named_types() {
    let city = record("geo.City", json!([{"name": "zip", "type": "int"}]));
    let address = record("geo.Address", json!([{"name": "city", "type": "City"}]));
    let user = record("User", json!([{"name": "home", "type": "geo.Address"}])).to_string();
    let references = [reference("geo.City", city), reference("geo.Address", address)];
    let schema = Schema::parse(Avro, &user, &references).expect("a schema");
    assert_eq!(decoded(&schema, &[2]), json!({"home": {"city": {"zip": 1}}}));
    let error = Schema::parse(Avro, &user, &references[1..]).expect_err("no city");
    assert!(error.message.contains("reference \"geo.Address\""), "{error}");
}

#[test]
fn compatibility_follows_schema_resolution() {
    let r = |fields| record("R", fields);
    let a = || r(json!([{"name": "a", "type": "int"}]));
    let symbols = |symbols: &[&str]| json!({"type": "enum", "name": "E", "symbols": symbols});
    let with_default = json!({"type": "enum", "name": "E", "symbols": ["A"], "default": "A"});
    let fixed = |size: u8| json!({"type": "fixed", "name": "F", "size": size});
    let decimal =
        |n: u8| json!({"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": n});
    let map = |values: &str| json!({"type": "map", "values": values});
    let list = |value: &str| {
        r(json!([{"name": "next", "type": ["null", "R"]}, {"name": "value", "type": value}]))
    };
    for (reader, writer, reason) in [
        (json!("double"), json!("int"), ""),
        (json!("int"), json!("long"), "int cannot read the writer's long"),
        (json!("string"), json!("bytes"), ""),
        (json!(["null", "long"]), json!("int"), ""),
        (json!("int"), json!(["null", "int"]), "writer's null"),
        (json!(["null", "int"]), json!(["int", "string"]), "union lacks string"),
        (r(json!([])), a(), ""),
        (a(), r(json!([])), "field \"a\": the writer lacks it"),
        (r(json!([{"name": "b", "type": "int", "default": 0}])), a(), ""),
        (r(json!([{"name": "b", "type": "int", "aliases": ["a"]}])), a(), ""),
        (record("S", json!([])), a(), "record S cannot read"),
        (json!({"type": "record", "name": "S", "aliases": ["R"], "fields": []}), a(), ""),
        (record("other.R", json!([])), a(), ""),
        (symbols(&["B", "A"]), symbols(&["A"]), ""),
        (symbols(&["A"]), symbols(&["A", "B"]), "lacks B"),
        (with_default, symbols(&["A", "B"]), ""),
        (fixed(1), fixed(2), "size is 1"),
        (decimal(2), decimal(2), ""),
        (decimal(4), decimal(2), "scale is 4"),
        (map("long"), map("int"), ""),
        (map("int"), map("long"), "field \"[]\""),
        (list("long"), list("int"), ""),
        (list("int"), list("long"), "field \"value\""),
    ] {
        assert_reads(Avro, reader, writer, reason);
    }
}

#[test]
fn formats_cannot_read_each_other() {
    let problems = can_read(&parse(Avro, json!("int")), &parse(Format::Json, true));
    assert_eq!(problems, ["the reader's schema type is AVRO, but the writer's is JSON"]);
}

#[test]
fn namespaces_and_comments_follow_java() {
    let fields = json!([{"name": "next", "type": ["null", "shop-db.2024.R"]}]);
    let plain = parse(Avro, record("shop-db.2024.R", fields));
    let commented = r#"// A list.
        {"type": "record", /* "name": "S", */ "name": "R", "namespace": "shop-db.2024",
         "fields": [{"name": "next", "type": ["null", "R"]}]} // é"#;
    assert_eq!(parse(Avro, commented).canonical(), plain.canonical());
    let quoted = r#"{"type": "string", "doc": "a \" // b /* c */"}"#;
    assert!(parse(Avro, quoted).canonical().contains("// b /* c */"));
    assert_refused(Avro, record("a.my-record", json!([])), "not a valid name");
    assert_refused(Avro, r#""string" /* open"#, "not valid JSON");
}

#[test]
fn top_level_bytes_and_decimals_have_no_length() {
    let decimal = json!({"type": "bytes", "logicalType": "decimal", "precision": 6, "scale": 2});
    for (schema, json) in [(decimal, "-12.34"), (json!({"type": "bytes"}), "\"+y4=\"")] {
        let schema = parse(Avro, schema);
        assert_eq!(schema.json_of(&[0xfb, 0x2e]).as_deref(), Ok(json));
        assert_eq!(schema.body_of(json), Ok(vec![0xfb, 0x2e]));
    }
}
