//! /store/archives: what clusters have left in the object store, whether it is whole, and how it
//! comes back.

use std::fmt::Display;
use std::str::FromStr;

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::ids::{ClusterId, TopicName};
use utoipa::ToSchema;

use crate::api::codec::query::{Named, NoQuery};
use crate::api::codec::schema::{given, nullable_duration};
use crate::api::codec::{body, integer, schema};
use crate::api::json;
use crate::duration;
use crate::duration::Span;
use crate::problem::{Problem, ProblemDocument};
use crate::service::archives::{ArchiveContents, ArchiveInfo, ArchivePosition, VerifyOutcome};
use crate::service::topic_settings::check_lifetime;
use crate::service::{Caller, Service};

/// What the object store has.
#[derive(Serialize, ToSchema)]
pub(crate) struct Archives {
    /// The clusters that have archived anything.
    archives: Vec<ArchivedCluster>,
}

/// What a cluster has left there.
#[derive(Serialize, ToSchema)]
struct ArchivedCluster {
    /// The cluster.
    cluster_id: String,
    /// Whether this node belongs to it.
    is_own: bool,
    /// Its nodes, by their names.
    nodes: Vec<String>,
    /// Its topics; where they are not here any more, they can be restored.
    topics: Vec<String>,
    /// Its subscriptions.
    subscriptions: Vec<String>,
    /// Topics of this cluster of which no disk holds all partitions any more: they can be restored.
    lost: Vec<String>,
    /// Why nothing can be said of what it has left, though there is something.
    problem: Option<String>,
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
            topics: strings(contents.topics),
            subscriptions: strings(contents.subscriptions),
            lost: strings(contents.lost),
            problem,
        }
    }
}

fn strings(names: impl IntoIterator<Item: Display>) -> Vec<String> {
    names.into_iter().map(|name| name.to_string()).collect()
}

/// What to restore.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Wanted {
    /// The cluster that has archived it.
    #[schema(value_type = schema::Hexadecimal, inline)]
    cluster_id: String,
    /// The topic.
    #[schema(value_type = schema::Name, inline)]
    topic: String,
    /// How long its messages are retained at least from now on, counted from when they were stored;
    /// `null` is for ever. Without it, as before.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<schema::Span>, inline)]
    retention: Option<Option<Span>>,
}

/// What has come back.
#[derive(Serialize, ToSchema)]
pub(crate) struct Restored {
    /// Always `restored`.
    status: &'static str,
    /// The topic.
    topic: String,
    /// How many messages it has again.
    message_count: u64,
    /// How many it is known to have had that were not archived yet. There may have been more.
    lost: u64,
    /// The time of the newest message that is back; none where none is.
    newest_message: Option<String>,
    /// The subscriptions that go on where they were when the last segment was archived.
    subscriptions: Vec<String>,
    /// Those that are not back: other subscriptions have their names here.
    names_taken: Vec<String>,
}

/// What to check, and from where on.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Check {
    /// The cluster that has archived it.
    #[schema(value_type = schema::Hexadecimal, inline)]
    cluster_id: String,
    /// The topic.
    #[schema(value_type = schema::Name, inline)]
    topic: String,
    /// The number of the partition within the topic; 0 without it.
    #[serde(default, deserialize_with = "integer::whole")]
    #[schema(minimum = 0)]
    partition: Option<u32>,
    /// The offset; the first one without it.
    #[serde(default, deserialize_with = "integer::whole")]
    #[schema(value_type = Option<schema::Position>, inline)]
    from: Option<u64>,
}

/// What was checked.
#[derive(Serialize, ToSchema)]
pub(crate) struct Checked {
    /// How many objects were read.
    objects: u64,
    /// How many messages they have.
    messages: u64,
    /// How many bytes.
    bytes: u64,
    /// What is wrong with objects: the first few.
    problems: Vec<String>,
    /// Where to go on; none when all of the topic is checked.
    next: Option<Next>,
}

/// Where a check goes on.
#[derive(Serialize, ToSchema)]
struct Next {
    /// The number of the partition.
    partition: u32,
    /// The offset.
    from: u64,
}

/// What a text names.
fn named<T: FromStr<Err: Display>>(text: String) -> Result<T, Problem> {
    Named(text).parse()
}

