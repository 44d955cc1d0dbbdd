//! Flattens an OpenAPI document into one line per fact that a client may rely on.
//!
//! Descriptions, examples and the order of alternatives are left out. An addition to the API only
//! adds lines.

use std::collections::BTreeSet;

use serde_json::Value;

/// The sender of a value. A request field must stay optional, a response field must stay required.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Direction {
    Request,
    Response,
}

pub(super) fn flatten(document: &Value) -> BTreeSet<String> {
    let schemas = &document["components"]["schemas"];
    let mut flattener = Flattener { schemas, visited: BTreeSet::new(), lines: BTreeSet::new() };
    for (path, item) in entries(&document["paths"]) {
        for (method, operation) in entries(item) {
            flattener.operation(&format!("route {path} {}", method.to_uppercase()), operation);
        }
    }
    // Schemas that no operation refers to.
    for (name, _) in entries(schemas) {
        if !flattener.visited.contains(&(name, Direction::Request)) {
            flattener.component(name, Direction::Response);
        }
    }
    flattener.lines
}

struct Flattener<'a> {
    schemas: &'a Value,
    visited: BTreeSet<(&'a str, Direction)>,
    lines: BTreeSet<String>,
}

impl<'a> Flattener<'a> {
    fn operation(&mut self, route: &str, operation: &'a Value) {
        self.lines.insert(format!("{route} operation {}", plain(&operation["operationId"])));
        for parameter in items(&operation["parameters"]) {
            let at = format!("{route} {} {}", plain(&parameter["in"]), plain(&parameter["name"]));
            if parameter["required"] != true {
                self.lines.insert(format!("{at} optional"));
            }
            self.schema(&at, &parameter["schema"], Direction::Request);
        }
        let body = &operation["requestBody"];
        if body["required"] != true {
            self.lines.insert(format!("{route} request optional"));
        }
        for (media_type, content) in entries(&body["content"]) {
            let at = format!("{route} request {media_type}");
            self.schema(&at, &content["schema"], Direction::Request);
        }
        for (status, response) in entries(&operation["responses"]) {
            self.lines.insert(format!("{route} response {status}"));
            for (header, _) in entries(&response["headers"]) {
                self.lines.insert(format!("{route} response {status} header {header}"));
            }
            for (media_type, content) in entries(&response["content"]) {
                let at = format!("{route} response {status} {media_type}");
                self.schema(&at, &content["schema"], Direction::Response);
            }
        }
    }

    fn component(&mut self, name: &'a str, direction: Direction) {
        if self.visited.insert((name, direction)) {
            self.schema(&format!("schema {name}"), &self.schemas[name], direction);
        }
    }

    fn schema(&mut self, at: &str, schema: &'a Value, direction: Direction) {
        let mut facts = Vec::new();
        if let Some(name) = schema["$ref"].as_str().and_then(|path| path.rsplit('/').next()) {
            facts.push(format!("is {name}"));
            self.component(name, direction);
        }
        facts.extend(schema["type"].as_str().map(|kind| format!("is {kind}")));
        facts.extend(items(&schema["type"]).map(|kind| format!("is {}", plain(kind))));
        facts.extend(items(&schema["enum"]).map(|value| format!("allows {value}")));
        let keywords = ["oneOf", "anyOf", "allOf"];
        let parts: Vec<&Value> = keywords.iter().flat_map(|one| items(&schema[one])).collect();
        if facts.is_empty() && parts.is_empty() {
            facts.push("is any".to_owned());
        }
        self.lines.extend(facts.iter().map(|fact| format!("{at} {fact}")));
        for part in parts {
            self.schema(at, part, direction);
        }
        for (name, field) in entries(&schema["properties"]) {
            let at = format!("{at}.{name}");
            match (direction, items(&schema["required"]).any(|one| one == name)) {
                (Direction::Request, false) => self.lines.insert(format!("{at} optional")),
                (Direction::Response, true) => self.lines.insert(format!("{at} required")),
                (Direction::Request, true) | (Direction::Response, false) => false,
            };
            self.schema(&at, field, direction);
        }
        for (keyword, suffix) in [("items", "[]"), ("additionalProperties", ".*")] {
            if schema[keyword].is_object() {
                self.schema(&format!("{at}{suffix}"), &schema[keyword], direction);
            }
        }
    }
}

fn entries(value: &Value) -> impl Iterator<Item = (&str, &Value)> {
    value.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value))
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn plain(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
