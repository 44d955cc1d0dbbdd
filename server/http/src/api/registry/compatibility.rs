//! /registry/compatibility: checks a schema without registering it.

use axum::extract::{Request, State};
use serde::Serialize;
use sprawl_server_service::schemas::{SubjectName, VersionSelector};
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::request::{RegistrySchemaRequest, SubjectPath, VersionPath, read_schema};
use super::response::{Reply, reply};
use crate::api::codec::query::Query;

/// The result of a compatibility check.
#[derive(Serialize, ToSchema)]
struct RegistryCompatibility {
    /// Whether the schema meets the subject's compatibility level.
    is_compatible: bool,
    /// The incompatibilities. Only with `verbose=true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    messages: Option<Vec<String>>,
}

/// Checks whether a subject would accept a schema as its next version.
#[utoipa::path(
    post, path = "/registry/compatibility/subjects/{subject}/versions", tag = "registry",
    params(("verbose" = Option<bool>, Query)),
    request_body = RegistrySchemaRequest,
    responses((status = 200, description = "The result", body = RegistryCompatibility))
)]
pub(in crate::api) async fn check_subject(
    State(service): State<Service>,
    caller: Caller,
    SubjectPath(subject): SubjectPath,
    query: Query,
    request: Request,
) -> Reply {
    check(&service, &caller, subject, None, query, request).await
}

/// Checks a schema against one version, under the subject's compatibility level.
#[utoipa::path(
    post, path = "/registry/compatibility/subjects/{subject}/versions/{version}", tag = "registry",
    params(
        ("version" = String, Path, min_length = 1, description = "Version number, or `latest`"),
        ("verbose" = Option<bool>, Query),
    ),
    request_body = RegistrySchemaRequest,
    responses((status = 200, description = "The result", body = RegistryCompatibility))
)]
pub(in crate::api) async fn check_subject_version(
    State(service): State<Service>,
    caller: Caller,
    VersionPath((subject, version)): VersionPath,
    query: Query,
    request: Request,
) -> Reply {
    check(&service, &caller, subject, Some(version), query, request).await
}

async fn check(
    service: &Service,
    caller: &Caller,
    subject: SubjectName,
    version: Option<VersionSelector>,
    mut query: Query,
    request: Request,
) -> Reply {
    let verbose = query.boolean("verbose")?;
    let schema = read_schema(service, request).await?;
    let reasons = service.schemas().check_compatibility(caller, (subject, schema), version).await?;
    let is_compatible = reasons.is_empty();
    reply(&RegistryCompatibility { is_compatible, messages: verbose.then_some(reasons) })
}
