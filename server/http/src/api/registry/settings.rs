//! /registry/config and /registry/mode: the settings of the registry and of its subjects.

use axum::extract::{Request, State};
use serde::{Deserialize, Serialize};
use sprawl_server_service::schemas::{Config, Mode, RegistryError, SubjectName};
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::request::SubjectPath;
use super::response::{Reply, reply};
use crate::api::codec::query::Query;
use crate::api::codec::{body, decode};

/// The configuration of a subject or of the registry.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct RegistryConfig {
    /// `NONE`, `BACKWARD`, `FORWARD` or `FULL`; the last three may end in `_TRANSITIVE`.
    compatibility_level: &'static str,
    /// Whether every request normalizes its schema. It is absent unless it was set.
    #[serde(skip_serializing_if = "Option::is_none")]
    normalize: Option<bool>,
}

/// A change of the configuration.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct RegistryConfigChange {
    /// `NONE`, `BACKWARD`, `FORWARD` or `FULL`; the last three may end in `_TRANSITIVE`. A request
    /// that sets `normalize` may leave it out.
    #[serde(default, alias = "compatibilityLevel")]
    #[schema(value_type = String, required = true)]
    compatibility: Option<String>,
    /// Whether every request normalizes its schema, as with the query parameter of that name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    normalize: Option<bool>,
}

/// A mode.
#[derive(Serialize, Deserialize, ToSchema)]
struct RegistryMode {
    /// `READWRITE`, `READONLY` or `IMPORT`.
    mode: String,
}

/// Returns the compatibility level of the subjects that have none of their own.
#[utoipa::path(
    get, path = "/registry/config", tag = "registry",
    responses((status = 200, description = "The level", body = RegistryConfig))
)]
pub(in crate::api) async fn get_registry_config(
    State(service): State<Service>,
    caller: Caller,
) -> Reply {
    config_reply(service.schemas().registry_config(&caller, None, true).await?)
}

/// Sets the compatibility level of the subjects that have none of their own.
#[utoipa::path(
    put, path = "/registry/config", tag = "registry",
    request_body = RegistryConfigChange,
    responses((status = 200, description = "The new level", body = RegistryConfigChange))
)]
pub(in crate::api) async fn put_registry_config(
    State(service): State<Service>,
    caller: Caller,
    request: Request,
) -> Reply {
    put_config(&service, &caller, None, request).await
}

/// Resets the registry's compatibility level to `BACKWARD`.
#[utoipa::path(
    delete, path = "/registry/config", tag = "registry",
    responses((status = 200, description = "The previous level", body = RegistryConfig))
)]
pub(in crate::api) async fn delete_registry_config(
    State(service): State<Service>,
    caller: Caller,
) -> Reply {
    config_reply(service.schemas().remove_registry_config(&caller, None).await?)
}

/// Returns the compatibility level of a subject.
#[utoipa::path(
    get, path = "/registry/config/{subject}", tag = "registry",
    params(("defaultToGlobal" = Option<bool>, Query)),
    responses((status = 200, description = "The level", body = RegistryConfig))
)]
pub(in crate::api) async fn get_subject_config(
    State(service): State<Service>,
    caller: Caller,
    SubjectPath(subject): SubjectPath,
    mut query: Query,
) -> Reply {
    let inherit = query.boolean("defaultToGlobal")?;
    config_reply(service.schemas().registry_config(&caller, Some(subject), inherit).await?)
}

/// Sets the compatibility level of a subject.
#[utoipa::path(
    put, path = "/registry/config/{subject}", tag = "registry",
    request_body = RegistryConfigChange,
    responses((status = 200, description = "The new level", body = RegistryConfigChange))
)]
pub(in crate::api) async fn put_subject_config(
    State(service): State<Service>,
    caller: Caller,
    SubjectPath(subject): SubjectPath,
    request: Request,
) -> Reply {
    put_config(&service, &caller, Some(subject), request).await
}

/// Makes a subject use the compatibility level of the registry.
#[utoipa::path(
    delete, path = "/registry/config/{subject}", tag = "registry",
    responses((status = 200, description = "The previous level", body = RegistryConfig))
)]
pub(in crate::api) async fn delete_subject_config(
    State(service): State<Service>,
    caller: Caller,
    SubjectPath(subject): SubjectPath,
) -> Reply {
    config_reply(service.schemas().remove_registry_config(&caller, Some(subject)).await?)
}

