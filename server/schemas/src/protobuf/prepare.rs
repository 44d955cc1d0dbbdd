//! Rewrites the options that `protoc` accepts and the compiler does not.

use std::collections::HashSet;

use prost_reflect::{DynamicMessage, Value};

use crate::limits::NAME_BYTES_MAX;

/// The fields of a descriptor that lead to options.
const PARTS: [&str; 11] = [
    "message_type",
    "nested_type",
    "enum_type",
    "value",
    "field",
    "extension",
    "oneof_decl",
    "service",
    "method",
    "options",
    "uninterpreted_option",
];

/// Rewrites a file whose depth is already checked.
pub(super) fn prepare(file: &mut DynamicMessage) {
    let scope = text(file, "package");
    let mut extensions = HashSet::new();
    visit(file, &scope, &mut |node, scope| {
        extensions.extend(children(node, "extension").map(|one| join(scope, &text(one, "name"))));
    });
    visit(file, &scope, &mut |node, scope| {
        if node.has_field_by_name("aggregate_value") {
            let value = qualify(&text(node, "aggregate_value"), scope, &extensions);
            node.set_field_by_name("aggregate_value", Value::String(value));
        }
    });
}

/// Writes `extensions 7 [` as `extensions 7 to 7 [`, because the parser takes options only after a
/// range.
pub(super) fn widen_extension_numbers(source: &str) -> String {
    let mut result = String::new();
    for part in source.split_inclusive('[') {
        let before = part.trim_end_matches('[');
        let statement = before.rsplit(['\n', ';', '{']).next().unwrap_or_default();
        let ranges = statement.trim_start().strip_prefix("extensions ").unwrap_or_default();
        let last = ranges.rsplit(',').next().unwrap_or_default().trim();
        if last.parse::<u32>().is_ok() {
            result.extend([before, " to ", last, " ["]);
        } else {
            result.push_str(part);
        }
    }
    result
}

/// Returns the messages in a field, if the descriptor has it.
pub(super) fn children<'a>(
    node: &'a mut DynamicMessage,
    name: &str,
) -> impl Iterator<Item = &'a mut DynamicMessage> + use<'a> {
    let value = if node.has_field_by_name(name) { node.get_field_by_name_mut(name) } else { None };
    let values: &mut [Value] = match value {
        Some(Value::List(items)) => items,
        Some(single) => std::slice::from_mut(single),
        None => &mut [],
    };
    values.iter_mut().filter_map(Value::as_message_mut)
}

pub(super) fn list<'a>(node: &'a mut DynamicMessage, name: &str) -> Option<&'a mut Vec<Value>> {
    node.get_field_by_name_mut(name)?.as_list_mut()
}

fn visit(node: &mut DynamicMessage, scope: &str, apply: &mut dyn FnMut(&mut DynamicMessage, &str)) {
    apply(node, scope);
    for part in PARTS {
        for child in children(node, part) {
            let scope = join(scope, &text(child, "name"));
            visit(child, &scope, apply);
        }
    }
}

/// Gives the file's own extensions their full names in a value such as `[rank] : 1`.
fn qualify(value: &str, scope: &str, extensions: &HashSet<String>) -> String {
    let full_name = |rest: &str| {
        let (name, after) = rest.split_once(']').filter(|one| one.0.len() <= NAME_BYTES_MAX)?;
        after.trim_start().strip_prefix([':', '{', '<'])?;
        let relative = name.replace(' ', "");
        let outer = scope.rmatch_indices('.').map(|(end, _)| &scope[..end]);
        let mut names = ["", scope].into_iter().chain(outer).map(|one| join(one, &relative));
        Some((names.find(|name| extensions.contains(name))?, name.len()))
    };
    let mut result = String::new();
    let mut rest = value.chars();
    let mut is_quoted = false;
    while let Some(character) = rest.next() {
        result.push(character);
        is_quoted ^= character == '"';
        if character == '\\' {
            result.extend(rest.next());
        } else if character == '['
            && !is_quoted
            && let Some((name, length)) = full_name(rest.as_str())
        {
            result.push_str(&name);
            rest = rest.as_str()[length..].chars();
        }
    }
    result
}

fn text(node: &DynamicMessage, name: &str) -> String {
    node.get_field_by_name(name).and_then(|one| one.as_str().map(str::to_owned)).unwrap_or_default()
}

fn join(scope: &str, name: &str) -> String {
    format!("{scope}.{name}").trim_matches('.').to_owned()
}
