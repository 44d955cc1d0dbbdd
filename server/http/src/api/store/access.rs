//! POST /store/archives/restore-access: restores a lost cluster's access policy.

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::access::AccessRecord;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use crate::api::codec::query::PathParam;
use crate::api::codec::{body, decode, schema};
use crate::api::json;
use crate::problem::Problem;

/// A request to restore the access policy.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RestoreAccess {
    /// Id of the cluster that archived it.
    #[schema(value_type = schema::Hexadecimal, inline)]
    cluster_id: String,
}

/// The archived records that this cluster now has.
#[derive(Default, Serialize, ToSchema)]
pub(crate) struct RestoredAccess {
    /// Number of roles.
    roles: usize,
    /// Number of users.
    users: usize,
    /// Number of API tokens.
    tokens: usize,
    /// Number of quotas.
    quotas: usize,
    /// Number of Kafka ACLs.
    acls: usize,
}

/// Restores the ACLs, roles, users, API tokens and quotas from another cluster's archive.
///
/// Passwords and tokens work as before. Sessions and expired tokens are left out. Repeating the
/// request completes an interrupted one.
#[utoipa::path(
    post, path = "/store/archives/restore-access", tag = "store",
    request_body = RestoreAccess,
    responses(
        (status = 200, description = "The records were restored", body = RestoredAccess),
        (status = 404, description = "The archive does not exist"),
        (status = 409, description = "A name is in use, or the node has no object store"),
        (status = 500, description = "The archive is corrupt"),
        (status = 503),
        (status = 504),
    )
)]
pub(crate) async fn restore_access(
    State(service): State<Service>,
    caller: Caller,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let buffered = body::read(&service, request).await?;
    let RestoreAccess { cluster_id } = decode::parse(&buffered.bytes)?;
    let mut restored = RestoredAccess::default();
    for record in service.archives().restore_access(&caller, PathParam(cluster_id).parse()?).await?
    {
        match record {
            AccessRecord::Role(_) => restored.roles += 1,
            AccessRecord::User(_) => restored.users += 1,
            AccessRecord::Token(_) | AccessRecord::RotatedToken(..) => restored.tokens += 1,
            AccessRecord::Quota(_) => restored.quotas += 1,
            AccessRecord::Acls(set) => restored.acls += set.acls.len(),
        }
    }
    Ok(json(StatusCode::OK, &restored))
}
