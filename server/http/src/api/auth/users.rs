//! /auth/users: creates, lists, changes and deletes local users.

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::access::{AccessName, User};
use sprawl_server_formats::duration::rfc3339;
use sprawl_server_service::authentication::users::UserChange;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::fields::{PasswordField, parse, parse_all};
use crate::api::codec::query::PathParam;
use crate::api::codec::schema::Deleted;
use crate::api::codec::{body, decode, texts};
use crate::api::json;
use crate::problem::Problem;

/// A local user.
#[derive(Serialize, ToSchema)]
struct UserInfo {
    /// User name.
    name: String,
    /// The roles that the user lists.
    roles: Vec<String>,
    /// Time of creation.
    created_at: String,
    /// Changes with the roles. An edit that sends it back cannot undo another edit.
    version: String,
}

impl UserInfo {
    fn of(user: &User) -> Self {
        let User { name, roles, created, .. } = user;
        Self {
            name: name.to_string(),
            roles: texts(roles),
            created_at: rfc3339(*created),
            version: user.version(),
        }
    }
}

/// A list of users.
#[derive(Serialize, ToSchema)]
struct UserList {
    /// Number of users.
    count: usize,
    /// The users, sorted by name.
    users: Vec<UserInfo>,
}

/// The definition of a new user.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewUser {
    /// User name.
    name: String,
    /// Password of at least 8 characters.
    #[schema(value_type = String, format = Password)]
    password: PasswordField,
    /// Names of existing roles.
    #[serde(default)]
    roles: Vec<String>,
}

/// The changes to a user. Omitted fields stay as they are.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct UserPatch {
    /// Replaces the roles.
    roles: Option<Vec<String>>,
    /// Replaces the password, and ends the user's sessions.
    #[schema(value_type = Option<String>, format = Password)]
    password: Option<PasswordField>,
    /// The password until now. Required unless the caller is a cluster admin.
    #[schema(value_type = Option<String>, format = Password)]
    current_password: Option<PasswordField>,
    /// The `version` that the client has read. The edit fails if the user has changed since.
    version: Option<String>,
}

/// Lists the local users.
#[utoipa::path(
    get, path = "/auth/users", tag = "auth",
    responses((status = 200, description = "The users", body = UserList))
)]
pub(in crate::api) async fn list_users(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    let all = service.authentication().list_users(&caller).await?;
    let users = all.iter().map(|user| UserInfo::of(user)).collect();
    Ok(json(StatusCode::OK, &UserList { count: all.len(), users }))
}

/// Creates a user with a password.
#[utoipa::path(
    post, path = "/auth/users", tag = "auth",
    request_body = NewUser,
    responses(
        (status = 201, description = "The new user", body = UserInfo),
        (status = 409, description = "The user exists"),
    )
)]
pub(in crate::api) async fn create_user(
    State(service): State<Service>,
    caller: Caller,
    request: Request,
) -> Result<Response, Problem> {
    let new: NewUser = decode::parse(&body::read(&service, request).await?.bytes)?;
    let name = parse("name", &new.name)?;
    let roles = parse_all::<AccessName, _>("roles", &new.roles)?;
    let user = service.authentication().create_user(&caller, name, new.password.0, roles).await?;
    Ok(json(StatusCode::CREATED, &UserInfo::of(&user)))
}

/// Returns a user.
#[utoipa::path(
    get, path = "/auth/users/{name}", tag = "auth",
    responses((status = 200, description = "The user", body = UserInfo))
)]
pub(in crate::api) async fn get_user(
    State(service): State<Service>,
    caller: Caller,
    name: PathParam,
) -> Result<Response, Problem> {
    let user = service.authentication().describe_user(&caller, &name.parse()?).await?;
    Ok(json(StatusCode::OK, &UserInfo::of(&user)))
}

/// Changes the roles or the password of a user.
///
/// Users may change their own password by also sending the current one.
#[utoipa::path(
    patch, path = "/auth/users/{name}", tag = "auth",
    request_body = UserPatch,
    responses(
        (status = 200, description = "The updated user", body = UserInfo),
        (status = 409, description = "The user has another version"),
    )
)]
pub(in crate::api) async fn update_user(
    State(service): State<Service>,
    caller: Caller,
    name: PathParam,
    request: Request,
) -> Result<Response, Problem> {
    let name = name.parse()?;
    service.authentication().authorize_admin_or_user(&caller, &name)?;
    let patch: UserPatch = decode::parse(&body::read(&service, request).await?.bytes)?;
    let UserPatch { roles, password, current_password, version } = patch;
    let roles = roles.map(|roles| parse_all::<AccessName, _>("roles", &roles)).transpose()?;
    let [password, current_password] = [password, current_password].map(|given| Some(given?.0));
    let change = UserChange { roles, password, current_password, version };
    let user = service.authentication().update_user(&caller, &name, change).await?;
    Ok(json(StatusCode::OK, &UserInfo::of(&user)))
}

/// Deletes a user, and ends the user's sessions.
#[utoipa::path(
    delete, path = "/auth/users/{name}", tag = "auth",
    responses((status = 200, description = "The user was deleted", body = Deleted))
)]
pub(in crate::api) async fn delete_user(
    State(service): State<Service>,
    caller: Caller,
    name: PathParam,
) -> Result<Response, Problem> {
    service.authentication().delete_user(&caller, &name.parse()?).await?;
    Ok(json(StatusCode::OK, &Deleted::named(name.0)))
}
