//! Prints a compiled file. A `.proto` file and its serialized descriptor print the same.

use std::collections::{HashMap, HashSet};

use prost::Message;
use prost_reflect::{
    DynamicMessage, EnumDescriptor, ExtensionDescriptor, FieldDescriptor, FileDescriptor,
    MessageDescriptor, ReflectMessage, ServiceDescriptor, Syntax,
};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{FieldDescriptorProto, FileDescriptorProto};

use super::options::{ValuePrinter, quote};
use crate::error::SchemaError;

/// Encodes the file as a `FileDescriptorProto`, without comments and source positions.
pub(super) fn descriptor(file: &FileDescriptor) -> Result<Vec<u8>, SchemaError> {
    let file_type = FileDescriptorProto::default().descriptor();
    let mut descriptor = DynamicMessage::decode(file_type, file.encode_to_vec().as_slice())
        .map_err(SchemaError::new)?;
    descriptor.clear_field_by_name("source_code_info");
    Ok(descriptor.encode_to_vec())
}

/// Prints the file as a `.proto` file.
pub(super) fn source(file: &FileDescriptor) -> Result<String, SchemaError> {
    let mut printer = Printer {
        text: String::new(),
        depth: 0,
        syntax: file.syntax(),
        values: ValuePrinter::default(),
    };
    let version = if file.syntax() == Syntax::Proto3 { 3 } else { 2 };
    printer.line(&format!("syntax = \"proto{version}\";"));
    if !file.package_name().is_empty() {
        printer.line(&format!("package {};", file.package_name()));
    }
    let declaration = file.file_descriptor_proto();
    let public: HashSet<_> = declaration.public_dependency.iter().collect();
    for (index, name) in (0..).zip(&declaration.dependency) {
        let modifier = if public.contains(&index) { "public " } else { "" };
        printer.line(&format!("import {modifier}{};", quote(name.as_bytes())));
    }
    printer.options(&file.options());
    for message in file.messages() {
        printer.line("");
        printer.message(&message);
    }
    for enumeration in file.enums() {
        printer.line("");
        printer.enumeration(&enumeration);
    }
    file.extensions().for_each(|extension| printer.extension(&extension));
    file.services().for_each(|service| printer.service(&service));
    printer.values.check_size()?;
    Ok(printer.text)
}

struct Printer {
    text: String,
    depth: usize,
    syntax: Syntax,
    values: ValuePrinter,
}

/// The nested messages of a message that are not printed yet, in reverse order.
///
/// Message indexes depend on this order, and maps and groups declare nested messages too. So a map
/// or a group is printed after the messages that precede its own.
struct NestedMessages(Vec<MessageDescriptor>);

impl Printer {
    fn message(&mut self, message: &MessageDescriptor) {
        self.open(&format!("message {}", message.name()));
        self.body(message);
    }

    fn body(&mut self, message: &MessageDescriptor) {
        self.options(&message.options());
        let declaration = message.descriptor_proto();
        let mut nested = NestedMessages(message.child_messages().collect());
        nested.0.reverse();
        let declared = declaration.field.iter();
        let fields: Vec<_> = declared.flat_map(|f| message.get_field_by_name(f.name())).collect();
        let oneof_of = |field: &FieldDescriptor| {
            let declaration = field.field_descriptor_proto();
            if declaration.proto3_optional() { None } else { declaration.oneof_index }
        };
        let mut members: HashMap<_, Vec<_>> = HashMap::new();
        for field in &fields {
            members.entry(oneof_of(field)).or_default().push(field);
        }
        for field in &fields {
            let oneof = if oneof_of(field).is_some() { field.containing_oneof() } else { None };
            let Some(oneof) = oneof else {
                let inline = self.make_room(field, &mut nested);
                self.field(field, inline, false);
                continue;
            };
            let Some(members) = members.remove(&oneof_of(field)) else {
                continue;
            };
            let inline: Vec<_> = members.iter().map(|f| self.make_room(f, &mut nested)).collect();
            self.open(&format!("oneof {}", oneof.name()));
            self.options(&oneof.options());
            for (member, inline) in members.into_iter().zip(inline) {
                self.field(member, inline, true);
            }
            self.close();
        }
        nested.0.iter().rev().for_each(|child| self.message(child));
        message.child_enums().for_each(|child| self.enumeration(&child));
        message.child_extensions().for_each(|child| self.extension(&child));
        let inclusive = |start: i32, end: i32| range(start, end.saturating_sub(1));
        for numbers in &declaration.extension_range {
            self.line(&format!("extensions {};", inclusive(numbers.start(), numbers.end())));
        }
        for numbers in &declaration.reserved_range {
            self.line(&format!("reserved {};", inclusive(numbers.start(), numbers.end())));
        }
        self.reserved_names(&declaration.reserved_name);
        self.close();
    }

    /// Prints the nested messages before the one that a map or a group declares, and returns it.
    fn make_room(
        &mut self,
        field: &FieldDescriptor,
        nested: &mut NestedMessages,
    ) -> Option<MessageDescriptor> {
        let kind = field.kind();
        let inline = kind.as_message()?;
        if !field.is_map() && !field.is_group() {
            return None;
        }
        let position = nested.0.iter().rposition(|child| child == inline)?;
        for earlier in nested.0.split_off(position + 1).iter().rev() {
            self.message(earlier);
        }
        nested.0.pop()
    }

