//! GET /: lists the endpoints, or serves the web console to a browser.

use axum::http::header::VARY;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::Response;
use serde::Serialize;
use sprawl_server_service::VERSION;
use utoipa::ToSchema;
use utoipa::openapi::path::{Operation, PathItem};

use crate::api::codec::query::Query;
use crate::api::json;
use crate::console;
use crate::problem::Problem;

/// An overview of the API.
#[derive(Serialize, ToSchema)]
pub(crate) struct Index {
    /// Always `sprawl`.
    name: &'static str,
    /// Sprawl version.
    version: &'static str,
    /// Path of the OpenAPI document.
    openapi: &'static str,
    /// The endpoints, sorted by path.
    endpoints: Vec<Endpoint>,
}

/// An API endpoint.
#[derive(Serialize, ToSchema)]
struct Endpoint {
    /// HTTP method.
    method: &'static str,
    /// Path template.
    path: String,
    /// One-line description.
    summary: String,
}

/// Lists the endpoints.
///
/// A client that prefers `text/html`, such as a browser, gets the web console instead.
#[utoipa::path(
    get, path = "/", tag = "status",
    responses(
        (status = 200, description = "The endpoints, or the console",
            content((Index = "application/json"), (String = "text/html"))),
        (status = 304, description = "The console matches `If-None-Match`"),
    )
)]
pub(crate) async fn index(query: Query, headers: HeaderMap) -> Result<Response, Problem> {
    let wants_console = console::prefers_html(&headers);
    // After a single sign-on, the query holds the provider's response, which the page reads.
    if !wants_console {
        query.finish("")?;
    }
    let mut response = if wants_console { console::page().respond(&headers) } else { endpoints() };
    response.headers_mut().append(VARY, HeaderValue::from_static("accept"));
    Ok(response)
}

fn endpoints() -> Response {
    let document = super::document();
    let endpoints = document.paths.paths.iter().flat_map(|(path, item)| {
        operations(item).map(|(method, operation)| Endpoint {
            method,
            path: path.clone(),
            summary: operation.summary.clone().unwrap_or_default(),
        })
    });
    let index = Index {
        name: "sprawl",
        version: VERSION,
        openapi: "/openapi.json",
        endpoints: endpoints.collect(),
    };
    json(StatusCode::OK, &index)
}

pub(in crate::api::routes) fn operations(
    item: &PathItem,
) -> impl Iterator<Item = (&'static str, &Operation)> {
    let all = [
        ("GET", &item.get),
        ("PUT", &item.put),
        ("POST", &item.post),
        ("PATCH", &item.patch),
        ("DELETE", &item.delete),
    ];
    all.into_iter().filter_map(|(method, operation)| Some((method, operation.as_ref()?)))
}
