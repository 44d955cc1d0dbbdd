//! /registry/subjects: lists and deletes subjects, and looks up a schema in one.

use axum::extract::{Request, State};
use sprawl_server_service::consequences::ConsequenceReport;
use sprawl_server_service::schemas::{SubjectName, VersionSelector};
use sprawl_server_service::{Caller, Service};

use super::request::{
    Listing, RegistrySchemaRequest, SubjectPath, read_schema, subject_prefix, text_form,
};
use super::response::{RegistryVersion, Reply, reply};
use crate::api::codec::query::Query;

/// Lists the subjects.
#[utoipa::path(
    get, path = "/registry/subjects", tag = "registry",
    params(
        ("subjectPrefix" = Option<String>, Query, description = "Only names with this prefix"),
        ("deleted" = Option<bool>, Query),
        ("deletedOnly" = Option<bool>, Query),
        ("offset" = Option<i32>, Query),
        ("limit" = Option<i32>, Query),
    ),
    responses((status = 200, description = "The subjects, sorted by name", body = Vec<String>))
)]
pub(in crate::api) async fn list_subjects(
    State(service): State<Service>,
    caller: Caller,
    mut query: Query,
) -> Reply {
    let listing = Listing::parse(&mut query)?;
    let prefix = subject_prefix(&mut query);
    let subjects = service.schemas().subjects(&caller, listing.deleted).await?;
    let names = subjects.iter().map(SubjectName::as_str);
    reply(&listing.page(names.filter(|name| name.starts_with(&prefix))))
}

/// Finds the version of a subject that has a schema.
#[utoipa::path(
    post, path = "/registry/subjects/{subject}", tag = "registry",
    params(
        ("deleted" = Option<bool>, Query),
        ("format" = Option<String>, Query),
        ("normalize" = Option<bool>, Query),
    ),
    request_body = RegistrySchemaRequest,
    responses((status = 200, description = "The version", body = RegistryVersion))
)]
pub(in crate::api) async fn look_up_schema(
    State(service): State<Service>,
    caller: Caller,
    SubjectPath(subject): SubjectPath,
    mut query: Query,
    request: Request,
) -> Reply {
    let deleted = query.boolean("deleted")?;
    let form = text_form(&mut query);
    let mut schema = read_schema(&service, request).await?;
    schema.normalize = query.boolean("normalize")?;
    let found = service.schemas().look_up_schema(&caller, (subject, schema), deleted, form).await?;
    reply(&RegistryVersion::from(found))
}

/// Deletes all versions and the settings of a subject.
///
/// Its schemas stay readable by id until the subject is deleted again with `permanent=true`.
#[utoipa::path(
    delete, path = "/registry/subjects/{subject}", tag = "registry",
    params(("permanent" = Option<bool>, Query)),
    responses((status = 200, description = "The deleted versions", body = Vec<u32>))
)]
pub(in crate::api) async fn delete_subject(
    State(service): State<Service>,
    caller: Caller,
    SubjectPath(subject): SubjectPath,
    mut query: Query,
) -> Reply {
    reply(&service.schemas().delete_subject(&caller, subject, query.boolean("permanent")?).await?)
}

/// Reports the topics that the deletion of a subject or version would affect.
#[utoipa::path(
    get, path = "/registry/subjects/{subject}/consequences", tag = "registry",
    params(
        ("version" = Option<String>, Query, description = "Only this version, or `latest`"),
        ("permanent" = Option<bool>, Query),
    ),
    responses((status = 200, description = "The consequences", body = ConsequenceReport))
)]
pub(in crate::api) async fn subject_consequences(
    State(service): State<Service>,
    caller: Caller,
    SubjectPath(subject): SubjectPath,
    mut query: Query,
) -> Reply {
    let version = query.take("version").map(|text| text.parse::<VersionSelector>()).transpose()?;
    let is_permanent = query.boolean("permanent")?;
    reply(&service.consequences().of_subject(&caller, subject, version, is_permanent).await?)
}
