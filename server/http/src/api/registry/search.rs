//! The registry's root, and the routes that find schemas by other means than an id or a version.

use std::collections::BTreeMap;

use axum::extract::{self, State};
use sprawl_server_formats::text;
use sprawl_server_service::schemas::{TextForm, VersionFilter};
use sprawl_server_service::{Caller, Service};

use super::request::{Listing, SubjectPath, subject_prefix, text_form};
use super::response::{RegistrySchema, RegistryVersion, Reply, reply};
use crate::api::codec::query::{PathParam, Query};
use crate::problem::{Kind, Problem};

/// Returns an empty object. Clients use it to test their connection.
#[utoipa::path(
    get, path = "/registry/", tag = "registry",
    responses((status = 200, description = "An empty object", body = BTreeMap<String, String>))
)]
pub(in crate::api) async fn get_registry() -> Reply {
    reply(&BTreeMap::<String, String>::new())
}

/// Lists the versions of all subjects, with their schemas.
#[utoipa::path(
    get, path = "/registry/schemas", tag = "registry",
    params(
        ("subjectPrefix" = Option<String>, Query, description = "Only subjects with this prefix"),
        ("latestOnly" = Option<bool>, Query, description = "Whether to omit older versions"),
        ("deleted" = Option<bool>, Query),
        ("offset" = Option<i32>, Query),
        ("limit" = Option<i32>, Query),
    ),
    responses((status = 200, description = "The versions", body = Vec<RegistryVersion>))
)]
pub(in crate::api) async fn list_schemas(
    State(service): State<Service>,
    caller: Caller,
    mut query: Query,
) -> Reply {
    let listing = Listing::parse(&mut query)?;
    let filter = VersionFilter {
        offset: listing.offset,
        limit: listing.limit,
        prefix: subject_prefix(&mut query),
        latest_only: query.boolean("latestOnly")?,
    };
    let versions = service.schemas().list_versions(&caller, filter, listing.deleted).await?;
    reply(&versions.into_iter().map(RegistryVersion::from).collect::<Vec<_>>())
}

/// Returns the schema that a message's header names.
#[utoipa::path(
    get, path = "/registry/schemas/guids/{guid}", tag = "registry",
    params(
        ("guid" = String, Path, min_length = 1, description = "Schema GUID"),
        ("format" = Option<String>, Query),
    ),
    responses((status = 200, description = "The schema", body = RegistrySchema))
)]
pub(in crate::api) async fn get_schema_by_guid(
    State(service): State<Service>,
    caller: Caller,
    PathParam(guid): PathParam,
    mut query: Query,
) -> Reply {
    let guid = guid.parse()?;
    let form = text_form(&mut query);
    reply(&RegistrySchema::from(service.schemas().schema_by_guid(&caller, guid, form).await?))
}

/// Returns the latest version of a subject whose metadata has the given properties.
#[utoipa::path(
    get, path = "/registry/subjects/{subject}/metadata", tag = "registry",
    params(
        ("key" = Option<Vec<String>>, Query, description = "The name of each property"),
        ("value" = Option<Vec<String>>, Query, description = "The value of each property"),
        ("deleted" = Option<bool>, Query),
        ("format" = Option<String>, Query),
    ),
    responses((status = 200, description = "The version", body = RegistryVersion))
)]
pub(in crate::api) async fn get_version_by_metadata(
    State(service): State<Service>,
    caller: Caller,
    SubjectPath(subject): SubjectPath,
    // Unlike on other routes, parameters repeat.
    extract::Query(pairs): extract::Query<Vec<(String, String)>>,
) -> Reply {
    let all = |name: &str| -> Vec<String> {
        pairs.iter().filter(|(key, _)| key == name).map(|(_, value)| value.clone()).collect()
    };
    let keys = all("key");
    let values = all("value");
    if keys.len() != values.len() {
        return Err(Problem::new(Kind::Impossible, "each key needs one value").into());
    }
    let deleted = match &all("deleted")[..] {
        [] => Some(false),
        [one] => text::boolean(one),
        _ => None,
    };
    let deleted =
        deleted.ok_or_else(|| Problem::new(Kind::Impossible, "deleted must be true or false"))?;
    let form =
        if all("format") == ["serialized"] { TextForm::Serialized } else { TextForm::Source };
    let wanted = (subject, keys.into_iter().zip(values).collect());
    let found = service.schemas().version_with_properties(&caller, wanted, deleted, form).await?;
    reply(&RegistryVersion::from(found))
}
