//! /connectors: creates, lists, describes, edits, pauses, resumes and deletes connectors.

mod documents;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use sprawl_server_jobs::Connectors;
use sprawl_server_service::{Caller, Service};

use crate::api::codec::query::{PathParam, Query};
use crate::api::codec::{body, decode};
use crate::api::json;
use crate::problem::Problem;
use documents::{Connector, ConnectorDefinition, ConnectorEdit, ConnectorList};

/// Lists the connectors.
#[utoipa::path(
    get, path = "/connectors", tag = "connectors",
    responses((status = 200, description = "The connectors", body = ConnectorList))
)]
pub(super) async fn list_connectors(
    State(connectors): State<Connectors>,
    caller: Caller,
) -> Result<Response, Problem> {
    let connectors =
        connectors.list_connectors(&caller).await?.into_iter().map(Into::into).collect();
    Ok(json(StatusCode::OK, &ConnectorList { connectors }))
}

/// Creates a connector and starts it.
///
/// Its destination must be on the node's allow-list, and the node must have its secrets. Repeating
/// the request with the same settings returns the existing connector.
#[utoipa::path(
    post, path = "/connectors", tag = "connectors",
    request_body = ConnectorDefinition,
    responses(
        (status = 201, description = "The connector", body = Connector),
        (status = 409, description = "The name is taken, or there are too many connectors"),
    )
)]
pub(super) async fn create_connector(
    State(service): State<Service>,
    State(connectors): State<Connectors>,
    caller: Caller,
    request: Request,
) -> Result<Response, Problem> {
    let definition: ConnectorDefinition =
        decode::parse(&body::read(&service, request).await?.bytes)?;
    let info = connectors.create_connector(&caller, &definition.into()).await?;
    Ok(json(StatusCode::CREATED, &Connector::from(info)))
}

/// Returns the settings, the status and the lag of a connector.
#[utoipa::path(
    get, path = "/connectors/{name}", tag = "connectors",
    responses((status = 200, description = "The connector", body = Connector))
)]
pub(super) async fn get_connector(
    State(connectors): State<Connectors>,
    caller: Caller,
    PathParam(name): PathParam,
) -> Result<Response, Problem> {
    let info = connectors.describe_connector(&caller, &name).await?;
    Ok(json(StatusCode::OK, &Connector::from(info)))
}

/// Changes the settings of a connector. It keeps its position, and tries again if it had failed.
#[utoipa::path(
    patch, path = "/connectors/{name}", tag = "connectors",
    request_body = ConnectorEdit,
    responses(
        (status = 200, description = "The connector", body = Connector),
        (status = 409, description = "The connector changed meanwhile"),
    )
)]
pub(super) async fn edit_connector(
    State(service): State<Service>,
    State(connectors): State<Connectors>,
    caller: Caller,
    PathParam(name): PathParam,
    request: Request,
) -> Result<Response, Problem> {
    Connectors::check_name(&name)?;
    let edit: ConnectorEdit = decode::parse(&body::read(&service, request).await?.bytes)?;
    let info = connectors.update_connector(&caller, &name, &edit.into()).await?;
    Ok(json(StatusCode::OK, &Connector::from(info)))
}

/// Deletes a connector, and the replication slot of a source. Its topics are kept.
///
/// If the slot cannot be dropped, the connector is only paused, and the answer is 503.
#[utoipa::path(
    delete, path = "/connectors/{name}", tag = "connectors",
    params(
        ("force" = Option<bool>, Query,
            description = "Delete the connector even if its replication slot cannot be dropped"),
    ),
    responses(
        (status = 204, description = "The connector was deleted"),
        (status = 409, description = "The connector changed meanwhile"),
    )
)]
pub(super) async fn delete_connector(
    State(connectors): State<Connectors>,
    caller: Caller,
    PathParam(name): PathParam,
    mut query: Query,
) -> Result<StatusCode, Problem> {
    let is_forced = query.boolean("force")?;
    query.finish("force")?;
    connectors.delete_connector(&caller, &name, is_forced).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Makes the client the owner of a connector, which then runs under its grants and quotas.
#[utoipa::path(
    post, path = "/connectors/{name}/take-ownership", tag = "connectors",
    responses(
        (status = 200, description = "The connector", body = Connector),
        (status = 409, description = "Authentication is off"),
    )
)]
pub(super) async fn take_connector(
    State(connectors): State<Connectors>,
    caller: Caller,
    PathParam(name): PathParam,
) -> Result<Response, Problem> {
    Ok(json(StatusCode::OK, &Connector::from(connectors.take_connector(&caller, &name).await?)))
}

/// Pauses a connector. It keeps its position.
#[utoipa::path(
    post, path = "/connectors/{name}/pause", tag = "connectors",
    responses((status = 200, description = "The connector", body = Connector))
)]
pub(super) async fn pause_connector(
    State(connectors): State<Connectors>,
    caller: Caller,
    PathParam(name): PathParam,
) -> Result<Response, Problem> {
    let info = connectors.pause_connector(&caller, &name).await?;
    Ok(json(StatusCode::OK, &Connector::from(info)))
}

/// Resumes a paused or failed connector, or ends the backoff of one that is retrying.
///
/// A sink that failed because its input is gone continues with the messages that are left.
#[utoipa::path(
    post, path = "/connectors/{name}/resume", tag = "connectors",
    responses((status = 200, description = "The connector", body = Connector))
)]
pub(super) async fn resume_connector(
    State(connectors): State<Connectors>,
    caller: Caller,
    PathParam(name): PathParam,
) -> Result<Response, Problem> {
    let info = connectors.resume_connector(&caller, &name).await?;
    Ok(json(StatusCode::OK, &Connector::from(info)))
}
