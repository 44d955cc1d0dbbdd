//! Compiles a `.proto` file or a serialized descriptor, after checking what the libraries assume.

use std::collections::HashMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use prost::Message;
use prost_reflect::{DynamicMessage, FileDescriptor, ReflectMessage, Value};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto};
use protox::Compiler;
use protox::file::{File, FileResolver, GoogleFileResolver};

use super::{builtin, editions, prepare};
use crate::error::SchemaError;
use crate::limits::{DECLARATIONS_MAX, NAME_BYTES_MAX};
use crate::reference::Reference;

/// The file name of the schema itself, as in Confluent's registry.
const ROOT_NAME: &str = "default";
/// The levels of a descriptor: nested messages, then a field, its options and their values.
const DESCRIPTOR_DEPTH_MAX: usize = 36;
/// The brackets in the value of one option. The parser of values recurses without a limit.
const OPTION_BRACKETS_MAX: usize = 64;
/// The source positions of a file whose errors have a line number. The compiler searches all of
/// them for each error.
const POSITIONS_MAX: usize = 10_000;
/// The parts of one option's name.
const OPTION_NAME_PARTS_MAX: usize = 8;

pub(super) fn compile(text: &str, references: &[Reference]) -> Result<FileDescriptor, SchemaError> {
    let mut files = Files::default();
    for Reference { name, text } in references {
        if GoogleFileResolver::new().open_file(name).is_err() {
            files.add(name, text).map_err(|error| error.within("reference", name))?;
        }
    }
    files.add(ROOT_NAME, text)?;
    let mut compiler = Compiler::with_file_resolver(files);
    compiler.open_file(ROOT_NAME).map_err(describe)?;
    let file = compiler.descriptor_pool().get_file_by_name(ROOT_NAME);
    file.ok_or_else(|| SchemaError::new("the schema defines no file"))
}

/// Decodes a schema in base64. Every `.proto` statement has a character that base64 lacks.
pub(super) fn descriptor_bytes(text: &str) -> Option<Vec<u8>> {
    let bytes = BASE64_STANDARD.decode(text.trim()).ok();
    bytes.filter(|bytes| !bytes.is_empty())
}

/// The only files that an import can name, next to the built-in ones.
#[derive(Default)]
struct Files {
    by_name: HashMap<String, File>,
    declarations: usize,
}

impl FileResolver for Files {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        if let Some(file) = self.by_name.get(name) {
            Ok(file.clone())
        } else if let Some(source) = builtin::source(name) {
            File::from_source(name, &source)
        } else {
            GoogleFileResolver::new().open_file(name)
        }
    }
}

impl Files {
    fn add(&mut self, name: &str, text: &str) -> Result<(), SchemaError> {
        let file = match descriptor_bytes(text) {
            Some(bytes) => self.load_descriptor(name, &bytes)?,
            None => self.load_source(name, text)?,
        };
        let descriptor = file.file_descriptor_proto();
        for message in &descriptor.message_type {
            check_message(message)?;
        }
        descriptor.enum_type.iter().try_for_each(check_enum)?;
        if !matches!(descriptor.syntax.as_deref(), None | Some("proto2" | "proto3")) {
            return Err(SchemaError::new("the syntax must be proto2 or proto3"));
        }
        self.by_name.insert(name.to_owned(), file);
        Ok(())
    }

    fn load_source(&mut self, name: &str, text: &str) -> Result<File, SchemaError> {
        let edition = editions::replace_heading(text)?;
        let text = edition.as_deref().unwrap_or(text);
        let parsed = File::from_source(name, text)
            .or_else(|_| File::from_source(name, &prepare::widen_extension_numbers(text)))
            .map_err(describe);
        let mut file = FileDescriptorProto::from(parsed.map_err(|error| match edition {
            Some(_) => SchemaError::new(format_args!("{error}; an edition is read as proto3")),
            None => error,
        })?);
        let positions = file.source_code_info.take();
        let mut tree = file.transcode_to_dynamic();
        self.check_tree(&tree, 0, 0)?;
        if edition.is_some() {
            editions::replace_features(&mut tree)?;
        }
        prepare::prepare(&mut tree);
        let mut file: FileDescriptorProto = tree.transcode_to().map_err(SchemaError::new)?;
        file.source_code_info = positions.filter(|info| info.location.len() <= POSITIONS_MAX);
        Ok(File::from_file_descriptor_proto(file))
    }

    fn load_descriptor(&mut self, name: &str, bytes: &[u8]) -> Result<File, SchemaError> {
        let invalid = |error: prost::DecodeError| {
            SchemaError::new(format_args!(
                "the schema is not a .proto file or a descriptor: {error}"
            ))
        };
        // Unlike the generated type, a dynamic message keeps custom options.
        let file_type = FileDescriptorProto::default().descriptor();
        let mut file = DynamicMessage::decode(file_type, bytes).map_err(invalid)?;
        file.clear_field_by_name("source_code_info");
        file.set_field_by_name("name", Value::String(ROOT_NAME.to_owned()));
        self.check_tree(&file, 0, 0)?;
        if editions::replace_syntax(&mut file)? {
            editions::replace_features(&mut file)?;
        }
        file.set_field_by_name("name", Value::String(name.to_owned()));
        File::decode_file_descriptor_proto(file.encode_to_vec().as_slice()).map_err(invalid)
    }

