//! Schemas and messages that are built to exhaust the stack, the memory or the CPU.

use std::{fs, panic, thread};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Map, Value, json};
use sprawl_schemas::Format::{self, Avro, Json, Protobuf};
use sprawl_schemas::{MESSAGE_DEPTH_MAX, REFERENCES_MAX, SCHEMA_BYTES_MAX, Schema, can_read};

use crate::fixtures::*;

/// Leaves a quarter of a 2 MiB stack to the caller.
const STACK_BYTES: usize = 1536 << 10;
const PEAK_KIB_MAX: usize = 256 << 10;

/// Runs a test on a small stack, and then checks the peak memory of the process.
fn bounded(test: fn()) {
    let thread = thread::Builder::new().stack_size(STACK_BYTES).spawn(test).expect("a thread");
    thread.join().unwrap_or_else(|payload| panic::resume_unwind(payload));
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    for line in status.lines().filter(|line| line.starts_with("VmHWM")) {
        let peak = line.split_whitespace().find_map(|word| word.parse::<usize>().ok());
        assert!(peak.is_some_and(|peak| peak < PEAK_KIB_MAX), "{line}");
    }
}

fn nest(open: &str, center: &str, close: &str, depth: usize) -> String {
    format!("{}{center}{}", open.repeat(depth), close.repeat(depth))
}

/// Returns a schema with the definitions 0 to `length`. `link` receives a `$ref` to the next one.
fn chain(length: usize, last: Value, link: impl Fn(Value) -> Value) -> Value {
    let next = |index: usize| json!({"$ref": format!("#/definitions/{}", index + 1)});
    let mut definitions: Map<_, _> = (0..length).map(|i| (i.to_string(), link(next(i)))).collect();
    definitions.insert(length.to_string(), last);
    json!({"$ref": "#/definitions/0", "definitions": definitions})
}

/// Returns a union of records, in which each record has `width` fields of the one before.
fn avro_tower(height: usize, width: usize, base: &str) -> Value {
    let record = |level: usize| {
        let kind = if level == 0 { base.to_owned() } else { format!("R{}", level - 1) };
        let fields = (0..width).map(|index| json!({"name": format!("f{index}"), "type": kind}));
        json!({"type": "record", "name": format!("R{level}"), "fields": fields.collect::<Value>()})
    };
    (0..height).map(record).collect()
}

#[test]
fn oversized_input_is_refused() {
    for format in Format::ALL {
        assert_refused(format, " ".repeat(SCHEMA_BYTES_MAX + 1), "larger than");
        let references = vec![reference("a", "{}"); REFERENCES_MAX + 1];
        let error = Schema::parse(format, "{}", &references).expect_err("too many");
        assert!(error.message.contains("references"), "{error}");
    }
}

