//! Requests are decoded in one place, which bounds their shape, and never into a JSON tree.

use super::source::{Source, words};
use super::{check_tree, count_violations};

/// The module that may decode JSON.
const DECODER: &str = "server/http/src/api/codec/decode";
/// APIs that decode JSON without going through that module.
const DECODERS: [&str; 7] = [
    "serde_json::from_",
    "serde_json::Deserializer",
    "serde_json::StreamDeserializer",
    "serde_json::de::",
    "serde_json::{",
    "axum::Json",
    "Json<",
];
/// Types that hold any JSON document, at many times its size.
const TREES: [&str; 3] = ["serde_json::Value", "serde_json::value::Value", "serde_json::Map"];

fn bounded_decoding(source: &Source) -> Vec<String> {
    let mut found = Vec::new();
    // These crates parse schemas and the data of outside systems, within limits of their own.
    let parsers = ["server/connectors/", "server/schemas/", "server/sql/"];
    if !source.is_server_library() || parsers.iter().any(|root| source.path.starts_with(root)) {
        return found;
    }
    let code = source.code.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
    for decoder in DECODERS.iter().filter(|_| !source.path.starts_with(DECODER)) {
        for (at, _) in code.match_indices(decoder) {
            found.push(
                source.violation(at, "decode requests with api::codec::decode, which bounds them"),
            );
        }
    }
    for at in TREES.iter().flat_map(|tree| words(code, tree)) {
        // OpenAPI annotations name the type only to describe "any JSON value".
        let line = code[..at].rsplit('\n').next().unwrap_or_default();
        if !line.contains("value_type =") && !line.contains("body =") {
            found.push(
                source.violation(at, "a JSON tree is far larger than its text; use a struct"),
            );
        }
    }
    found
}

#[test]
fn requests_are_decoded_within_bounds() {
    check_tree(bounded_decoding);
}

#[test]
fn detects_unbounded_decoding() {
    let count = |path, text| count_violations(bounded_decoding, path, text);
    let handler = "server/http/src/api/a.rs";
    let decoder = "server/http/src/api/codec/decode/mod.rs";
    assert_eq!(count(handler, "let a = serde_json::from_slice(body);"), 1);
    assert_eq!(count(decoder, "let a = serde_json::from_slice(body);"), 0);
    assert_eq!(count(handler, "fn f(body: Json<A>) {}"), 1);
    assert_eq!(count(handler, "use serde_json::{Value, json};"), 1);
    assert_eq!(count(decoder, "use serde_json::Value;"), 1);
    assert_eq!(count(handler, "#[schema(value_type = serde_json::Value)]"), 0);
    assert_eq!(count(handler, "#[cfg(test)]\nmod tests { use serde_json::Value; }"), 0);
    assert_eq!(count("server/ctl/src/a.rs", "use serde_json::Value;"), 0);
}
