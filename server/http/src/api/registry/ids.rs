//! /registry/schemas: schemas by their ids.

use axum::extract::State;
use serde::Serialize;
use sprawl_server_service::schemas::Format;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::request::{IdPath, Listing, text_form};
use super::response::{RegistrySchema, Reply, reply, text_reply};
use crate::api::codec::query::Query;

/// A version that has a schema.
#[derive(Serialize, ToSchema)]
struct RegistrySchemaUse {
    /// Subject name.
    subject: String,
    /// Version number.
    version: u32,
}

/// Lists the supported schema languages.
#[utoipa::path(
    get, path = "/registry/schemas/types", tag = "registry",
    responses((status = 200, description = "The languages", body = Vec<String>))
)]
pub(in crate::api) async fn list_schema_types() -> Reply {
    reply(&Format::ALL.map(Format::name))
}

/// Returns a schema.
#[utoipa::path(
    get, path = "/registry/schemas/ids/{id}", tag = "registry",
    params(("format" = Option<String>, Query)),
    responses((status = 200, description = "The schema", body = RegistrySchema))
)]
pub(in crate::api) async fn get_schema(
    State(service): State<Service>,
    caller: Caller,
    IdPath(id): IdPath,
    mut query: Query,
) -> Reply {
    reply(&RegistrySchema::from(
        service.schemas().schema(&caller, id, text_form(&mut query)).await?,
    ))
}

/// Returns only the text of a schema.
#[utoipa::path(
    get, path = "/registry/schemas/ids/{id}/schema", tag = "registry",
    params(("format" = Option<String>, Query)),
    responses((status = 200, description = "The text", content_type = "text/plain", body = String))
)]
pub(in crate::api) async fn get_schema_text(
    State(service): State<Service>,
    caller: Caller,
    IdPath(id): IdPath,
    mut query: Query,
) -> Reply {
    text_reply(service.schemas().schema(&caller, id, text_form(&mut query)).await?)
}

/// Lists the subjects that have a schema.
#[utoipa::path(
    get, path = "/registry/schemas/ids/{id}/subjects", tag = "registry",
    params(
        ("deleted" = Option<bool>, Query),
        ("offset" = Option<i32>, Query),
        ("limit" = Option<i32>, Query),
    ),
    responses((status = 200, description = "The subjects, sorted by name", body = Vec<String>))
)]
pub(in crate::api) async fn list_schema_subjects(
    State(service): State<Service>,
    caller: Caller,
    IdPath(id): IdPath,
    mut query: Query,
) -> Reply {
    let listing = Listing::parse(&mut query)?;
    let mut versions = service.schemas().schema_versions(&caller, id, listing.deleted).await?;
    versions.dedup_by(|(a, _), (b, _)| a == b);
    reply(&listing.page(versions.iter().map(|(subject, _)| subject.as_str())))
}

/// Lists the versions that have a schema.
#[utoipa::path(
    get, path = "/registry/schemas/ids/{id}/versions", tag = "registry",
    params(
        ("deleted" = Option<bool>, Query),
        ("offset" = Option<i32>, Query),
        ("limit" = Option<i32>, Query),
    ),
    responses((status = 200, description = "The versions", body = Vec<RegistrySchemaUse>))
)]
pub(in crate::api) async fn list_schema_versions(
    State(service): State<Service>,
    caller: Caller,
    IdPath(id): IdPath,
    mut query: Query,
) -> Reply {
    let listing = Listing::parse(&mut query)?;
    let versions =
        service.schemas().schema_versions(&caller, id, listing.deleted).await?.into_iter();
    let shown = versions
        .map(|(subject, version)| RegistrySchemaUse { subject: subject.to_string(), version });
    reply(&listing.page(shown))
}
