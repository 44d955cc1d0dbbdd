//! The registry's part of the OpenAPI document.

use utoipa::openapi::path::Operation;
use utoipa::openapi::schema::{ObjectBuilder, SchemaType};
use utoipa::openapi::{self, Content, Ref, RefOr, ResponseBuilder};
use utoipa::{Modify, OpenApi};

use super::PREFIX;
use super::response::{MEDIA_TYPE, RegistryErrorDocument};
use crate::problem;

const JSON: &str = "application/json";

/// The descriptions of the query parameters that several operations have.
const PARAMETERS: &[(&str, &str)] = &[
    ("deleted", "Whether to include deleted versions"),
    ("deletedOnly", "Whether to list only deleted ones"),
    ("defaultToGlobal", "Whether to fall back to the setting of the registry"),
    ("force", "Whether to import although versions exist"),
    ("format", "`serialized` returns Protobuf as a `FileDescriptorProto` in base64"),
    ("limit", "Maximum number of items; -1 for all"),
    ("normalize", "Whether to ignore the order of Protobuf's imports and fields"),
    ("offset", "Number of items to skip"),
    ("permanent", "Whether to remove for good what was deleted before"),
    ("verbose", "Whether to list the incompatibilities"),
];

#[derive(OpenApi)]
#[openapi(components(schemas(RegistryErrorDocument)))]
struct Registry;

/// Gives the registry's operations their media types, errors and usual descriptions. It must
/// precede the modifiers that apply to all operations.
pub(in crate::api) struct RegistryRules;

impl Modify for RegistryRules {
    fn modify(&self, document: &mut openapi::OpenApi) {
        for (path, item) in &mut document.paths.paths {
            if !path.starts_with(PREFIX) {
                continue;
            }
            let operations = [&mut item.get, &mut item.put, &mut item.post, &mut item.delete];
            operations.into_iter().flatten().for_each(complete);
        }
        document.merge(Registry::openapi());
    }
}

fn complete(operation: &mut Operation) {
    for parameter in operation.parameters.iter_mut().flatten() {
        if let Some((_, usual)) = PARAMETERS.iter().find(|(name, _)| *name == parameter.name) {
            parameter.description.get_or_insert_with(|| (*usual).to_owned());
        }
    }
    if let Some(body) = &mut operation.request_body {
        let content = body.content.get(JSON).cloned();
        body.content.extend(content.map(|content| (MEDIA_TYPE.to_owned(), content)));
    }
    let responses = &mut operation.responses.responses;
    if let Some(RefOr::T(success)) = responses.get_mut("200") {
        // The text of an Avro or JSON schema is any JSON value.
        let any = || Content::new(Some(ObjectBuilder::new().schema_type(SchemaType::AnyValue)));
        let content = success.content.swap_remove(JSON).unwrap_or_else(any);
        success.content.insert(MEDIA_TYPE.to_owned(), content);
    }
    let named = |name| Content::new(Some(Ref::from_schema_name(name)));
    let error = |description| {
        let response = ResponseBuilder::new().description(description);
        response.content(problem::MEDIA_TYPE, named("ProblemDocument"))
    };
    let rejected = error("The request is invalid or conflicts, or the resource does not exist")
        .content(MEDIA_TYPE, named("RegistryErrorDocument"));
    responses.insert("4XX".to_owned(), rejected.into());
    responses.insert("503".to_owned(), error("Temporarily unavailable; retry").into());
    responses.insert("504".to_owned(), error("The outcome is unknown; retry").into());
}
