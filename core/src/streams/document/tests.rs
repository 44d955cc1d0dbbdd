//! Tags survive every form of a document, whatever its JSON looks like.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;

/// A value with the branches of its parts.
#[derive(Clone, Debug)]
enum Tree {
    Scalar(&'static str),
    Array(Vec<Branched>),
    Object(Vec<(&'static str, Branched)>),
}

type Branched = (Option<&'static str>, Tree);

fn write((branch, tree): &Branched, out: &mut DocumentWriter) {
    let start = out.position();
    match tree {
        Tree::Scalar(json) => out.text().extend(json.bytes()),
        Tree::Array(items) => {
            out.text().push(b'[');
            for (index, item) in items.iter().enumerate() {
                out.text().extend((index > 0).then_some(b','));
                write(item, out);
            }
            out.text().push(b']');
        }
        Tree::Object(members) => {
            out.text().push(b'{');
            for (index, (name, value)) in members.iter().enumerate() {
                out.text().extend((index > 0).then_some(b','));
                out.text().extend(format!("\"{name}\":").bytes());
                write(value, out);
            }
            out.text().push(b'}');
        }
    }
    if let Some(name) = branch {
        out.tag(start, Tag::Branch((*name).to_owned()));
    }
}

fn writer_of(value: &Branched) -> DocumentWriter {
    let mut out = DocumentWriter::default();
    write(value, &mut out);
    out
}

/// Many of these values look like wrappers.
fn values() -> impl Strategy<Value = Branched> {
    let branch = || prop::option::weighted(0.3, prop::sample::select(&["long", "shop.E"][..]));
    let scalars = &["5", "-0.5", "true", r#""long""#, r#""é \"},{\"@value\":""#][..];
    let names = &["@branch", "@value", "@value2", "a"][..];
    let leaf = (branch(), prop::sample::select(scalars).prop_map(Tree::Scalar));
    leaf.prop_recursive(4, 24, 3, move |inner| {
        let member = (prop::sample::select(names), inner.clone());
        let look_alike = inner.clone().prop_map(|value| {
            Tree::Object(vec![("@branch", (None, Tree::Scalar(r#""long""#))), ("@value", value)])
        });
        let tree = prop_oneof![
            prop::collection::vec(inner, 0..3).prop_map(Tree::Array),
            prop::collection::vec(member, 0..3).prop_map(Tree::Object),
            look_alike,
        ];
        (branch(), tree)
    })
}

proptest! {
    #[test]
    fn message_of_a_packed_row_is_read_as_the_same_document(value in values()) {
        let row = (None, Tree::Object(vec![("v", value)]));
        let writer = writer_of(&row);
        let bytes_max = writer.bytes();
        let (payload, headers) = row_message(writer.pack().into());
        prop_assert!(payload.len() <= bytes_max);
        let json = str::from_utf8(&payload).expect("JSON is UTF-8");
        prop_assert_eq!(Document::of_payload(json, &headers), writer_of(&row).finish());
    }

    #[test]
    fn item_has_the_tags_that_it_was_written_with(items in prop::collection::vec(values(), 0..4)) {
        let array = writer_of(&(None, Tree::Array(items.clone()))).finish();
        let found = array.root().items().expect("an array").into_iter().map(Document::from);
        let written = items.iter().map(|item| writer_of(item).finish());
        prop_assert_eq!(found.collect::<Vec<_>>(), written.collect::<Vec<_>>());
    }
}

#[test]
fn payload_has_wrappers_only_if_its_header_says_so() {
    let json = r#"{"n":{"@branch":"long","@value":5}}"#;
    assert_eq!(Document::of_payload(json, &[]), Document::plain(json));
    let headers = [(BRANCH_HEADER.to_owned(), Some(Bytes::from(BRANCH_VALUE)))];
    let document = Document::of_payload(json, &headers);
    assert_eq!(document.json(), r#"{"n":5}"#);
    assert_eq!(document.root().explicit_json(), json);
    for other in [r#"{"@branch":"long","@value":5,"more":1}"#, r#"{"@branch":"a","@value":"#] {
        assert_eq!(Document::of_payload(other, &headers), Document::plain(other));
    }
}

#[test]
fn json_null_is_listed_in_a_header() {
    let headers = [(JSON_NULLS_HEADER.to_owned(), Some(Bytes::from(r#"["b","c"]"#)))];
    let document =
        Document::plain("{\"a\": null,\n\"b\": null, \"c\": 1}").with_json_nulls(&headers);
    let (payload, written) = document.root().to_message();
    assert_eq!(payload, r#"{"a":null,"b":null,"c":1}"#);
    assert_eq!(written, [(JSON_NULLS_HEADER.to_owned(), Some(Bytes::from(r#"["b"]"#)))]);
}
