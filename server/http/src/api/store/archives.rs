//! /store/archives: lists, verifies and restores the data that clusters have archived in the object
//! store.

use std::fmt::Display;
use std::str::FromStr;

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::ids::{ClusterId, TopicName};
use sprawl_server_formats::duration;
use sprawl_server_formats::duration::Span;
use sprawl_server_service::archive::archives::{
    ArchiveContents, ArchiveInfo, ArchivePosition, VerifyOutcome,
};
use sprawl_server_service::archive::copy_status::CopyProgress;
use sprawl_server_service::archive::restore::{RestoreOptions, parse_until};
use sprawl_server_service::topics::topic_settings::check_lifetime;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use crate::api::codec::query::PathParam;
use crate::api::codec::schema::{given, nullable_duration};
use crate::api::codec::{body, decode, integer, schema, texts};
use crate::api::json;
use crate::problem::Problem;

/// The archives in the object store.
#[derive(Serialize, ToSchema)]
pub(crate) struct Archives {
    /// One entry for each cluster that has archived data.
    archives: Vec<ArchivedCluster>,
}

/// The archive of one cluster.
#[derive(Serialize, ToSchema)]
struct ArchivedCluster {
    /// Cluster id.
    cluster_id: String,
    /// Whether this is the cluster of the responding node.
    is_own: bool,
    /// Names of the cluster's nodes.
    nodes: Vec<String>,
    /// Archived topics. An archived topic can be restored if it does not exist in this cluster.
    topics: Vec<String>,
    /// Archived subscriptions.
    subscriptions: Vec<String>,
    /// Topics of this cluster with partitions that no disk holds any more. They can be restored.
    lost: Vec<String>,
    /// The error, if the cluster's archived metadata is unreadable; otherwise `null`.
    problem: Option<String>,
    /// Whether the archive has schemas, functions, jobs or connectors.
    has_catalog: bool,
}

impl From<ArchiveInfo> for ArchivedCluster {
    fn from(ArchiveInfo { cluster, is_own, contents }: ArchiveInfo) -> Self {
        let (contents, problem) = match contents {
            Ok(contents) => (contents, None),
            Err(reason) => (ArchiveContents::default(), Some(reason)),
        };
        Self {
            cluster_id: cluster.to_string(),
            is_own,
            nodes: contents.nodes,
            topics: texts(contents.topics),
            subscriptions: texts(contents.subscriptions),
            lost: texts(contents.lost),
            problem,
            has_catalog: contents.has_catalog,
        }
    }
}

/// A request to restore a topic.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Wanted {
    /// Id of the cluster that archived the topic.
    #[schema(value_type = schema::Hexadecimal, inline)]
    cluster_id: String,
    /// Topic name.
    #[schema(value_type = schema::Name, inline)]
    topic: String,
    /// New minimum retention, which counts from the restore. `null` retains messages forever.
    /// Defaults to the archived setting.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<schema::Span>, inline)]
    retention: Option<Option<Span>>,
    /// Restores only the messages that were stored at or before this time (RFC 3339). Defaults to
    /// all archived messages.
    until: Option<String>,
}

/// The result of a restore.
#[derive(Serialize, ToSchema)]
pub(crate) struct Restored {
    /// Always `restored`.
    status: &'static str,
    /// Topic name.
    topic: String,
    /// Number of messages restored.
    message_count: u64,
    /// Number of messages known to be lost because they were not yet archived. The true number may
    /// be higher.
    lost: u64,
    /// Timestamp of the newest restored message, or `null` if there is none.
    newest_message: Option<String>,
    /// Restored subscriptions. Each resumes from its position at the time the last segment was
    /// archived.
    subscriptions: Vec<String>,
    /// Subscriptions that were not restored because their ids are already in use.
    names_taken: Vec<String>,
    /// Number of archived messages that were left out because they were stored after `until`.
    left_out: u64,
    /// Number of offsets that retention or a purge had removed, and that no restore brings back.
    expired: u64,
    /// Number of restored messages that committed readers skip, because the archive has only a part
    /// of their Kafka transactions.
    aborted: u64,
}

/// A request for the progress of a restored topic's copy.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CopyQuestion {
    /// Topic name.
    #[schema(value_type = schema::Name, inline)]
    topic: String,
}

/// A request to verify the archive of a topic.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Check {
    /// Id of the cluster that archived the topic.
    #[schema(value_type = schema::Hexadecimal, inline)]
    cluster_id: String,
    /// Topic name.
    #[schema(value_type = schema::Name, inline)]
    topic: String,
    /// Partition at which to start. Defaults to 0.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(minimum = 0)]
    partition: Option<u32>,
    /// Offset in that partition at which to start. Defaults to the first offset.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(value_type = Option<schema::Position>, inline)]
    from: Option<u64>,
}

pub(super) fn parse_name<T: FromStr<Err: Display>>(text: String) -> Result<T, Problem> {
    PathParam(text).parse()
}

