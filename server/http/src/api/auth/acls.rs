//! GET /auth/acls: lists the ACLs, which only Kafka clients change.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_core::cluster::access::{Acl, Operation, PatternType, ResourceType};
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use crate::api::json;
use crate::problem::Problem;

/// The permission or prohibition of one operation on some resources, in Kafka's terms.
#[derive(Serialize, ToSchema)]
struct AclBinding {
    /// The principal as the ACL's creator spelled it, such as `User:ann`.
    principal: String,
    /// `Allow`, or `Deny`, which overrides grants and other ACLs.
    permission: &'static str,
    /// `All`, `Read`, `Write`, `Create`, `Delete`, `Alter`, `Describe`, `ClusterAction`,
    /// `DescribeConfigs`, `AlterConfigs` or `IdempotentWrite`.
    #[schema(value_type = String)]
    operation: Operation,
    /// `Topic`, `Group`, `Cluster` or `TransactionalId`.
    #[schema(value_type = String)]
    resource_type: ResourceType,
    /// `Literal` or `Prefixed`.
    #[schema(value_type = String)]
    pattern_type: PatternType,
    /// Name or prefix of the resources. The literal name `*` stands for all.
    name: String,
    /// IP address of the client, or `*` for any.
    host: String,
}

impl AclBinding {
    fn of(acl: &Acl) -> Self {
        Self {
            principal: acl.principal.clone(),
            permission: if acl.is_denial { "Deny" } else { "Allow" },
            operation: acl.operation,
            resource_type: acl.resource,
            pattern_type: acl.pattern,
            name: acl.name.clone(),
            host: acl.host.clone(),
        }
    }
}

/// A list of ACLs.
#[derive(Serialize, ToSchema)]
struct AclList {
    /// Number of ACLs.
    count: usize,
    /// The ACLs, grouped by principal.
    acls: Vec<AclBinding>,
}

/// Lists the Kafka ACLs.
///
/// Kafka's admin requests create and delete them. The ACLs that earlier releases stored are listed
/// as roles instead, whose names start with `kafka-acls`.
#[utoipa::path(
    get, path = "/auth/acls", tag = "auth",
    responses((status = 200, description = "The ACLs", body = AclList))
)]
pub(in crate::api) async fn list_acls(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    let sets = service.authentication().list_acls(&caller).await?;
    let acls: Vec<_> = sets.iter().flat_map(|set| &set.acls).map(AclBinding::of).collect();
    Ok(json(StatusCode::OK, &AclList { count: acls.len(), acls }))
}
