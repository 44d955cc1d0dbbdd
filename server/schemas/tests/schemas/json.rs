//! JSON Schema.

use std::io::ErrorKind;
use std::net::TcpListener;

use serde_json::{Value, json};
use sprawl_schemas::Format::Json;
use sprawl_schemas::{Schema, can_read};

use crate::fixtures::*;

const DRAFT_4: &str = "http://json-schema.org/draft-04/schema#";
const DRAFT_2020: &str = "https://json-schema.org/draft/2020-12/schema";

fn open(properties: Value) -> Value {
    json!({"type": "object", "properties": properties})
}

fn closed(properties: Value) -> Value {
    json!({"type": "object", "properties": properties, "additionalProperties": false})
}

fn typed(name: &str) -> Value {
    json!({"type": name})
}

#[test]
fn violations_name_the_field_and_quote_no_value() {
    let mut item = closed(json!({"price": {"minimum": 0}, "a/b": {"pattern": "^x"}, "0": false}));
    item["required"] = json!(["price"]);
    let schema = parse(
        Json,
        open(json!({
            "items": {"items": item},
            "owner": {"anyOf": [typed("null"), open(json!({"name": typed("string")}))]},
            "tags": {"uniqueItems": true, "items": {"enum": [1, {"a": [2]}]}},
        })),
    );
    for (body, field, reason) in [
        (r#"{"items":[{"price":1},{"price":-1}]}"#, "items[1].price", "the value is less than"),
        (r#"{"items":[{}]}"#, "items[0].price", "missing"),
        (r#"{"items":[{"price":1,"x":1}]}"#, "items[0].x", "does not allow"),
        (r#"{"items":[{"price":1,"0":1}]}"#, "items[0].0", "the value"),
        (r#"{"items":[{"price":1,"a/b":"y"}]}"#, "items[0].a/b", "the value does not match"),
        (r#"{"owner":{"name":1}}"#, "owner.name", "\"string\""),
        (r#"{"tags":[1,1.0]}"#, "tags", "non-unique"),
        (r#"{"tags":[{"a":[3]}]}"#, "tags[0]", "is not one of"),
        ("[]", "", "\"object\""),
        ("{} {}", "", "invalid JSON"),
        (r#"{"a":1,"\u0061":2}"#, "", "duplicate property \"a\""),
    ] {
        assert_invalid(&schema, body.as_bytes(), field, reason);
    }
    assert_eq!(schema.validate(br#"{"tags":[1,{"a":[2.0]}],"owner":null}"#), Ok(()));
}

#[test]
fn decoding_removes_only_white_space() {
    let body = b"{\n \"a b\": [ 1.50, \"\\\\\", \" \\\" \", 123456789012345678901 ]\r\n}";
    let json = parse(Json, true).json_of(body).expect("JSON");
    assert_eq!(json, r#"{"a b":[1.50,"\\"," \" ",123456789012345678901]}"#);
}

#[test]
fn schema_keyword_selects_the_draft() {
    let tuple = parse(Json, json!({"$schema": "urn:unknown", "items": [typed("null")]}));
    assert_invalid(&tuple, b"[1]", "[0]", "null");
    let prefix = parse(Json, json!({"$schema": DRAFT_2020, "prefixItems": [typed("null")]}));
    assert_invalid(&prefix, b"[1]", "[0]", "null");
    let old = parse(Json, json!({"$schema": DRAFT_4, "minimum": 1, "exclusiveMinimum": true}));
    assert_invalid(&old, b"1", "", "less than or equal");
    assert_eq!(parse(Json, json!({"format": "email"})).validate(b"\"x\""), Ok(()));
}

#[test]
fn invalid_schemas_are_refused() {
    for (schema, reason) in [
        (json!(1), "not of types"),
        (open(json!({"a": typed("text")})), "at /properties/a/type"),
        (json!({"$ref": "#/definitions/gone"}), "/definitions/gone"),
        (json!({"$ref": "gone.json"}), "not one of the schema's references: gone.json"),
        (json!({"pattern": "("}), "a pattern is invalid"),
        (json!({"pattern": "b+(?!a)"}), "look-around"),
        (json!({"$schema": DRAFT_2020, "$dynamicRef": "#a"}), "not supported"),
    ] {
        assert_refused(Json, schema, reason);
    }
}

#[test]
fn references_resolve_with_and_without_a_base_uri() {
    let address = json!({"definitions": {"home": open(json!({"zip": {"$ref": "zip.json"}}))}});
    let references = [
        reference("zip.json", typed("integer")),
        reference("address.json", address),
        reference("urn:example:name", typed("string")),
    ];
    let mut user = open(json!({
        "home": {"$ref": "address.json#/definitions/home"},
        "name": {"$ref": "urn:example:name"},
    }));
    for id in [None, Some("https://schemas.invalid/v1/user.json")] {
        user.as_object_mut().expect("an object").extend(id.map(|id| ("$id".into(), id.into())));
        let schema = Schema::parse(Json, &user.to_string(), &references).expect("a schema");
        assert_eq!(schema.validate(br#"{"home":{"zip":1},"name":""}"#), Ok(()));
        assert_invalid(&schema, br#"{"home":{"zip":""}}"#, "home.zip", "integer");
        assert_invalid(&schema, br#"{"name":1}"#, "name", "string");
    }
}

#[test]
fn change_in_a_reference_is_compared() {
    let with = |name| {
        let references = [reference("id.json", typed(name))];
        Schema::parse(Json, r#"{"items":{"$ref":"id.json"}}"#, &references).expect("a schema")
    };
    assert_eq!(can_read(&with("number"), &with("integer")), [""; 0]);
    assert_eq!(can_read(&with("integer"), &with("number")).len(), 1);
}

#[test]
fn urls_and_files_are_never_read() {
    let server = TcpListener::bind("127.0.0.1:0").expect("a port");
    server.set_nonblocking(true).expect("a listener");
    let url = format!("http://{}/a.json", server.local_addr().expect("an address"));
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, "true").expect("a schema in the file");
    for uri in [&url, &format!("file://{}", file.path().display())] {
        assert_refused(Json, json!({"$ref": uri}), "not one of the schema's references");
        assert_refused(Json, json!({"$id": uri, "items": {"$ref": "b.json"}}), "references");
    }
    parse(Json, json!({"$schema": url}));
    let accepted = server.accept().map(drop).map_err(|error| error.kind());
    assert_eq!(accepted, Err(ErrorKind::WouldBlock));
}

/// Asserts that each first schema reads the second, and that the reverse fails for the reason.
fn assert_widenings<const N: usize>(cases: [(Value, Value, &str); N]) {
    for (wide, narrow, reason) in cases {
        assert_reads(Json, &wide, &narrow, "");
        assert_reads(Json, narrow, wide, reason);
    }
}

#[test]
fn scalars_may_only_widen() {
    let old = json!({"$schema": DRAFT_4, "maximum": 5, "exclusiveMaximum": true});
    assert_widenings([
        (typed("number"), typed("integer"), "type number"),
        (json!({"type": ["string", "null"]}), typed("string"), "type null"),
        (json!({"enum": [1, 2]}), json!({"const": 1}), "lacks 2"),
        (typed("string"), json!({"enum": ["a"]}), "enum"),
        (json!({"minimum": 1}), json!({"exclusiveMinimum": 1}), "exclusiveMinimum"),
        (json!({"maximum": u64::MAX}), json!({"maximum": u64::MAX - 1}), "maximum"),
        (json!({"maximum": 5}), old, "exclusiveMaximum"),
        (json!({"multipleOf": 2}), json!({"multipleOf": 6}), "multipleOf"),
        (json!({"maxLength": 9}), json!({"maxLength": 8}), "maxLength"),
        (json!({}), json!({"minLength": 1}), "minLength"),
        (json!({}), json!({"pattern": "a"}), "pattern"),
        (json!({"title": "a"}), json!({"description": "b"}), ""),
    ]);
}

#[test]
fn content_model_decides_about_added_properties() {
    let a = || json!({"a": typed("string")});
    let rest = |schema| json!({"type": "object", "additionalProperties": schema});
    let mut partly_open = open(a());
    partly_open["additionalProperties"] = typed("string");
    let prefixed = json!({"type": "object", "patternProperties": {"^a": typed("string")}});
    let unevaluated =
        |a| json!({"$schema": DRAFT_2020, "properties": a, "unevaluatedProperties": false});
    assert_widenings([
        (open(json!({})), open(a()), "field \"a\": the reader restricts it"),
        (closed(a()), closed(json!({})), "field \"a\": the reader does not allow it"),
        (open(a()), closed(a()), "field \"*\""),
        (open(json!({"a": {}})), open(json!({})), ""),
        (partly_open, rest(typed("string")), ""),
        (rest(typed("number")), rest(typed("integer")), "type number"),
        (open(a()), prefixed, "field \"*\""),
        (unevaluated(a()), unevaluated(json!({})), "field \"a\""),
        (json!({}), json!({"required": ["a"]}), "field \"a\": the reader requires it"),
        (json!({}), json!({"dependencies": {"a": ["b"]}}), "dependentRequired"),
    ]);
    let mut defaulted = closed(json!({"a": {"default": 1}}));
    defaulted["required"] = json!(["a"]);
    assert_reads(Json, defaulted, closed(json!({})), "");
}

#[test]
fn arrays_and_combinators_may_only_widen() {
    let text = typed("string");
    let none = typed("null");
    let number = typed("number");
    let tuple = |items| json!({"items": items, "additionalItems": false});
    let tree = |name| open(json!({"value": typed(name), "children": {"items": {"$ref": "#"}}}));
    let optional = |name| json!({"oneOf": [none, open(json!({"a": typed(name)}))]});
    let overridden = json!({"$ref": "#/definitions/a", "type": "null", "definitions": {"a": {}}});
    assert_widenings([
        (json!({"items": number}), json!({"items": typed("integer")}), "field \"[]\""),
        (tuple(json!([text, none])), tuple(json!([text])), "field \"[1]\""),
        (json!({}), json!({"uniqueItems": true}), "uniqueItems"),
        (json!({"oneOf": [text, none, number]}), json!({"oneOf": [none, text]}), "oneOf"),
        (json!({"anyOf": [text, none]}), text.clone(), "type null"),
        (json!({"anyOf": [text, none]}), json!({"type": ["null", "string"]}), ""),
        (json!({"anyOf": [text, {}]}), json!({"oneOf": [text, {}]}), "oneOf"),
        (json!({"allOf": [text]}), json!({"allOf": [text, {"minLength": 1}]}), "minLength"),
        (json!({"not": none}), json!({"not": none, "minimum": 0}), "minimum"),
        (json!({}), json!({"if": text, "then": false}), "the reader's if"),
        (optional("number"), optional("integer"), "field \"a\""),
        (tree("number"), tree("integer"), "value\": the reader does not allow"),
        (overridden, none.clone(), "the reader restricts it"),
    ]);
}

#[test]
fn negations_and_conditions_on_parts_may_only_widen() {
    let least =
        |count| json!({"$schema": DRAFT_2020, "contains": typed("string"), "minContains": count});
    let most =
        |count| json!({"$schema": DRAFT_2020, "contains": typed("string"), "maxContains": count});
    let depends = |schemas| json!({"$schema": DRAFT_2020, "dependentSchemas": schemas});
    let needs = json!({"required": ["b"]});
    let names = |length| json!({"propertyNames": {"maxLength": length}});
    assert_widenings([
        (json!({"not": typed("integer")}), json!({"not": typed("number")}), "the reader's not"),
        (least(2), least(3), "contains"),
        (most(3), most(2), "contains"),
        (json!({"contains": typed("number")}), json!({"contains": typed("integer")}), "contains"),
        (depends(json!({"a": needs})), depends(json!({"a": needs, "c": needs})), "field \"c\""),
        (names(9), names(8), "propertyNames"),
    ]);
}

#[test]
fn optional_property_has_its_type_in_every_spelling() {
    let none = typed("null");
    let properties = json!({
        "a": {"anyOf": [{"type": "string", "format": "date-time"}, none]},
        "b": {"oneOf": [none, typed("integer")]},
        "c": {"anyOf": [{"allOf": [{"$ref": "#/definitions/c"}]}, {"const": null}]},
        "d": {"anyOf": [typed("string"), typed("integer"), none]},
        "e": {"oneOf": [{"type": "integer", "title": "io.debezium.time.Date"}, none]},
    });
    let definitions = json!({"c": typed("boolean")});
    let schema = parse(Json, json!({"properties": properties, "definitions": definitions}));
    let columns = schema.columns().expect("columns").columns;
    let types: Vec<_> = columns.iter().map(|column| column.sql_type.as_str()).collect();
    assert_eq!(types, ["timestamp with time zone", "bigint", "boolean", "json", "bigint"]);
    assert_eq!(
        columns[4].shape.as_ref().and_then(|shape| shape.notation()),
        Some(sprawl_schemas::Notation::Date)
    );
}

/// Every pair of the schemas below that is called compatible must be so for every sample.
#[test]
fn compatible_reader_accepts_what_the_writer_accepts() {
    let leaves = [
        json!(true),
        json!(false),
        typed("integer"),
        typed("number"),
        typed("string"),
        json!({"minimum": 1}),
        json!({"enum": [1, "a"]}),
        json!({"maxLength": 1}),
        json!({"required": ["a"]}),
    ];
    let mut schemas = leaves.to_vec();
    for leaf in &leaves {
        schemas.extend([
            open(json!({"a": leaf})),
            closed(json!({"a": leaf})),
            json!({"additionalProperties": leaf}),
            json!({"patternProperties": {"^a": leaf}, "additionalProperties": typed("integer")}),
            json!({"items": leaf}),
            json!({"items": [leaf], "additionalItems": typed("string")}),
            json!({"not": leaf}),
            json!({"contains": leaf}),
            json!({"propertyNames": leaf}),
            json!({"dependencies": {"a": leaf}}),
            json!({"anyOf": [leaf, typed("null")]}),
            json!({"allOf": [leaf, {"maximum": 1}]}),
        ]);
    }
    let scalars = [json!(null), json!(0), json!(1), json!(1.5), json!("a"), json!("ab"), json!({})];
    let samples = scalars.iter().flat_map(|v| {
        [json!(v), json!({"a": v}), json!({"ab": v}), json!({"b": v}), json!([v]), json!([1, v])]
    });
    let samples: Vec<_> = samples.map(|sample| sample.to_string()).collect();
    let schemas: Vec<_> = schemas.iter().map(|schema| parse(Json, schema)).collect();
    let mut compatible = 0;
    for writer in &schemas {
        let written: Vec<_> =
            samples.iter().filter(|s| writer.validate(s.as_bytes()).is_ok()).collect();
        for reader in schemas.iter().filter(|reader| can_read(reader, writer).is_empty()) {
            compatible += 1;
            for sample in &written {
                let outcome = reader.validate(sample.as_bytes());
                assert_eq!(outcome, Ok(()), "{} {} {sample}", reader.text(), writer.text());
            }
        }
    }
    assert!(compatible > 1000, "{compatible}");
}
