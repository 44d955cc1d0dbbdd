//! GET /openapi.json: the OpenAPI document, generated from the handlers.

mod binary;
mod defaults;
pub(super) mod index;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use axum::http::StatusCode;
use axum::response::Response;
use utoipa::openapi::path::Operation;
use utoipa::openapi::schema::{Schema, SchemaType, Type};
use utoipa::openapi::{self, Content, ContentBuilder, Ref, RefOr, Required, ResponseBuilder};
use utoipa::{Modify, OpenApi};

use super::permissions::DeclaredPermissions;
use super::table::Operations;
use crate::api::auth::SecuritySchemes;
use crate::api::json;
use crate::api::registry::RegistryRules;
use crate::api::subscriptions::subscribe::RequireTopicsOrGroup;
use crate::problem;
use binary::BinaryBatches;
use defaults::Defaults;

/// The schema name of a problem document.
const PROBLEM: &str = "ProblemDocument";
/// The schema names of the request bodies that may be omitted.
const OPTIONAL_BODIES: [&str; 7] = [
    "TokenRotation",
    "Redrive",
    "MergeOptions",
    "ResumeOptions",
    "BackupRequest",
    "RestoreRequest",
    "RestoreQuestion",
];

/// The OpenAPI definition. Its modifiers run in order, and the first adds the operations.
#[derive(OpenApi)]
#[openapi(
    info(
        title = "Sprawl",
        description = "Sprawl is a self-hosted publish/subscribe broker. Publish, read, \
             subscribe and acknowledge over plain HTTP. Errors are returned as problem documents \
             (RFC 9457).",
    ),
    components(schemas(problem::ProblemDocument)),
    modifiers(
        &Operations, &Defaults, &RegistryRules,
        &DeclaredPermissions, &CommonRules, &RequireTopicsOrGroup, &SecuritySchemes, &BinaryBatches
    )
)]
struct Api;

impl Modify for Operations {
    fn modify(&self, document: &mut openapi::OpenApi) {
        document.merge(Self::openapi());
    }
}

/// Applies the rules common to all operations: unique ids, non-null parameters, required bodies, a
/// 4XX response, and the media type of problem documents.
struct CommonRules;

impl Modify for CommonRules {
    fn modify(&self, document: &mut utoipa::openapi::OpenApi) {
        deduplicate_operation_ids(document);
        let items = document.paths.paths.values_mut();
        let operations = items.flat_map(|item| {
            [&mut item.get, &mut item.put, &mut item.post, &mut item.patch, &mut item.delete]
        });
        for operation in operations.flatten() {
            for parameter in operation.parameters.iter_mut().flatten() {
                parameter.schema = parameter.schema.take().map(remove_null);
            }
            if let Some(body) = &mut operation.request_body {
                let is_optional = |one| OPTIONAL_BODIES.iter().any(|name| refers_to(one, name));
                let optional = body.content.values().any(is_optional);
                body.required = Some(if optional { Required::False } else { Required::True });
            }
            let responses = &mut operation.responses.responses;
            responses.entry("4XX".to_owned()).or_insert_with(|| RefOr::T(client_error_response()));
            for response in responses.values_mut() {
                if let RefOr::T(response) = response {
                    set_problem_media_type(response);
                }
            }
        }
    }
}

/// Makes operation ids unique. An id is the handler's name; duplicates get the first path segment
/// as a suffix.
fn deduplicate_operation_ids(document: &mut openapi::OpenApi) {
    let mut named: BTreeMap<String, Vec<(String, &mut Operation)>> = BTreeMap::new();
    for (path, item) in &mut document.paths.paths {
        let of = [&mut item.get, &mut item.put, &mut item.post, &mut item.patch, &mut item.delete];
        for operation in of.into_iter().flatten() {
            let name = operation.operation_id.clone().unwrap_or_default();
            named.entry(name).or_default().push((path.clone(), operation));
        }
    }
    for (name, alike) in named.into_iter().filter(|(_, alike)| alike.len() > 1) {
        for (path, operation) in alike {
            let first = path.split('/').nth(1).unwrap_or_default();
            operation.operation_id = Some(format!("{name}_{first}"));
        }
    }
}