/// Lists the clusters that have archived anything in the object store of this node.
#[utoipa::path(
    get, path = "/store/archives", tag = "store",
    responses(
        (status = 200, description = "What there is", body = Archives),
        (status = 409, description = "The node has no object store", body = ProblemDocument),
        (status = 503, description = "The object store does not answer; try again",
            body = ProblemDocument),
    )
)]
pub(crate) async fn archives(
    State(service): State<Service>,
    caller: Caller,
    _: NoQuery,
) -> Result<Response, Problem> {
    let archives = service.list_archives(&caller).await?.into_iter().map(Into::into).collect();
    Ok(json(StatusCode::OK, &Archives { archives }))
}

/// Which cluster archives in the node's object store now.
#[derive(Serialize, ToSchema)]
pub(crate) struct Adopted {
    /// The cluster.
    cluster_id: String,
}

/// Has the cluster archive in the object store of this node from now on, though that was emptied,
/// or is another one. What only the other one has is not read any more.
#[utoipa::path(
    post, path = "/store/archives/adopt", tag = "store",
    responses(
        (status = 200, description = "It is the cluster's", body = Adopted),
        (status = 409, description = "The node has no object store", body = ProblemDocument),
        (status = 503, description = "The object store does not answer; try again",
            body = ProblemDocument),
    )
)]
pub(crate) async fn adopt(
    State(service): State<Service>,
    caller: Caller,
    _: NoQuery,
) -> Result<Response, Problem> {
    let cluster = service.adopt_object_store(&caller).await?;
    Ok(json(StatusCode::OK, &Adopted { cluster_id: cluster.to_string() }))
}

/// Makes a topic of what a cluster has archived of it, with its configuration and who subscribes.
/// Its messages keep their offsets, and are read where they are. The objects of the other cluster
/// stay: remove them when nothing of them is retained any more, and never let that cluster run on.
/// Of a topic of this cluster the partitions come back that no disk holds any more; who asks again
/// is told the same, unless others of its partitions wait for nodes.
#[utoipa::path(
    post, path = "/store/archives/restore", tag = "store",
    request_body = Wanted,
    responses(
        (status = 200, description = "It is back", body = Restored),
        (status = 404, description = "There is nothing of it", body = ProblemDocument),
        (status = 409, description = "There is a topic of this name, nothing of this cluster's own \
                                      is lost, or there is no object store",
            body = ProblemDocument),
        (status = 500, description = "Some of its objects are missing", body = ProblemDocument),
        (status = 503, description = "Nothing was restored; try again", body = ProblemDocument),
        (status = 504, description = "Not known; ask again", body = ProblemDocument),
    )
)]
pub(crate) async fn restore(
    State(service): State<Service>,
    caller: Caller,
    _: NoQuery,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let held = body::read(&service, request).await?;
    let Wanted { cluster_id, topic, retention } = crate::api::codec::decode::parse(&held.bytes)?;
    let retention = check_lifetime("retention", nullable_duration(retention))?;
    let (cluster, name): (ClusterId, TopicName) = (named(cluster_id)?, named(topic)?);
    let outcome = service.restore_topic(&caller, cluster, &name, retention).await?;
    let restored = Restored {
        status: "restored",
        topic: name.to_string(),
        message_count: outcome.message_count,
        lost: outcome.lost,
        newest_message: outcome.newest_message.map(duration::rfc3339),
        subscriptions: strings(outcome.subscriptions),
        names_taken: strings(outcome.names_taken),
    };
    Ok(json(StatusCode::OK, &restored))
}

/// Reads what a cluster has archived of a topic, and checks it: for about five seconds, then the
/// answer says where to go on.
#[utoipa::path(
    post, path = "/store/archives/check", tag = "store",
    request_body = Check,
    responses(
        (status = 200, description = "What was checked", body = Checked),
        (status = 404, description = "There is nothing of it", body = ProblemDocument),
        (status = 409, description = "The node has no object store", body = ProblemDocument),
        (status = 503, description = "The object store does not answer; try again",
            body = ProblemDocument),
    )
)]
pub(crate) async fn check(
    State(service): State<Service>,
    caller: Caller,
    _: NoQuery,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let held = body::read(&service, request).await?;
    let Check { cluster_id, topic, partition, from } =
        crate::api::codec::decode::parse(&held.bytes)?;
    let (cluster, name): (ClusterId, TopicName) = (named(cluster_id)?, named(topic)?);
    let start = ArchivePosition { partition: partition.unwrap_or(0), offset: from.unwrap_or(0) };
    let VerifyOutcome { objects, messages, bytes, problems, next } =
        service.verify_archive(&caller, cluster, &name, start).await?;
    let next = next.map(|next| Next { partition: next.partition, from: next.offset });
    Ok(json(StatusCode::OK, &Checked { objects, messages, bytes, problems, next }))
}