    /// Checks the size, the names and the options of a descriptor. `prefix` is the size of the
    /// enclosing names.
    fn check_tree(
        &mut self,
        node: &DynamicMessage,
        mut prefix: usize,
        depth: usize,
    ) -> Result<(), SchemaError> {
        self.declarations += 1;
        if self.declarations > DECLARATIONS_MAX || depth > DESCRIPTOR_DEPTH_MAX {
            return Err(SchemaError::new(format_args!(
                "the schema has more than {DECLARATIONS_MAX} declarations or is nested too deeply"
            )));
        }
        let kind = node.descriptor();
        if kind.name() == "UninterpretedOption" {
            return check_option(node);
        }
        let key = if depth == 0 { "package" } else { "name" };
        if let Some(Value::String(name)) = node.get_field_by_name(key).as_deref() {
            prefix += name.len() + 1;
            check_name(name, prefix, depth == 0)?;
        }
        for (_, value) in node.fields() {
            let values = value.as_list().unwrap_or(std::slice::from_ref(value));
            for child in values.iter().filter_map(Value::as_message) {
                self.check_tree(child, prefix, depth + 1)?;
            }
        }
        Ok(())
    }
}

fn check_name(name: &str, full_size: usize, is_package: bool) -> Result<(), SchemaError> {
    let is_identifier = |part: &str| {
        part.starts_with(|c: char| !c.is_ascii_digit())
            && part.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    if full_size > NAME_BYTES_MAX {
        Err(SchemaError::new(format_args!("a full name is longer than {NAME_BYTES_MAX} bytes")))
    } else if is_identifier(name)
        || is_package && (name.is_empty() || name.split('.').all(is_identifier))
    {
        Ok(())
    } else {
        Err(SchemaError::new(format_args!("invalid name {name:?}")))
    }
}

fn check_option(option: &DynamicMessage) -> Result<(), SchemaError> {
    let option: prost_types::UninterpretedOption =
        option.transcode_to().map_err(SchemaError::new)?;
    let brackets = option.aggregate_value().matches(['{', '<', '[']).count();
    if brackets > OPTION_BRACKETS_MAX || !(1..=OPTION_NAME_PARTS_MAX).contains(&option.name.len()) {
        return Err(SchemaError::new(format_args!(
            "an option may have {OPTION_NAME_PARTS_MAX} parts in its name \
             and {OPTION_BRACKETS_MAX} opening brackets in its value"
        )));
    }
    Ok(())
}

/// Checks the structure that `prost-reflect` relies on without checking it.
fn check_message(message: &DescriptorProto) -> Result<(), SchemaError> {
    let fail = |reason: &str| Err(SchemaError::new(reason).within("message", message.name()));
    let is_entry = message.options.as_ref().is_some_and(|options| {
        let mut names = options.uninterpreted_option.iter().flat_map(|option| &option.name);
        options.map_entry() || names.any(|name| name.name_part == "map_entry")
    });
    let is_pair = matches!(&message.field[..], [key, value]
    if (key.number(), value.number()) == (1, 2)
        && key.label() != Label::Repeated
        && value.label() != Label::Repeated
        && key.type_name.is_none()
        && !matches!(
            key.r#type(),
            Type::Float | Type::Double | Type::Bytes | Type::Message | Type::Group | Type::Enum
        ));
    if is_entry && !is_pair {
        return fail("a map entry must have an integer or string key = 1 and a value = 2");
    }
    let reserved = message.reserved_range.iter().map(|r| (r.start(), r.end().saturating_sub(1)));
    let extensions = message.extension_range.iter().map(|r| (r.start(), r.end().saturating_sub(1)));
    if overlap(reserved.chain(extensions)) {
        return fail("ranges of reserved or extension numbers overlap");
    }
    message.enum_type.iter().try_for_each(check_enum)?;
    message.nested_type.iter().try_for_each(check_message)
}

fn check_enum(enumeration: &EnumDescriptorProto) -> Result<(), SchemaError> {
    let reason = if enumeration.value.is_empty() {
        "there are no values"
    } else if overlap(enumeration.reserved_range.iter().map(|r| (r.start(), r.end()))) {
        "ranges of reserved numbers overlap"
    } else {
        return Ok(());
    };
    Err(SchemaError::new(reason).within("enum", enumeration.name()))
}

/// Tells whether inclusive ranges overlap. The compiler keeps an error for each pair of a number
/// and a range that holds it.
fn overlap(ranges: impl Iterator<Item = (i32, i32)>) -> bool {
    let mut ranges: Vec<_> = ranges.collect();
    ranges.sort_unstable();
    ranges.windows(2).any(|pair| pair[1].0 <= pair[0].1)
}

/// Converts an error of the compiler. Only its `Debug` form has the line and the column.
fn describe(error: protox::Error) -> SchemaError {
    let text = format!("{error:?}");
    let text =
        text.strip_prefix(ROOT_NAME).and_then(|rest| rest.strip_prefix(':')).unwrap_or(&text);
    SchemaError::new(text.trim_start())
}
