//! POST /store/archives/restore-catalog: restores a lost cluster's schemas, functions, jobs and
//! connectors.

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_server_jobs::restore_catalog::CatalogOutcome;
use sprawl_server_jobs::restored_entry::{EntryOutcome, RestoredEntry, StartOffset};
use sprawl_server_service::Caller;
use sprawl_server_service::archive::restore::parse_until;
use utoipa::ToSchema;

use crate::api::ApiState;
use crate::api::codec::query::PathParam;
use crate::api::codec::{body, decode, schema};
use crate::api::json;
use crate::problem::Problem;

/// A request to restore the catalog.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RestoreCatalog {
    /// Id of the cluster that archived it.
    #[schema(value_type = schema::Hexadecimal, inline)]
    cluster_id: String,
    /// Leaves out the functions, jobs and connectors that were created after this time (RFC 3339).
    until: Option<String>,
}

/// The result of restoring a catalog.
#[derive(Serialize, ToSchema)]
pub(crate) struct RestoredCatalog {
    /// Number of archived schemas.
    schemas: u64,
    /// The first clash with a schema or subject of this cluster, or `null` if all were restored.
    schema_problem: Option<String>,
    /// The archived functions.
    functions: Vec<CatalogEntry>,
    /// The archived jobs.
    jobs: Vec<CatalogEntry>,
    /// The archived connectors.
    connectors: Vec<CatalogEntry>,
}

/// The result for one function, job or connector.
#[derive(Serialize, ToSchema)]
struct CatalogEntry {
    /// Its name.
    name: String,
    /// `restored`, `created_later` or `refused`.
    status: &'static str,
    /// The effect of resuming a restored job or connector, or the reason for a refusal.
    detail: Option<String>,
    /// The offsets at which a restored job or sink starts to read.
    starts: Vec<RestoredStart>,
}

/// The offset at which a restored job or sink starts to read a partition.
#[derive(Serialize, ToSchema)]
struct RestoredStart {
    /// Topic name.
    topic: String,
    /// Partition number.
    partition: u32,
    /// The first offset to read.
    offset: u64,
}

impl From<RestoredEntry> for CatalogEntry {
    fn from(RestoredEntry { name, outcome }: RestoredEntry) -> Self {
        let (status, detail, starts) = match outcome {
            EntryOutcome::Restored { starts, note } => {
                ("restored", note.map(str::to_owned), starts)
            }
            EntryOutcome::CreatedLater => ("created_later", None, Vec::new()),
            EntryOutcome::Refused(reason) => ("refused", Some(reason), Vec::new()),
        };
        let starts = starts.into_iter().map(|StartOffset { topic, partition, offset }| {
            RestoredStart { topic: topic.to_string(), partition, offset: offset.0 }
        });
        Self { name, status, detail, starts: starts.collect() }
    }
}

/// Restores the schemas, functions, jobs and connectors from another cluster's archive.
///
/// Restore the topics first. Schemas keep their ids. Jobs and connectors come back paused and
/// without their state. Nothing is overwritten, and repeating the request completes an interrupted
/// one.
#[utoipa::path(
    post, path = "/store/archives/restore-catalog", tag = "store",
    request_body = RestoreCatalog,
    responses(
        (status = 200, description = "The result for each entry", body = RestoredCatalog),
        (status = 404, description = "The archive does not exist"),
        (status = 409, description = "The archive is this cluster's, or the node has no object \
             store"),
        (status = 500, description = "The archive is corrupt"),
        (status = 503),
        (status = 504),
    )
)]
pub(crate) async fn restore_catalog(
    State(state): State<ApiState>,
    caller: Caller,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let buffered = body::read(&state.service, request).await?;
    let RestoreCatalog { cluster_id, until } = decode::parse(&buffered.bytes)?;
    let cluster = PathParam(cluster_id).parse()?;
    let until = parse_until(until.as_deref())?;
    let CatalogOutcome { schemas, schema_problem, functions, jobs, connectors } =
        state.jobs.restore_catalog(&state.connectors, &caller, cluster, until).await?;
    let [functions, jobs, connectors] = [functions, jobs, connectors]
        .map(|entries| entries.into_iter().map(CatalogEntry::from).collect());
    let restored = RestoredCatalog { schemas, schema_problem, functions, jobs, connectors };
    Ok(json(StatusCode::OK, &restored))
}
