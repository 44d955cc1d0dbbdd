//! /auth/roles: creates, lists, changes and deletes roles.

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Deserializer, Serialize};
use sprawl_core::cluster::access::{
    AccessName, Action, ClusterAccess, Grant, GrantPattern, Role, RolePatch, Selector,
};
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::fields::{parse, parse_all};
use crate::api::codec::query::PathParam;
use crate::api::codec::schema::Deleted;
use crate::api::codec::{body, decode, texts};
use crate::api::json;
use crate::problem::Problem;

const ACTIONS: [Action; 4] = [Action::Publish, Action::Consume, Action::Manage, Action::Admin];
const ACCESS_LEVELS: [ClusterAccess; 3] =
    [ClusterAccess::None, ClusterAccess::Monitor, ClusterAccess::Admin];

/// The permission to perform some actions on some topics and groups.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RoleGrant {
    /// Any of `publish`, `consume` and `manage`; `admin` stands for all three.
    actions: Vec<String>,
    /// Patterns of topic names. The level `{principal}` stands for the caller's name.
    #[serde(default)]
    topics: Vec<String>,
    /// Patterns of subscription and consumer group ids.
    #[serde(default)]
    groups: Vec<String>,
    /// Filters of MQTT topics, for MQTT clients. A level may be `{principal}`, `{username}`,
    /// `{certificate}` or `{client_id}`. Left out if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    mqtt_topics: Vec<String>,
}

impl RoleGrant {
    pub(super) fn of(grant: &Grant) -> Self {
        Self {
            actions: texts(grant.actions.iter().map(|action| action.name())),
            topics: texts(grant.topics.iter().filter(|one| one.mqtt_filter().is_none())),
            mqtt_topics: texts(grant.topics.iter().filter_map(GrantPattern::mqtt_filter)),
            groups: texts(&grant.groups),
        }
    }

    fn parse(&self, field: &str) -> Result<Grant, Problem> {
        let action = |name: &String| {
            ACTIONS.into_iter().find(|action| action.name() == name.as_str()).ok_or_else(|| {
                let rule = format!("must be publish, consume, manage or admin, got '{name}'");
                Problem::invalid(&format!("{field}.actions"), rule)
            })
        };
        let actions = self.actions.iter().map(action).collect::<Result<_, _>>()?;
        if !self.mqtt_topics.is_empty() && self.actions == [Action::Manage.name()] {
            return Err(Problem::invalid(
                &format!("{field}.mqtt_topics"),
                "needs publish or consume",
            ));
        }
        let mut topics: Vec<GrantPattern> = parse_all(&format!("{field}.topics"), &self.topics)?;
        for filter in &self.mqtt_topics {
            let refuse = |error| {
                Problem::invalid(&format!("{field}.mqtt_topics"), format!("'{filter}': {error}"))
            };
            topics.push(GrantPattern::of_mqtt(filter).map_err(refuse)?);
        }
        Ok(Grant {
            actions,
            topics,
            groups: parse_all::<GrantPattern, _>(&format!("{field}.groups"), &self.groups)?,
        })
    }
}

/// A named set of permissions.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct RoleDefinition {
    /// Role name. Optional if the path has it.
    name: Option<String>,
    /// Free text for operators.
    description: Option<String>,
    /// Access to the cluster as a whole: `none` (the default), `monitor` or `admin`.
    cluster: Option<String>,
    /// Access to topics and groups.
    #[serde(default, deserialize_with = "given_list")]
    #[schema(value_type = Vec<RoleGrant>)]
    grants: Option<Vec<RoleGrant>>,
    /// Principals that have the role without listing it, such as `cert:billing` or
    /// `oidc-group:ops`. A final `*` stands for any text.
    #[serde(default, deserialize_with = "given_list")]
    #[schema(value_type = Vec<String>)]
    members: Option<Vec<String>>,
    /// Whether the role cannot be changed. Ignored in a request.
    #[serde(default)]
    built_in: bool,
    /// Changes with the role. A PUT that sends it back fails if the role has been changed or
    /// deleted since. A POST ignores it.
    version: Option<String>,
}

impl RoleDefinition {
    fn of(role: &Role) -> Self {
        Self {
            name: Some(role.name.to_string()),
            description: Some(role.description.clone()),
            cluster: Some(role.cluster.name().to_owned()),
            grants: Some(role.grants.iter().map(RoleGrant::of).collect()),
            members: Some(texts(&role.members)),
            built_in: Role::is_built_in(role.name.as_str()),
            version: Some(role.version()),
        }
    }

