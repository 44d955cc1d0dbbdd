//! /functions: lists, registers and deletes the custom functions of SQL.

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use sprawl_server_formats::duration;
use sprawl_server_jobs::Jobs;
use sprawl_server_jobs::streams::{FunctionRequest, ModuleSource, check_name};
use sprawl_server_service::catalog::function_definition::{FunctionDefinition, FunctionType};
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use crate::api::codec::query::PathParam;
use crate::api::codec::{body, decode};
use crate::api::json;
use crate::problem::{Kind, Problem};

/// A custom function to register. Give either `wat` or `wasm_base64`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewFunction {
    /// The module in WebAssembly's text format.
    wat: Option<String>,
    /// The module in WebAssembly's binary format, in base64.
    wasm_base64: Option<String>,
    /// Types of the parameters.
    parameters: Vec<FunctionType>,
    /// Type of the result.
    returns: FunctionType,
    /// Name under which the module exports the function. Defaults to the function's name.
    export: Option<String>,
}

/// A custom function, without its module.
#[derive(Serialize, ToSchema)]
pub(crate) struct CustomFunction {
    /// Name by which queries call the function.
    name: String,
    /// Types of the parameters.
    parameters: Vec<FunctionType>,
    /// Type of the result.
    returns: FunctionType,
    /// Name under which the module exports the function.
    export: String,
    /// Size of the module in bytes.
    bytes: usize,
    /// Time of registration (RFC 3339).
    created_at: String,
}

/// The custom functions of the cluster.
#[derive(Serialize, ToSchema)]
pub(crate) struct CustomFunctions {
    /// The functions, sorted by name.
    functions: Vec<CustomFunction>,
}

impl From<(String, FunctionDefinition)> for CustomFunction {
    fn from((name, definition): (String, FunctionDefinition)) -> Self {
        let FunctionDefinition { parameters, returns, export, bytes, created, .. } = definition;
        Self { name, parameters, returns, export, bytes, created_at: duration::rfc3339(created) }
    }
}

/// Lists the custom functions.
#[utoipa::path(
    get, path = "/functions", tag = "streams",
    responses((status = 200, description = "The functions", body = CustomFunctions))
)]
pub(crate) async fn list_functions(
    State(jobs): State<Jobs>,
    caller: Caller,
) -> Result<Response, Problem> {
    let functions = jobs.list_functions(&caller).await?.into_iter().map(Into::into).collect();
    Ok(json(StatusCode::OK, &CustomFunctions { functions }))
}

/// Describes a custom function.
#[utoipa::path(
    get, path = "/functions/{name}", tag = "streams",
    responses(
        (status = 200, description = "The function", body = CustomFunction),
        (status = 404, description = "The function does not exist"),
    )
)]
pub(crate) async fn get_function(
    State(jobs): State<Jobs>,
    caller: Caller,
    PathParam(name): PathParam,
) -> Result<Response, Problem> {
    let function = jobs.describe_function(&caller, &name).await?;
    Ok(json(StatusCode::OK, &CustomFunction::from(function)))
}

/// Registers a WebAssembly function for use in SQL, or replaces one that no job uses.
#[utoipa::path(
    put, path = "/functions/{name}", tag = "streams",
    request_body = NewFunction,
    responses(
        (status = 200, description = "The function is registered", body = CustomFunction),
        (status = 409, description = "A job uses the function, or a limit is reached"),
        (status = 422, description = "The name or the module is invalid"),
        (status = 503, description = "Nothing was changed; retry"),
    )
)]
pub(crate) async fn put_function(
    State(service): State<Service>,
    State(jobs): State<Jobs>,
    caller: Caller,
    PathParam(name): PathParam,
    request: HttpRequest,
) -> Result<Response, Problem> {
    check_name(&name)?;
    let buffered = body::read(&service, request).await?;
    let NewFunction { wat, wasm_base64, parameters, returns, export } =
        decode::parse(&buffered.bytes)?;
    let module = match (wat, wasm_base64) {
        (Some(text), None) => ModuleSource::Text(text),
        (None, Some(encoded)) => {
            ModuleSource::Binary(STANDARD.decode(encoded).map_err(|error| {
                Problem::new(Kind::Impossible, format!("wasm_base64: invalid base64: {error}"))
            })?)
        }
        (Some(_), Some(_)) | (None, None) => {
            return Err(Problem::new(Kind::Impossible, "give either wat or wasm_base64"));
        }
    };
    let request = FunctionRequest { module, parameters, returns, export };
    let function = jobs.put_function(&caller, &name, request).await?;
    Ok(json(StatusCode::OK, &CustomFunction::from(function)))
}

/// Deletes a custom function that no job uses.
#[utoipa::path(
    delete, path = "/functions/{name}", tag = "streams",
    responses(
        (status = 204, description = "The function was deleted"),
        (status = 404, description = "The function does not exist"),
        (status = 409, description = "A job uses the function"),
        (status = 503, description = "The function was not deleted; retry"),
    )
)]
pub(crate) async fn delete_function(
    State(jobs): State<Jobs>,
    caller: Caller,
    PathParam(name): PathParam,
) -> Result<Response, Problem> {
    jobs.delete_function(&caller, &name).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
