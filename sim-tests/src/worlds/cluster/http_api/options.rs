//! Names the options of the OpenAPI document and those of a request alike, so that a sweep can
//! report the ones that it never drew. An option is a route, a parameter, or a field with the name
//! of its parent, such as `POST /subscribe filter.key`.

use std::collections::BTreeSet;

use serde_json::Value;

use super::request::Request;

/// The areas of the API that the client covers.
const TAGS: [&str; 4] = ["groups", "messages", "subscriptions", "topics"];
/// The options that the client does not draw, by a part of their names.
const LEFT_OUT: [&str; 2] = [
    // The client cannot upgrade a connection.
    "GET /subscriptions/{id}/ws",
    // The model has no registry. The clients of `--schemas` set this.
    " schema.subject",
];

/// Returns the options that a sweep must draw.
pub(super) fn of_document(document: &Value) -> BTreeSet<String> {
    let mut options = BTreeSet::new();
    for (path, item) in fields(&document["paths"]) {
        for (method, operation) in fields(item) {
            if !TAGS.iter().any(|tag| operation["tags"][0] == *tag) {
                continue;
            }
            let mut names = Vec::new();
            for parameter in items(&operation["parameters"]).filter(|one| one["in"] != "path") {
                names.extend(parameter["name"].as_str().map(str::to_owned));
            }
            let body = &operation["requestBody"]["content"]["application/json"]["schema"];
            name_properties(document, body, "", &mut names);
            add(&format!("{} {path}", method.to_uppercase()), names, &mut options);
        }
    }
    options.retain(|option| !LEFT_OUT.iter().any(|part| option.contains(part)));
    options
}

/// Adds the options that a request has.
pub(super) fn add_drawn(request: &Request, options: &mut BTreeSet<String>) {
    let mut names = Vec::from_iter(request.query.iter().map(|(name, _)| (*name).to_owned()));
    names.extend(request.headers.iter().map(|(name, _)| name.clone()));
    name_fields(&request.fields, "", &mut names);
    add(request.route, names, options);
}

fn add(route: &str, names: Vec<String>, options: &mut BTreeSet<String>) {
    options.insert(route.to_owned());
    options.extend(names.iter().map(|name| format!("{route} {}", name.trim_start_matches('.'))));
}

fn name_properties(document: &Value, schema: &Value, parent: &str, names: &mut Vec<String>) {
    let referred = schema["$ref"].as_str().and_then(|to| document.pointer(to.strip_prefix('#')?));
    let parts = ["allOf", "anyOf", "oneOf"].into_iter().flat_map(|kind| items(&schema[kind]));
    for part in parts.chain(referred).chain(schema.get("items")) {
        name_properties(document, part, parent, names);
    }
    for (name, property) in fields(&schema["properties"]) {
        names.push(format!("{parent}.{name}"));
        name_properties(document, property, name, names);
    }
}

fn name_fields(value: &Value, parent: &str, names: &mut Vec<String>) {
    items(value).for_each(|item| name_fields(item, parent, names));
    for (name, field) in fields(value) {
        names.push(format!("{parent}.{name}"));
        name_fields(field, name, names);
    }
}

fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
