//! POST /backup: archives everything up to now.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_server_formats::duration;
use sprawl_server_service::archive::backup::{BackupReport, TopicBackup};
use sprawl_server_service::catalog::catalog_counts::CatalogCounts;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use crate::api::codec::query::NoQuery;
use crate::api::json;
use crate::problem::{Problem, ProblemDocument};

/// The contents of the object store after a backup.
#[derive(Serialize, ToSchema)]
pub(crate) struct Backup {
    /// Id of the cluster, which names its archive.
    cluster_id: String,
    /// Time at which the backup started. All that was acknowledged before it is in the backup.
    time: String,
    /// Number of archived messages.
    messages: u64,
    /// Size of their objects, in bytes.
    bytes: u64,
    /// Number of subscriptions and consumer groups.
    subscriptions: usize,
    /// Number of users.
    users: usize,
    /// Number of schemas.
    schemas: u64,
    /// Number of custom functions.
    functions: usize,
    /// Number of jobs.
    jobs: usize,
    /// Number of connectors.
    connectors: usize,
    /// The topics, sorted by name.
    archived: Vec<BackedUpTopic>,
}

/// The archived part of one topic.
#[derive(Serialize, ToSchema)]
struct BackedUpTopic {
    /// Topic name.
    topic: String,
    /// Number of archived messages.
    messages: u64,
    /// Size of their objects, in bytes.
    bytes: u64,
    /// For each partition, the offset below which all retained messages are archived.
    end_offsets: Vec<u64>,
}

impl From<BackupReport> for Backup {
    fn from(report: BackupReport) -> Self {
        let BackupReport { cluster, time, topics, subscriptions, users, catalog } = report;
        let CatalogCounts { schemas, functions, jobs, connectors } = catalog;
        let topics = topics.into_iter().map(|(name, topic)| {
            let TopicBackup { messages, bytes, end_offsets } = topic;
            BackedUpTopic { topic: name.to_string(), messages, bytes, end_offsets }
        });
        let archived: Vec<_> = topics.collect();
        Self {
            cluster_id: cluster.to_string(),
            time: duration::rfc3339(time),
            messages: archived.iter().map(|topic| topic.messages).sum(),
            bytes: archived.iter().map(|topic| topic.bytes).sum(),
            subscriptions,
            users,
            schemas,
            functions,
            jobs,
            connectors,
            archived,
        }
    }
}

/// Archives all messages, consumer positions and metadata up to now.
///
/// Responds once the object store has all of them, or fails after ten minutes. Publishing and
/// consuming continue meanwhile. Repeating the request uploads only what is new.
#[utoipa::path(
    post, path = "/backup", tag = "store",
    responses(
        (status = 200, description = "The backup is complete", body = Backup),
        (status = 409, description = "The node has no object store", body = ProblemDocument),
        (status = 503, description = "The backup is incomplete; retry", body = ProblemDocument),
        (status = 504, description = "The outcome is unknown; retry", body = ProblemDocument),
    )
)]
pub(crate) async fn back_up(
    State(service): State<Service>,
    caller: Caller,
    _: NoQuery,
) -> Result<Response, Problem> {
    Ok(json(StatusCode::OK, &Backup::from(service.back_up(&caller).await?)))
}
