//! /registry/subjects/{subject}/versions: registers, reads and deletes versions.

use axum::extract::{Request, State};
use serde::Serialize;
use sprawl_server_service::schemas::TextForm;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::request::{
    Listing, RegistrySchemaRequest, SubjectPath, VersionPath, read_schema, text_form,
};
use super::response::{RegistryVersion, Reply, reply, text_reply};
use crate::api::codec::query::Query;

/// The result of a registration.
#[derive(Serialize, ToSchema)]
struct RegistrySchemaId {
    /// The id of the schema, which is the same in every subject.
    id: u32,
    /// The id of the schema in message headers.
    guid: String,
}

/// Lists the versions of a subject.
#[utoipa::path(
    get, path = "/registry/subjects/{subject}/versions", tag = "registry",
    params(
        ("deleted" = Option<bool>, Query),
        ("deletedOnly" = Option<bool>, Query),
        ("offset" = Option<i32>, Query),
        ("limit" = Option<i32>, Query),
    ),
    responses((status = 200, description = "The versions, in ascending order", body = Vec<u32>))
)]
pub(in crate::api) async fn list_subject_versions(
    State(service): State<Service>,
    caller: Caller,
    SubjectPath(subject): SubjectPath,
    mut query: Query,
) -> Reply {
    let listing = Listing::parse(&mut query)?;
    reply(
        &listing.page(service.schemas().subject_versions(&caller, subject, listing.deleted).await?),
    )
}

/// Registers a schema as the next version of a subject.
///
/// A schema that the subject already has keeps its version. One that breaks the subject's
/// compatibility level is rejected with 409.
#[utoipa::path(
    post, path = "/registry/subjects/{subject}/versions", tag = "registry",
    params(("normalize" = Option<bool>, Query)),
    request_body = RegistrySchemaRequest,
    responses((status = 200, description = "The schema is registered", body = RegistrySchemaId))
)]
pub(in crate::api) async fn register_schema(
    State(service): State<Service>,
    caller: Caller,
    SubjectPath(subject): SubjectPath,
    mut query: Query,
    request: Request,
) -> Reply {
    let mut schema = read_schema(&service, request).await?;
    schema.normalize = query.boolean("normalize")?;
    let id = service.schemas().register_schema(&caller, (subject, schema)).await?;
    let guid = service.schemas().schema(&caller, id, TextForm::Source).await?.guid.to_string();
    reply(&RegistrySchemaId { id, guid })
}

/// Returns a version of a subject.
#[utoipa::path(
    get, path = "/registry/subjects/{subject}/versions/{version}", tag = "registry",
    params(("deleted" = Option<bool>, Query), ("format" = Option<String>, Query)),
    responses((status = 200, description = "The version", body = RegistryVersion))
)]
pub(in crate::api) async fn get_subject_version(
    State(service): State<Service>,
    caller: Caller,
    VersionPath(version): VersionPath,
    mut query: Query,
) -> Reply {
    let deleted = query.boolean("deleted")?;
    let form = text_form(&mut query);
    reply(&RegistryVersion::from(
        service.schemas().subject_version(&caller, version, deleted, form).await?,
    ))
}

/// Returns only the text of a version's schema.
#[utoipa::path(
    get, path = "/registry/subjects/{subject}/versions/{version}/schema", tag = "registry",
    params(("deleted" = Option<bool>, Query), ("format" = Option<String>, Query)),
    responses((status = 200, description = "The text", content_type = "text/plain", body = String))
)]
pub(in crate::api) async fn get_subject_version_text(
    State(service): State<Service>,
    caller: Caller,
    VersionPath(version): VersionPath,
    mut query: Query,
) -> Reply {
    let deleted = query.boolean("deleted")?;
    let form = text_form(&mut query);
    text_reply(service.schemas().subject_version(&caller, version, deleted, form).await?.schema)
}

/// Lists the schemas that refer to a version.
#[utoipa::path(
    get, path = "/registry/subjects/{subject}/versions/{version}/referencedby", tag = "registry",
    params(("offset" = Option<i32>, Query), ("limit" = Option<i32>, Query)),
    responses((status = 200, description = "The ids of the schemas", body = Vec<u32>))
)]
pub(in crate::api) async fn list_referring_schemas(
    State(service): State<Service>,
    caller: Caller,
    VersionPath(version): VersionPath,
    mut query: Query,
) -> Reply {
    let listing = Listing::parse(&mut query)?;
    reply(&listing.page(service.schemas().referring_schemas(&caller, version).await?))
}

/// Deletes a version of a subject.
///
/// Its schema stays readable by id until the version is deleted again with `permanent=true`.
#[utoipa::path(
    delete, path = "/registry/subjects/{subject}/versions/{version}", tag = "registry",
    params(("permanent" = Option<bool>, Query)),
    responses((status = 200, description = "The deleted version", body = u32))
)]
pub(in crate::api) async fn delete_subject_version(
    State(service): State<Service>,
    caller: Caller,
    VersionPath(version): VersionPath,
    mut query: Query,
) -> Reply {
    reply(
        &service
            .schemas()
            .delete_subject_version(&caller, version, query.boolean("permanent")?)
            .await?,
    )
}
