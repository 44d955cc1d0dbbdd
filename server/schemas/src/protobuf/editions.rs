//! Rewrites a file of an edition as the `proto3` file that has the same encoding and presence,
//! because the compiler knows no editions. Features that only `proto2` has are refused.

use std::collections::BTreeMap;

use prost_reflect::{DynamicMessage, ReflectMessage, Value};
use prost_types::field_descriptor_proto::Label;
use prost_types::{FieldDescriptorProto, OneofDescriptorProto, UninterpretedOption};

use super::prepare::{children, list};
use crate::error::SchemaError;

/// The supported editions, with their numbers in a descriptor.
const EDITIONS: [(&str, i32); 2] = [("2023", 1000), ("2024", 1001)];
const PROTO2_FEATURES: [&str; 4] = ["LEGACY_REQUIRED", "DELIMITED", "CLOSED", "NONE"];

/// Returns the text with `syntax = "proto3"` in place of its edition, if it has one.
pub(super) fn replace_heading(text: &str) -> Result<Option<String>, SchemaError> {
    let mut rest = text.trim_start();
    while let Some((_, after)) = [("//", "\n"), ("/*", "*/")]
        .iter()
        .find_map(|(open, close)| rest.strip_prefix(*open)?.split_once(*close))
    {
        rest = after.trim_start();
    }
    let Some((value, body)) = rest.strip_prefix("edition").and_then(|one| one.split_once(';'))
    else {
        return Ok(None);
    };
    let year = value.trim_matches(|c: char| c.is_whitespace() || matches!(c, '=' | '"' | '\''));
    EDITIONS.iter().find(|(known, _)| *known == year).ok_or_else(unknown_edition)?;
    Ok(Some(format!("{}syntax = \"proto3\";{body}", &text[..text.len() - rest.len()])))
}

/// Does the same for a descriptor. Returns whether it had an edition.
pub(super) fn replace_syntax(file: &mut DynamicMessage) -> Result<bool, SchemaError> {
    if file.get_field_by_name("syntax").is_none_or(|one| one.as_str() != Some("editions")) {
        return Ok(false);
    }
    let number = file.take_field_by_name("edition").and_then(|one| one.as_enum_number());
    EDITIONS.iter().find(|(_, known)| Some(*known) == number).ok_or_else(unknown_edition)?;
    file.set_field_by_name("syntax", Value::String("proto3".to_owned()));
    Ok(true)
}

/// Replaces the features of a file, whose depth is already checked.
pub(super) fn replace_features(file: &mut DynamicMessage) -> Result<(), SchemaError> {
    rewrite(file, true)
}

fn rewrite(node: &mut DynamicMessage, inherited: bool) -> Result<(), SchemaError> {
    let is_explicit = take_features(node)?.unwrap_or(inherited);
    for name in ["message_type", "nested_type", "enum_type", "extension", "oneof_decl"] {
        children(node, name).try_for_each(|child| rewrite(child, is_explicit))?;
    }
    let is_map_entry = children(node, "options").any(|one| one.has_field_by_name("map_entry"));
    let declared = children(node, "oneof_decl").count();
    let mut oneofs = Vec::new();
    for field in children(node, "field") {
        let is_explicit = take_features(field)?.unwrap_or(is_explicit);
        let plain: FieldDescriptorProto = field.transcode_to().map_err(SchemaError::new)?;
        if plain.default_value.is_some() {
            return Err(needs_proto2("a default value").within("field", plain.name()));
        }
        let is_single = plain.label() != Label::Repeated && plain.oneof_index.is_none();
        if is_explicit && is_single && !is_map_entry {
            let index = i32::try_from(declared + oneofs.len()).map_err(SchemaError::new)?;
            field.set_field_by_name("proto3_optional", Value::Bool(true));
            field.set_field_by_name("oneof_index", Value::I32(index));
            let name = Some(format!("_{}", plain.name()));
            let oneof = OneofDescriptorProto { name, options: None };
            oneofs.push(Value::Message(oneof.transcode_to_dynamic()));
        }
    }
    if let Some(declared) = list(node, "oneof_decl") {
        declared.extend(oneofs);
    }
    Ok(())
}

/// Removes a declaration's features, and returns whether they make presence explicit. The others do
/// not matter to a reader, which accepts both encodings of a repeated field.
fn take_features(node: &mut DynamicMessage) -> Result<Option<bool>, SchemaError> {
    let Some(options) = children(node, "options").next() else { return Ok(None) };
    let mut found = BTreeMap::<String, String>::new();
    if let Some(Value::Message(set)) = options.take_field_by_name("features") {
        found.extend(set.fields().filter_map(|(field, value)| {
            let symbol = field.kind().as_enum()?.get_value(value.as_enum_number()?)?;
            Some((field.name().to_owned(), symbol.name().to_owned()))
        }));
    }
    if let Some(written) = list(options, "uninterpreted_option") {
        written.retain(|option| {
            let option = option.as_message().and_then(|one| one.transcode_to().ok());
            let option: UninterpretedOption = option.unwrap_or_default();
            let [first, rest @ ..] = &option.name[..] else { return true };
            if first.is_extension || first.name_part != "features" {
                return true;
            }
            let words = option.aggregate_value().split([' ', ':', ',', ';']);
            let words = rest.iter().map(|part| part.name_part.as_str()).chain(words);
            let words = words.chain([option.identifier_value()]).filter(|word| !word.is_empty());
            let words: Vec<_> = words.collect();
            found.extend(words.windows(2).map(|pair| (pair[0].to_owned(), pair[1].to_owned())));
            false
        });
    }
    if let Some((name, value)) = found.iter().find(|one| PROTO2_FEATURES.contains(&one.1.as_str()))
    {
        return Err(needs_proto2(&format!("features.{name} = {value}")));
    }
    match found.get("field_presence").map(String::as_str) {
        None => Ok(None),
        Some("EXPLICIT") => Ok(Some(true)),
        Some("IMPLICIT") => Ok(Some(false)),
        Some(_) => Err(SchemaError::new("features.field_presence must be EXPLICIT or IMPLICIT")),
    }
}

fn needs_proto2(what: &str) -> SchemaError {
    SchemaError::new(format_args!("{what} is not supported in an edition; use the syntax proto2"))
}

fn unknown_edition() -> SchemaError {
    SchemaError::new("the edition must be 2023 or 2024")
}