#[test]
fn deep_and_wide_schemas_are_refused() {
    bounded(|| {
        let arrays = |depth| nest(r#"{"type":"array","items":"#, "\"int\"", "}", depth);
        assert_refused(Avro, arrays(10_000), "recursion limit");
        parse(Avro, arrays(120));
        assert_refused(Avro, avro_tower(100, 300, "int"), "more than 20000");
        let long_name = json!({"type": "fixed", "name": "n".repeat(600), "size": 1});
        assert_refused(Avro, long_name, "longer than");
        assert_refused(Json, nest(r#"{"items":"#, "{}", "}", 10_000), "recursion limit");
        assert_refused(Json, json!({"items": vec![true; 30_000]}), "more than 20000");
        assert_refused(Protobuf, nest("message M {", "", "}", 10_000), "recursion limit");
        assert_refused(Protobuf, format!("package {};", "p".repeat(600)), "longer than");
        let ranges = format!("message M {{ {} }}", "reserved 1 to 9000;".repeat(9000));
        assert_refused(Protobuf, ranges, "overlap");
        let clashes = format!("message M {{ {} }}", "int32 a = 1;".repeat(9000));
        assert_refused(Protobuf, proto3(clashes), "conflicts with field 'a'");
        let value = nest("{a:", "1", "}", 100_000);
        assert_refused(Protobuf, format!("option (a) = {value};"), "opening brackets");
        assert_refused(Protobuf, format!("option (a){} = 1;", ".a".repeat(5_000)), "parts");
        let nested = (0..5000).fold(Vec::new(), |inner, _| delimited(3, &inner));
        assert_refused(Protobuf, BASE64_STANDARD.encode(delimited(4, &nested)), "recursion limit");
        let wide = delimited(4, b"\n\x01M").repeat(150_000);
        assert_refused(Protobuf, BASE64_STANDARD.encode(wide), "more than 20000");
    });
}

#[test]
fn avro_lengths_and_empty_values_are_bounded() {
    bounded(|| {
        let huge = long(i64::MAX);
        assert_invalid(&parse(Avro, json!("string")), &huge, "", "ends before");
        let fixed = json!({"type": "fixed", "name": "F", "size": u64::MAX});
        assert_invalid(&parse(Avro, fixed), &[0], "", "ends before");
        let nulls = parse(Avro, json!({"type": "array", "items": "null"}));
        assert_invalid(&nulls, &huge, "*", "too many values");
        assert_invalid(&nulls, &[long(i64::MIN), long(0)].concat(), "*", "too many values");
        assert_eq!(decoded(&nulls, &[4, 0]), json!([null, null]));
        assert_invalid(&nulls, &[0xff; 20], "", "64 bits");
        // The last record holds 10^50 nulls.
        assert_invalid(&parse(Avro, avro_tower(50, 10, "null")), &long(49), "*", "too many values");
    });
}

#[test]
fn avro_recursion_is_bounded() {
    bounded(|| {
        let list =
            |next| json!({"type": "record", "name": "L", "fields": [{"name": "n", "type": next}]});
        assert_invalid(&parse(Avro, list(json!("L"))), &[], "*", "nested deeper");
        let schema = parse(Avro, list(json!(["null", "L"])));
        let body = |depth: usize| [vec![2; depth - 1], vec![0]].concat();
        assert!(decoded(&schema, &body(MESSAGE_DEPTH_MAX)).is_object());
        assert_invalid(&schema, &body(MESSAGE_DEPTH_MAX + 1), "*", "nested deeper");
        assert_reads(Avro, avro_tower(500, 9, "long"), avro_tower(500, 9, "int"), "");
    });
}

#[test]
fn json_output_is_proportional_to_the_message() {
    bounded(|| {
        let fields = (1..1000).map(|number| format!("int32 long_field_name_{number} = {number};"));
        let text = format!(
            "message L {{ repeated W w = 1; }} message W {{ {} }}",
            fields.collect::<String>()
        );
        let schema = parse(Protobuf, proto3(text));
        let body = [vec![0], delimited(1, &[]).repeat(1000)].concat();
        assert_eq!(schema.validate(&body), Ok(()));
        assert!(schema.json_of(&body).expect_err("too large").message.contains("as JSON"));
    });
}

#[test]
fn protobuf_recursion_and_lengths_are_bounded() {
    bounded(|| {
        let schema = parse(Protobuf, proto3("message M { repeated M m = 1; }"));
        let body = |depth| [vec![0], (1..depth).fold(Vec::new(), |m, _| delimited(1, &m))].concat();
        assert!(decoded(&schema, &body(50)).is_object());
        assert_invalid(&schema, &body(51), "*", "nested deeper");
        assert_invalid(&schema, &[vec![0], vec![19; 1 << 20]].concat(), "", "nested deeper");
        assert_invalid(&schema, &[vec![0, 10], varint(u64::MAX)].concat(), "m[0]", "ends before");
        assert_invalid(&schema, &long(i64::MAX), "", "ends before");
    });
}

#[test]
fn ref_loops_and_fan_out_are_refused() {
    bounded(|| {
        assert_refused(Json, json!({"$ref": "#"}), "loop");
        assert_refused(Json, json!({"not": {"anyOf": [{"$ref": "#"}]}}), "loop");
        assert_refused(Json, chain(5000, json!({}), |next| next), "loop");
        let tenfold = |next| json!({"allOf": vec![next; 10]});
        assert_refused(Json, chain(10, json!({}), tenfold), "apply to the same value");
        let endless = [reference("a.json", json!({"items": {"$ref": "x/a.json"}}))];
        let error = Schema::parse(Json, r#"{"$ref":"a.json"}"#, &endless).expect_err("endless");
        assert!(error.message.contains("too many URIs"), "{error}");
    });
}

#[test]
fn long_schemas_compile_compare_and_drop() {
    bounded(|| {
        let deep = |next| (0..100).fold(next, |items, _| json!({"items": items}));
        let with = |name| parse(Json, chain(40, json!({"type": name}), deep));
        let reader = with("number");
        let writer = with("integer");
        assert_eq!(reader.validate(nest("[", "", "]", MESSAGE_DEPTH_MAX).as_bytes()), Ok(()));
        assert_eq!(can_read(&reader, &reader), [""; 0]);
        assert_eq!(can_read(&reader, &writer), ["the schemas are too complex to compare"]);
        let branching = |next| json!({"anyOf": vec![json!({"items": next}); 4]});
        let with = |name| parse(Json, chain(30, json!({"type": name}), branching));
        assert_eq!(can_read(&with("null"), &with("string")).len(), 1);
    });
}

#[test]
fn json_depth_is_bounded() {
    bounded(|| {
        let arrays = |center, depth| nest("[", center, "]", depth).into_bytes();
        let tree = parse(
            Json,
            json!({"anyOf": [{"type": "null"}, {"type": "array", "items": {"$ref": "#"}}]}),
        );
        assert_eq!(tree.validate(&arrays("null", MESSAGE_DEPTH_MAX)), Ok(()));
        assert_invalid(&tree, &arrays("1", MESSAGE_DEPTH_MAX), "*", "");
        assert_invalid(&tree, &arrays("", 500_000), "", "nested deeper");
        let last = json!({"type": "array", "items": {"$ref": "#/definitions/0"}});
        let padded = parse(Json, chain(14, last, |next| json!({"oneOf": [false, next]})));
        assert_invalid(&padded, &arrays("1", MESSAGE_DEPTH_MAX), "*", "");
    });
}

#[test]
fn json_work_and_errors_are_bounded() {
    bounded(|| {
        let numbers = json!(vec![0; 50_000]).to_string();
        let rereading = parse(Json, json!({"allOf": vec![json!({"items": {"minimum": 0}}); 5000]}));
        assert_invalid(&rereading, numbers.as_bytes(), "", "too many steps");
        let failing = parse(Json, json!({"anyOf": vec![json!({"items": {"type": "null"}}); 50]}));
        assert_invalid(&failing, numbers.as_bytes(), "", "does not match");
        let doubling = json!({"type": "array", "oneOf": vec![json!({"items": {"$ref": "#"}}); 2]});
        assert_invalid(&parse(Json, doubling), nest("[", "1", "]", 60).as_bytes(), "*", "");
    });
}

#[test]
fn patterns_are_bounded() {
    bounded(|| {
        let text = json!("a".repeat(200_000) + "!").to_string();
        let nested = parse(Json, json!({"pattern": "^(a+)+$"}));
        assert_invalid(&nested, text.as_bytes(), "", "does not match");
        let wide = parse(Json, json!({"pattern": "a[ab]{2000}c"}));
        assert_invalid(&wide, text.as_bytes(), "", "too many steps");
        assert_refused(Json, json!({"pattern": "((a{1000}){1000}){1000}"}), "states");
        assert_refused(Json, json!({"pattern": "^(a*)*\\1$"}), "backreference");
    });
}

#[test]
fn large_ordinary_message_is_within_the_limits() {
    bounded(|| {
        let name = json!({"type": "string", "pattern": "^[a-z]{1,1000}$"});
        let item = json!({"properties": {"name": name}, "required": ["name"]});
        let schema = parse(Json, json!({"items": {"oneOf": [{"type": "null"}, item]}}));
        let body = json!(vec![json!({"name": "a".repeat(40)}); 20_000]).to_string();
        assert_eq!(schema.json_of(body.as_bytes()), Ok(body));
    });
}

#[test]
fn options_cannot_multiply_a_long_name() {
    bounded(|| {
        let name = "n".repeat(400);
        let text = format!(
            "import 'google/protobuf/descriptor.proto';
            extend google.protobuf.FileOptions {{ repeated int32 {name} = 5000; }}"
        );
        let schema = parse(Protobuf, proto3(text));
        let file = BASE64_STANDARD.decode(schema.serialized().expect("Protobuf")).expect("base64");
        let options = delimited(8, &delimited(5000, &vec![1; 300_000]));
        assert_refused(Protobuf, BASE64_STANDARD.encode([file, options].concat()), "as text");
    });
}