/// Lists the cluster archives in this node's object store.
#[utoipa::path(
    get, path = "/store/archives", tag = "store",
    responses(
        (status = 200, description = "The archives", body = Archives),
        (status = 409, description = "The node has no object store"),
        (status = 503, description = "The object store is unavailable; retry"),
    )
)]
pub(crate) async fn archives(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    let archives = service.archives().list(&caller).await?.into_iter().map(Into::into).collect();
    Ok(json(StatusCode::OK, &Archives { archives }))
}

/// The result of adopting an object store.
#[derive(Serialize, ToSchema)]
pub(crate) struct Adopted {
    /// Id of the cluster that now archives to the object store.
    cluster_id: String,
}

/// Adopts this node's object store as the cluster's archive.
///
/// Use this after the object store was emptied or replaced. Data that exists only in the previous
/// store is no longer read.
#[utoipa::path(
    post, path = "/store/archives/adopt", tag = "store",
    responses(
        (status = 200, description = "The cluster now archives to this object store",
            body = Adopted),
        (status = 409, description = "The node has no object store"),
        (status = 503, description = "The object store is unavailable; retry"),
    )
)]
pub(crate) async fn adopt(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    let cluster = service.archives().adopt_object_store(&caller).await?;
    Ok(json(StatusCode::OK, &Adopted { cluster_id: cluster.to_string() }))
}

/// Restores a topic from an archive, with its configuration and subscriptions.
///
/// Messages keep their offsets, and can be read at once. The topic then copies the objects of the
/// other cluster; keep those until `/store/archives/copy-status` reports that none is left.
///
/// For a topic of this cluster, only the partitions that no disk holds any more are restored.
/// Repeating the request returns the same result, unless other partitions of the topic are waiting
/// for nodes.
#[utoipa::path(
    post, path = "/store/archives/restore", tag = "store",
    request_body = Wanted,
    responses(
        (status = 200, description = "The topic was restored", body = Restored),
        (status = 404, description = "The cluster or topic is not in the archive"),
        (status = 409, description = "The topic already exists, no partition of this cluster's \
             topic is lost, compaction prevents `until`, or the node has no object store"),
        (status = 500, description = "Objects of the topic are missing or corrupt"),
        (status = 503, description = "Nothing was restored; retry"),
        (status = 504),
    )
)]
pub(crate) async fn restore(
    State(service): State<Service>,
    caller: Caller,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let buffered = body::read(&service, request).await?;
    let Wanted { cluster_id, topic, retention, until } = decode::parse(&buffered.bytes)?;
    let retention = check_lifetime("retention", nullable_duration(retention))?;
    let cluster: ClusterId = parse_name(cluster_id)?;
    let name: TopicName = PathParam(topic).stored_topic()?;
    let options = RestoreOptions { retention, until: parse_until(until.as_deref())? };
    let outcome = service.archives().restore_topic(&caller, cluster, &name, options).await?;
    let restored = Restored {
        status: "restored",
        topic: name.to_string(),
        message_count: outcome.message_count,
        lost: outcome.lost,
        newest_message: outcome.newest_message.map(duration::rfc3339),
        subscriptions: texts(outcome.subscriptions),
        names_taken: texts(outcome.names_taken),
        left_out: outcome.left_out,
        expired: outcome.expired,
        aborted: outcome.aborted,
    };
    Ok(json(StatusCode::OK, &restored))
}

/// Reports how much of a restored topic has yet to be copied from another cluster's archive.
#[utoipa::path(
    post, path = "/store/archives/copy-status", tag = "store",
    request_body = CopyQuestion,
    responses(
        (status = 200, description = "The progress of the copy", body = CopyProgress),
        (status = 404, description = "The topic does not exist"),
        (status = 409, description = "The node has no object store"),
        (status = 503, description = "The object store is unavailable; retry"),
    )
)]
pub(crate) async fn copy_status(
    State(service): State<Service>,
    caller: Caller,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let buffered = body::read(&service, request).await?;
    let CopyQuestion { topic } = decode::parse(&buffered.bytes)?;
    let name: TopicName = PathParam(topic).stored_topic()?;
    Ok(json(StatusCode::OK, &service.archives().copy_status(&caller, &name).await?))
}

/// Verifies the archived data of a topic.
///
/// One request reads for about five seconds. To continue, send another with the position in `next`.
#[utoipa::path(
    post, path = "/store/archives/check", tag = "store",
    request_body = Check,
    responses(
        (status = 200, description = "The result of the check", body = VerifyOutcome),
        (status = 404, description = "The cluster or topic is not in the archive"),
        (status = 409, description = "The node has no object store"),
        (status = 503, description = "The object store is unavailable; retry"),
    )
)]
pub(crate) async fn check(
    State(service): State<Service>,
    caller: Caller,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let buffered = body::read(&service, request).await?;
    let Check { cluster_id, topic, partition, from } = decode::parse(&buffered.bytes)?;
    let cluster: ClusterId = parse_name(cluster_id)?;
    let name: TopicName = PathParam(topic).stored_topic()?;
    let start = ArchivePosition { partition: partition.unwrap_or(0), from: from.unwrap_or(0) };
    Ok(json(StatusCode::OK, &service.archives().verify(&caller, cluster, &name, start).await?))
}