/// Removes `null` from a parameter's schema. A parameter is present or absent, never `null`.
fn remove_null(schema: RefOr<Schema>) -> RefOr<Schema> {
    let is_null = |schema: &RefOr<Schema>| match schema {
        RefOr::T(Schema::Object(object)) => object.schema_type == SchemaType::Type(Type::Null),
        RefOr::T(_) | RefOr::Ref(_) => false,
    };
    match schema {
        RefOr::T(Schema::OneOf(mut either)) => {
            either.items.retain(|item| !is_null(item));
            match either.items.pop() {
                Some(only) if either.items.is_empty() => only,
                other => {
                    either.items.extend(other);
                    RefOr::T(Schema::OneOf(either))
                }
            }
        }
        RefOr::T(Schema::Object(mut object)) => {
            if let SchemaType::Array(types) = &mut object.schema_type {
                types.retain(|kind| *kind != Type::Null);
            }
            RefOr::T(Schema::Object(object))
        }
        other => other,
    }
}

/// Returns whether `content` refers to the schema `name`.
fn refers_to(content: &Content, name: &str) -> bool {
    match &content.schema {
        Some(RefOr::Ref(schema)) => schema.ref_location.ends_with(&format!("/{name}")),
        Some(RefOr::T(_)) | None => false,
    }
}

fn client_error_response() -> openapi::Response {
    let document = RefOr::Ref(Ref::from_schema_name(PROBLEM));
    let content = ContentBuilder::new().schema(Some(document)).build();
    let response = ResponseBuilder::new()
        .description("The request is invalid, or the resource does not exist");
    response.content("application/json", content).build()
}

/// Sets the media type of problem responses to `application/problem+json`.
fn set_problem_media_type(response: &mut openapi::Response) {
    let is_problem = |content| refers_to(content, PROBLEM);
    if response.content.get("application/json").is_some_and(is_problem)
        && let Some(content) = response.content.swap_remove("application/json")
    {
        response.content.insert(problem::MEDIA_TYPE.to_owned(), content);
    }
}

/// Returns the OpenAPI document, which is built on first use.
pub(super) fn document() -> &'static utoipa::openapi::OpenApi {
    static DOCUMENT: LazyLock<utoipa::openapi::OpenApi> = LazyLock::new(Api::openapi);
    &DOCUMENT
}

/// Returns the OpenAPI document of this API.
#[utoipa::path(
    get, path = "/openapi.json", tag = "status",
    responses((status = 200, description = "This document"))
)]
pub(super) async fn openapi() -> Response {
    json(StatusCode::OK, document())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn operation_ids_are_unique() {
        let document = serde_json::to_value(Api::openapi()).expect("document serializes");
        let paths = document["paths"].as_object().expect("paths").values();
        let operations = paths.flat_map(|path| path.as_object().expect("operations").values());
        let names: Vec<&str> = operations.filter_map(|one| one["operationId"].as_str()).collect();
        assert!(names.contains(&"publish") && names.contains(&"list_topics"), "{names:?}");
        let different: BTreeSet<&&str> = names.iter().collect();
        assert_eq!(different.len(), names.len(), "{names:?}");
    }

    #[test]
    fn operations_describe_their_path_parameters_and_errors() {
        let document = serde_json::to_value(Api::openapi()).expect("document serializes");
        assert!(document["components"]["schemas"][PROBLEM].is_object());
        for (path, item) in document["paths"].as_object().expect("paths") {
            let names = path.split('/').filter_map(|it| it.strip_prefix('{')?.strip_suffix('}'));
            let names: Vec<&str> = names.collect();
            for operation in item.as_object().expect("operations").values() {
                for (position, name) in names.iter().enumerate() {
                    assert_eq!(operation["parameters"][position]["name"], *name, "{path}");
                }
                for (status, response) in operation["responses"].as_object().expect("responses") {
                    assert_ne!(response["description"], "", "{path} {status}");
                    let is_error = status.starts_with(['4', '5']);
                    assert!(!is_error || response["content"].is_object(), "{path} {status}");
                }
            }
        }
    }
}