    fn field(
        &mut self,
        field: &FieldDescriptor,
        inline: Option<MessageDescriptor>,
        in_oneof: bool,
    ) {
        let declaration = field.field_descriptor_proto();
        let label = if in_oneof { "" } else { self.label(declaration) };
        let mut options = self.values.options(&field.options());
        if declaration.default_value.is_some() {
            options.push(format!(
                "default = {}",
                self.values.value(&field.default_value(), &field.kind())
            ));
        }
        if field.json_name() != camel_case(field.name()) {
            options.push(format!("json_name = {}", quote(field.json_name().as_bytes())));
        }
        let name = field.name();
        let end = format!("= {}{}", field.number(), brackets(&options));
        match inline {
            Some(group) if field.is_group() => {
                self.open(&format!("{label}group {} {end}", group.name()));
                self.body(&group);
            }
            Some(entry) => {
                let parts = entry.descriptor_proto().field.iter().map(type_name);
                self.line(&format!("map<{}> {name} {end};", parts.collect::<Vec<_>>().join(", ")));
            }
            None => self.line(&format!("{label}{} {name} {end};", type_name(declaration))),
        }
    }

    fn label(&self, field: &FieldDescriptorProto) -> &'static str {
        match field.label() {
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            Label::Optional if self.syntax == Syntax::Proto3 && !field.proto3_optional() => "",
            Label::Optional => "optional ",
        }
    }

    fn extension(&mut self, extension: &ExtensionDescriptor) {
        let field = extension.field_descriptor_proto();
        let mut options = self.values.options(&extension.options());
        if field.default_value.is_some() {
            options.push(format!(
                "default = {}",
                self.values.value(&extension.default_value(), &extension.kind())
            ));
        }
        self.open(&format!("extend .{}", extension.containing_message().full_name()));
        let label = self.label(field);
        let kind = type_name(field);
        let options = brackets(&options);
        self.line(&format!("{label}{kind} {} = {}{options};", field.name(), field.number()));
        self.close();
    }

    fn enumeration(&mut self, enumeration: &EnumDescriptor) {
        self.open(&format!("enum {}", enumeration.name()));
        self.options(&enumeration.options());
        let declaration = enumeration.enum_descriptor_proto();
        for symbol in declaration.value.iter().flat_map(|v| enumeration.get_value_by_name(v.name()))
        {
            let options = brackets(&self.values.options(&symbol.options()));
            self.line(&format!("{} = {}{options};", symbol.name(), symbol.number()));
        }
        for numbers in &declaration.reserved_range {
            self.line(&format!("reserved {};", range(numbers.start(), numbers.end())));
        }
        self.reserved_names(&declaration.reserved_name);
        self.close();
    }

    fn service(&mut self, service: &ServiceDescriptor) {
        self.open(&format!("service {}", service.name()));
        self.options(&service.options());
        for method in service.methods() {
            let stream = |streams| if streams { "stream " } else { "" };
            self.open(&format!(
                "rpc {}({}.{}) returns ({}.{})",
                method.name(),
                stream(method.is_client_streaming()),
                method.input().full_name(),
                stream(method.is_server_streaming()),
                method.output().full_name()
            ));
            self.options(&method.options());
            self.close();
        }
        self.close();
    }

    fn reserved_names(&mut self, names: &[String]) {
        if !names.is_empty() {
            let names: Vec<_> = names.iter().map(|name| quote(name.as_bytes())).collect();
            self.line(&format!("reserved {};", names.join(", ")));
        }
    }

    fn options(&mut self, options: &DynamicMessage) {
        for option in self.values.options(options) {
            self.line(&format!("option {option};"));
        }
    }

    fn open(&mut self, heading: &str) {
        self.line(&format!("{heading} {{"));
        self.depth += 1;
    }

    fn close(&mut self) {
        self.depth -= 1;
        self.line("}");
    }

    fn line(&mut self, line: &str) {
        self.text.extend([&"  ".repeat(self.depth), line, "\n"]);
    }
}

fn brackets(options: &[String]) -> String {
    if options.is_empty() { String::new() } else { format!(" [{}]", options.join(", ")) }
}

fn range(first: i32, last: i32) -> String {
    if first == last { first.to_string() } else { format!("{first} to {last}") }
}

fn type_name(field: &FieldDescriptorProto) -> String {
    match field.r#type() {
        Type::Message | Type::Group | Type::Enum => field.type_name().to_owned(),
        scalar => format!("{scalar:?}").to_lowercase(),
    }
}

/// Returns the JSON name that a field has unless it declares one.
fn camel_case(name: &str) -> String {
    let mut parts = name.split('_');
    let mut result = parts.next().unwrap_or_default().to_owned();
    for mut characters in parts.map(str::chars) {
        result.extend(characters.next().map(|first| first.to_ascii_uppercase()));
        result.extend(characters);
    }
    result
}
