//! The registry's part of the OpenAPI document.

use utoipa::openapi::path::Operation;
use utoipa::openapi::schema::{ObjectBuilder, SchemaType};
use utoipa::openapi::{self, Content, Ref, RefOr, ResponseBuilder};
use utoipa::{Modify, OpenApi};

use super::response::{MEDIA_TYPE, RegistryErrorDocument};
use super::{compatibility, encode, ids, search, settings, subjects, versions};
use crate::problem;

const JSON: &str = "application/json";

#[derive(OpenApi)]
#[openapi(
    paths(
        search::get_registry,
        search::list_schemas,
        search::get_schema_by_guid,
        search::get_version_by_metadata,
        ids::list_schema_types,
        ids::get_schema,
        ids::get_schema_text,
        ids::list_schema_subjects,
        ids::list_schema_versions,
        encode::encode_payload,
        subjects::list_subjects,
        subjects::look_up_schema,
        subjects::delete_subject,
        versions::list_subject_versions,
        versions::register_schema,
        versions::get_subject_version,
        versions::get_subject_version_text,
        versions::list_referring_schemas,
        versions::delete_subject_version,
        compatibility::check_subject,
        compatibility::check_subject_version,
        settings::get_registry_config,
        settings::put_registry_config,
        settings::delete_registry_config,
        settings::get_subject_config,
        settings::put_subject_config,
        settings::delete_subject_config,
        settings::get_registry_mode,
        settings::put_registry_mode,
        settings::get_subject_mode,
        settings::put_subject_mode,
        settings::delete_subject_mode,
    ),
    components(schemas(RegistryErrorDocument))
)]
struct Registry;

/// Adds the registry's operations, with their media types and errors. It must precede the modifiers
/// that apply to all operations.
pub(in crate::api) struct RegistryOperations;

impl Modify for RegistryOperations {
    fn modify(&self, document: &mut openapi::OpenApi) {
        let mut registry = Registry::openapi();
        for item in registry.paths.paths.values_mut() {
            let operations = [&mut item.get, &mut item.put, &mut item.post, &mut item.delete];
            operations.into_iter().flatten().for_each(complete);
        }
        document.merge(registry);
    }
}

fn complete(operation: &mut Operation) {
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