    fn into_patch(self, name: &AccessName) -> Result<RolePatch, Problem> {
        if self.name.as_ref().is_some_and(|given| given != name.as_str()) {
            return Err(Problem::invalid("name", "differs from the path; a role keeps its name"));
        }
        let members = self.members.map(|members| parse_all::<Selector, _>("members", &members));
        Ok(RolePatch {
            version: self.version,
            description: self.description,
            cluster: self.cluster.as_deref().map(parse_cluster_access).transpose()?,
            grants: self.grants.as_deref().map(parse_grants).transpose()?,
            members: members.transpose()?,
        })
    }
}

/// Reads a list that may be omitted. It refuses `null`, which could mean to keep or to empty it.
fn given_list<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<Vec<T>>, D::Error> {
    Vec::deserialize(from).map(Some)
}

fn parse_cluster_access(level: &str) -> Result<ClusterAccess, Problem> {
    let access = ACCESS_LEVELS.into_iter().find(|access| access.name() == level);
    access.ok_or_else(|| {
        Problem::invalid("cluster", format!("must be none, monitor or admin, got '{level}'"))
    })
}

fn parse_grants(grants: &[RoleGrant]) -> Result<Vec<Grant>, Problem> {
    grants.iter().enumerate().map(|(at, grant)| grant.parse(&format!("grants[{at}]"))).collect()
}

/// A list of roles.
#[derive(Serialize, ToSchema)]
struct RoleList {
    /// Number of roles.
    count: usize,
    /// The roles, sorted by name.
    roles: Vec<RoleDefinition>,
}

/// Lists the roles.
#[utoipa::path(
    get, path = "/auth/roles", tag = "auth",
    responses((status = 200, description = "The roles", body = RoleList))
)]
pub(in crate::api) async fn list_roles(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    let all = service.authentication().list_roles(&caller).await?;
    let roles = all.iter().map(|role| RoleDefinition::of(role)).collect();
    Ok(json(StatusCode::OK, &RoleList { count: all.len(), roles }))
}

/// Creates a role.
#[utoipa::path(
    post, path = "/auth/roles", tag = "auth",
    request_body = RoleDefinition,
    responses(
        (status = 201, description = "The new role", body = RoleDefinition),
        (status = 409, description = "The role exists"),
    )
)]
pub(in crate::api) async fn create_role(
    State(service): State<Service>,
    caller: Caller,
    request: Request,
) -> Result<Response, Problem> {
    let definition: RoleDefinition = decode::parse(&body::read(&service, request).await?.bytes)?;
    let name = definition.name.as_deref().ok_or_else(|| Problem::invalid("name", "required"))?;
    let name: AccessName = parse("name", name)?;
    let role = definition.into_patch(&name)?.create(name);
    service.authentication().create_role(&caller, &role).await?;
    Ok(json(StatusCode::CREATED, &RoleDefinition::of(&role)))
}

/// Returns a role.
#[utoipa::path(
    get, path = "/auth/roles/{name}", tag = "auth",
    responses((status = 200, description = "The role", body = RoleDefinition))
)]
pub(in crate::api) async fn get_role(
    State(service): State<Service>,
    caller: Caller,
    name: PathParam,
) -> Result<Response, Problem> {
    let role = service.authentication().describe_role(&caller, &name.parse()?).await?;
    Ok(json(StatusCode::OK, &RoleDefinition::of(&role)))
}

/// Creates or changes a role.
///
/// Omitted fields stay as they are, and an empty list removes all grants or members.
#[utoipa::path(
    put, path = "/auth/roles/{name}", tag = "auth",
    request_body = RoleDefinition,
    responses(
        (status = 200, description = "The updated role", body = RoleDefinition),
        (status = 201, description = "The new role", body = RoleDefinition),
        (status = 404, description = "The role of `version` is gone"),
        (status = 409, description = "It is built in, or has changed"),
    )
)]
pub(in crate::api) async fn put_role(
    State(service): State<Service>,
    caller: Caller,
    name: PathParam,
    request: Request,
) -> Result<Response, Problem> {
    let name: AccessName = name.parse()?;
    let definition: RoleDefinition = decode::parse(&body::read(&service, request).await?.bytes)?;
    let patch = definition.into_patch(&name)?;
    let (role, is_new) = service.authentication().put_role(&caller, &name, &patch).await?;
    let status = if is_new { StatusCode::CREATED } else { StatusCode::OK };
    Ok(json(status, &RoleDefinition::of(&role)))
}

/// Deletes a role, and removes it from all users and tokens.
#[utoipa::path(
    delete, path = "/auth/roles/{name}", tag = "auth",
    responses(
        (status = 200, description = "The role was deleted", body = Deleted),
        (status = 409, description = "The role is built in"),
    )
)]
pub(in crate::api) async fn delete_role(
    State(service): State<Service>,
    caller: Caller,
    name: PathParam,
) -> Result<Response, Problem> {
    service.authentication().delete_role(&caller, &name.parse()?).await?;
    Ok(json(StatusCode::OK, &Deleted::named(name.0)))
}