/// Returns the mode of the subjects that have none of their own.
#[utoipa::path(
    get, path = "/registry/mode", tag = "registry",
    responses((status = 200, description = "The mode", body = RegistryMode))
)]
pub(in crate::api) async fn get_registry_mode(
    State(service): State<Service>,
    caller: Caller,
) -> Reply {
    mode_reply(service.schemas().registry_mode(&caller, None, true).await?)
}

/// Sets the mode of the subjects that have none of their own.
#[utoipa::path(
    put, path = "/registry/mode", tag = "registry",
    params(("force" = Option<bool>, Query)),
    request_body = RegistryMode,
    responses((status = 200, description = "The new mode", body = RegistryMode))
)]
pub(in crate::api) async fn put_registry_mode(
    State(service): State<Service>,
    caller: Caller,
    mut query: Query,
    request: Request,
) -> Reply {
    put_mode(&service, &caller, None, query.boolean("force")?, request).await
}

/// Returns the mode of a subject.
#[utoipa::path(
    get, path = "/registry/mode/{subject}", tag = "registry",
    params(("defaultToGlobal" = Option<bool>, Query)),
    responses((status = 200, description = "The mode", body = RegistryMode))
)]
pub(in crate::api) async fn get_subject_mode(
    State(service): State<Service>,
    caller: Caller,
    SubjectPath(subject): SubjectPath,
    mut query: Query,
) -> Reply {
    let inherit = query.boolean("defaultToGlobal")?;
    mode_reply(service.schemas().registry_mode(&caller, Some(subject), inherit).await?)
}

/// Sets the mode of a subject.
#[utoipa::path(
    put, path = "/registry/mode/{subject}", tag = "registry",
    params(("force" = Option<bool>, Query)),
    request_body = RegistryMode,
    responses((status = 200, description = "The new mode", body = RegistryMode))
)]
pub(in crate::api) async fn put_subject_mode(
    State(service): State<Service>,
    caller: Caller,
    SubjectPath(subject): SubjectPath,
    mut query: Query,
    request: Request,
) -> Reply {
    put_mode(&service, &caller, Some(subject), query.boolean("force")?, request).await
}

/// Makes a subject use the mode of the registry.
#[utoipa::path(
    delete, path = "/registry/mode/{subject}", tag = "registry",
    responses((status = 200, description = "The previous mode", body = RegistryMode))
)]
pub(in crate::api) async fn delete_subject_mode(
    State(service): State<Service>,
    caller: Caller,
    SubjectPath(subject): SubjectPath,
) -> Reply {
    let missing = RegistryError::NoMode(subject.to_string());
    mode_reply(
        service
            .schemas()
            .set_registry_mode(&caller, Some(subject), None, false)
            .await?
            .ok_or(missing)?,
    )
}

async fn put_config(
    service: &Service,
    caller: &Caller,
    subject: Option<SubjectName>,
    request: Request,
) -> Reply {
    let change: RegistryConfigChange = decode::parse(&body::read(service, request).await?.bytes)?;
    let RegistryConfigChange { compatibility, normalize } = change;
    let level = match compatibility {
        None if normalize.is_some() => None,
        name => Some(name.unwrap_or_default().parse()?),
    };
    let level = service.schemas().set_registry_config(caller, subject, level, normalize).await?;
    reply(&RegistryConfigChange { compatibility: Some(level.name().to_owned()), normalize })
}

async fn put_mode(
    service: &Service,
    caller: &Caller,
    subject: Option<SubjectName>,
    force: bool,
    request: Request,
) -> Reply {
    let change: RegistryMode = decode::parse(&body::read(service, request).await?.bytes)?;
    let mode: Mode = change.mode.parse()?;
    service.schemas().set_registry_mode(caller, subject, Some(mode), force).await?;
    mode_reply(mode)
}

fn config_reply(config: Config) -> Reply {
    let Config { compatibility, normalize } = config;
    reply(&RegistryConfig { compatibility_level: compatibility.name(), normalize })
}

fn mode_reply(mode: Mode) -> Reply {
    reply(&RegistryMode { mode: mode.name().to_owned() })
}
