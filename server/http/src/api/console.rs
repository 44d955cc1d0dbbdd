//! GET /console/{file}: the files of the web console. Its page is served by GET /.

use axum::http::HeaderMap;
use axum::response::Response;

use super::codec::query::PathParam;
use crate::console;
use crate::problem::{Kind, Problem};

/// Returns a file of the web console.
///
/// To use the console, open `/` in a browser.
#[utoipa::path(
    get, path = "/console/{file}", tag = "status",
    params(("file" = String, Path, description = "File name", example = "licenses.txt")),
    responses(
        (status = 200, description = "The file", content(
            (String = "text/javascript"), (String = "text/css"), (String = "image/svg+xml"),
            (String = "text/plain"),
        )),
        (status = 304, description = "The file matches `If-None-Match`"),
        (status = 404, description = "The file does not exist"),
    )
)]
pub(super) async fn console_file(
    PathParam(name): PathParam,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let missing = || {
        let detail = format!("the console has no file '{name}'; open / in a browser to use it");
        Problem::new(Kind::Absent, detail)
    };
    Ok(console::file(&name).ok_or_else(missing)?.respond(&headers))
}
