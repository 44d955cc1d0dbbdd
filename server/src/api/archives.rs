//! /store/archives: what clusters have left in the object store, whether it is whole, and how it
//! comes back.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use sprawl_core::broker::replica::Inheritance;
use sprawl_core::cluster::metadata::{Member, Partition, View};
use sprawl_core::cluster::origin::Home;
use sprawl_core::cluster::topic::Topic;
use sprawl_core::ids::{ClusterId, NUMBER_MAX, SubscriptionId, TopicName};
use sprawl_core::machine::{ControlRequest, Refused};
use sprawl_core::wire;
use sprawl_io::archive::{Archivist, Unread};
use tokio::time::Instant;
use utoipa::ToSchema;

use super::configuration::{given, life};
use super::query::{Named, NoQuery};
use super::{Face, body, forms, json, nodes, whole};
use crate::duration::{self, Span};
use crate::problem::{Kind, Problem, ProblemDocument};

/// How many objects are asked for at a time.
const AT_ONCE: usize = 8;
/// For how long one request reads; the next one goes on.
const CHECK_MAX: Duration = Duration::from_secs(5);
/// How many bytes the subscriptions of a topic have at most that comes back: nodes agree on all of
/// it at once.
const SUBSCRIBERS_BYTES_MAX: usize = 4 << 20;
/// How many objects are named at most that are not whole.
const PROBLEMS_MAX: usize = 8;

/// What the object store has.
#[derive(Serialize, ToSchema)]
pub(super) struct Archives {
    /// The clusters that have archived anything.
    archives: Vec<ArchivedCluster>,
}

/// What a cluster has left there.
#[derive(Default, Serialize, ToSchema)]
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

impl ArchivedCluster {
    /// What a cluster has there that had these metadata last; `here` is this node's own.
    fn of(cluster: ClusterId, view: &View, here: &View) -> Self {
        let is_own = here.cluster == Some(cluster);
        let all = here.partitions.values().filter(|one| is_own && here.is_lost(one));
        let lost: BTreeSet<&TopicName> = all.map(|partition| &partition.topic).collect();
        Self {
            cluster_id: cluster.to_string(),
            is_own,
            nodes: view.nodes.values().map(|node| node.name.clone()).collect(),
            topics: view.topics.keys().map(ToString::to_string).collect(),
            subscriptions: view.subscriptions.keys().map(ToString::to_string).collect(),
            lost: lost.into_iter().map(ToString::to_string).collect(),
            problem: None,
        }
    }
}

/// What to restore.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Wanted {
    /// The cluster that has archived it.
    #[schema(value_type = forms::Hexadecimal, inline)]
    cluster_id: String,
    /// The topic.
    #[schema(value_type = forms::Name, inline)]
    topic: String,
    /// How long its messages are retained at least from now on, counted from when they were stored;
    /// `null` is for ever. Without it, as before.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<forms::Span>, inline)]
    retention: Option<Option<Span>>,
}

/// What has come back.
#[derive(Serialize, ToSchema)]
pub(super) struct Restored {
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
pub(super) struct Check {
    /// The cluster that has archived it.
    #[schema(value_type = forms::Hexadecimal, inline)]
    cluster_id: String,
    /// The topic.
    #[schema(value_type = forms::Name, inline)]
    topic: String,
    /// The number of the partition within the topic; 0 without it.
    #[serde(default, deserialize_with = "whole::whole")]
    #[schema(minimum = 0)]
    partition: Option<u32>,
    /// The offset; the first one without it.
    #[serde(default, deserialize_with = "whole::whole")]
    #[schema(value_type = Option<forms::Position>, inline)]
    from: Option<u64>,
}

/// What was checked.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct Checked {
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

impl Checked {
    /// What was read; none where it is damaged, which is noted.
    fn sound<T>(&mut self, read: Result<T, Unread>) -> Result<Option<T>, Unread> {
        match read {
            Ok(read) => Ok(Some(read)),
            Err(Unread::Damaged(problem)) => {
                if self.problems.len() < PROBLEMS_MAX {
                    self.problems.push(problem);
                }
                Ok(None)
            }
            Err(away) => Err(away),
        }
    }
}

/// Where a check goes on.
#[derive(Serialize, ToSchema)]
struct Next {
    /// The number of the partition.
    partition: u32,
    /// The offset.
    from: u64,
}

impl Face {
    /// The object store.
    ///
    /// # Errors
    ///
    /// 409 where this node has none.
    pub(super) fn archivist(&self) -> Result<&Archivist, Problem> {
        self.0.node.archive().ok_or_else(|| {
            let detail = "this node has no object store: start it with --storage-type";
            Problem::new(Kind::Conflict, detail)
        })
    }
}

impl From<Unread> for Problem {
    fn from(why: Unread) -> Self {
        match why {
            Unread::Away(why) => Self::new(Kind::NotReady, why),
            Unread::Damaged(damage) => Self::new(Kind::Damaged, damage),
        }
    }
}

/// What is wrong with objects without which nothing is restored.
fn unread(topic: &TopicName, why: Unread) -> Problem {
    match why {
        Unread::Damaged(damage) => {
            let damage = format!("'{topic}' is not whole, and was not restored: {damage}");
            Unread::Damaged(damage).into()
        }
        away @ Unread::Away(_) => away.into(),
    }
}

/// What a text names.
fn named<T: FromStr<Err: Display>>(text: String) -> Result<T, Problem> {
    Named(text).parse()
}

/// The metadata that a cluster has left.
async fn metadata(archivist: &Archivist, id: ClusterId) -> Result<View, Problem> {
    archivist.metadata(id).await?.ok_or_else(|| {
        let detail = format!("no cluster {id} has archived anything; /store/archives lists them");
        Problem::new(Kind::Absent, detail)
    })
}

/// A topic that a cluster had.
fn topic_of<'a>(view: &'a View, name: &TopicName) -> Result<&'a Topic, Problem> {
    let absent = || Problem::new(Kind::Absent, format!("that cluster had no topic '{name}'"));
    view.topics.get(name).map(|topic| &**topic).ok_or_else(absent)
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
pub(super) async fn archives(State(face): State<Face>, _: NoQuery) -> Result<Response, Problem> {
    let (archivist, here) = (face.archivist()?, face.0.node.view());
    let mut archives = Vec::new();
    let clusters = archivist.clusters().await.map_err(Unread::Away)?;
    for cluster in clusters {
        match archivist.metadata(cluster).await {
            Ok(Some(view)) => archives.push(ArchivedCluster::of(cluster, &view, &here)),
            Ok(None) => {}
            Err(Unread::Damaged(problem)) => archives.push(ArchivedCluster {
                cluster_id: cluster.to_string(),
                is_own: here.cluster == Some(cluster),
                problem: Some(problem),
                ..ArchivedCluster::default()
            }),
            Err(away) => return Err(away.into()),
        }
    }
    Ok(json(StatusCode::OK, &Archives { archives }))
}

/// Which cluster archives in the node's object store now.
#[derive(Serialize, ToSchema)]
pub(super) struct Adopted {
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
pub(super) async fn adopt(State(face): State<Face>, _: NoQuery) -> Result<Response, Problem> {
    let me = face.0.node.identity();
    let change = face.archivist()?.adopt((me.disk, me.boot)).await.map_err(Unread::Away)?;
    if let Some(change) = change {
        face.change(change).await?;
    }
    let cluster = face.0.node.view().cluster.ok_or_else(Problem::outcome_unknown)?;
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
pub(super) async fn restore(
    State(face): State<Face>,
    _: NoQuery,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let held = face.read_body(request).await?;
    let Wanted { cluster_id, topic, retention } = body::parse(&held.bytes)?;
    let retention = life("retention", retention)?;
    let (cluster, name): (ClusterId, TopicName) = (named(cluster_id)?, named(topic)?);
    let archivist = face.archivist()?;
    if face.0.node.view().cluster == Some(cluster) {
        if retention.is_some() {
            let detail = "retention: a topic that is there is kept as it says; PATCH it";
            return Err(Problem::new(Kind::Conflict, detail));
        }
        return regain(&face, cluster, name).await;
    }
    let view = metadata(archivist, cluster).await?;
    let legacy = archivist.legacy(&view, topic_of(&view, &name)?).await;
    let mut legacy = legacy.map_err(|why| unread(&name, why))?;
    legacy.config.retention = retention.unwrap_or(legacy.config.retention);
    if wire::length(&legacy.subscribers) > SUBSCRIBERS_BYTES_MAX {
        let detail = format!("'{name}' has more subscriptions than can come back with a topic");
        return Err(Problem::new(Kind::Conflict, detail));
    }
    let back: Vec<&Inheritance> = legacy.left.iter().flatten().collect();
    are_whole(archivist, &name, &back).await?;
    face.change(legacy.request()).await?;
    let here = face.0.node.view().subscribers.get(&name).cloned().unwrap_or_default();
    let (there, names_taken): (Vec<_>, Vec<_>) =
        legacy.subscribers.iter().map(|one| &one.id).partition(|id| here.contains(id));
    let text = |ids: Vec<_>| ids.into_iter().map(SubscriptionId::to_string).collect();
    let restored = Restored::of(&name, &back, text(there));
    Ok(json(StatusCode::OK, &Restored { names_taken: text(names_taken), ..restored }))
}

/// Has the partitions of this cluster's topic that no disk holds any more begin anew with what the
/// object store has of them.
async fn regain(face: &Face, cluster: ClusterId, name: TopicName) -> Result<Response, Problem> {
    let (archivist, view) = (face.archivist()?, face.0.node.view());
    let topic = view.topics.get(&name).ok_or_else(|| Refused::NoTopic(name.clone()))?;
    let held = topic.partitions.iter().filter_map(|one| view.partitions.get(&one.partition));
    let is_lost = held.clone().any(|partition| view.is_lost(partition));
    let waits = held.clone().any(|partition| view.is_leaderless(partition));
    let mut lost = Vec::new();
    for partition in held.clone() {
        let (id, origin) = (partition.id, partition.origin);
        let left = if view.is_lost(partition) {
            archivist.inheritance(Home { cluster, partition: id }, origin).await
        } else if waits || !view.is_heir(id) {
            continue;
        } else if let Some(origin) = origin {
            // The answer did not arrive, perhaps, and somebody asks again.
            archivist.inheritance(origin.home, None).await
        } else {
            Ok(None)
        };
        lost.push((id, left.map_err(|why| unread(&name, why))?));
    }
    if lost.is_empty() {
        return Err(nothing_is_lost(&view, &name, held));
    }
    let back: Vec<&Inheritance> = lost.iter().filter_map(|(_, left)| left.as_ref()).collect();
    if is_lost {
        are_whole(archivist, &name, &back).await?;
        let origin = |left: &Option<Inheritance>| left.as_ref().map(|left| left.origin);
        let partitions = lost.iter().map(|(id, left)| (*id, origin(left))).collect();
        face.change(ControlRequest::Regain { topic: name.clone(), partitions }).await?;
    }
    let subscriptions = view.subscribers.get(&name).into_iter().flat_map(|ids| ids.iter());
    let subscriptions = subscriptions.map(ToString::to_string).collect();
    Ok(json(StatusCode::OK, &Restored::of(&name, &back, subscriptions)))
}

/// Why nothing comes back: all is there, or may be, with nodes that do not run.
fn nothing_is_lost<'a>(
    view: &View,
    topic: &TopicName,
    held: impl Iterator<Item = &'a Arc<Partition>>,
) -> Problem {
    let waiting: Vec<&Arc<Partition>> = held.filter(|one| view.is_leaderless(one)).collect();
    let members = waiting.iter().flat_map(|one| &one.in_sync);
    let silent = members.filter(|one| one.holds_committed() && !view.is_up(one.disk));
    let silent: BTreeSet<String> = silent.map(|one| nodes::name(view, one.disk)).collect();
    if waiting.is_empty() {
        let detail =
            format!("nothing of '{topic}' is lost: what is archived of it is in the topic");
        return Problem::new(Kind::Conflict, detail);
    }
    if silent.is_empty()
        && waiting.iter().all(|one| one.in_sync.iter().any(Member::holds_committed))
    {
        return Problem::new(Kind::NotReady, format!("'{topic}' is about to be led again"));
    }
    if silent.is_empty() {
        let detail = format!(
            "of '{topic}' the newest is left, and waits for what is older to be copied. Only when \
             the nodes that had that never come back, give up all but one of those that `tail` \
             names in its description: `sprawlctl cluster decommission NODE`, stop it when it \
             holds nothing else, `sprawlctl cluster decommission --at-once NODE`, and ask again"
        );
        return Problem::new(Kind::Conflict, detail);
    }
    let names = silent.into_iter().collect::<Vec<_>>().join(", ");
    let detail = format!(
        "'{topic}' waits for {names}: what is there comes back with them. Only when such a node \
         never comes back, `sprawlctl cluster decommission --at-once NODE`, and ask again"
    );
    Problem::new(Kind::Conflict, detail)
}

/// Whether all objects are there that partitions are to begin with.
async fn are_whole(
    archivist: &Archivist,
    name: &TopicName,
    back: &[&Inheritance],
) -> Result<(), Problem> {
    let sought = stream::iter(back.iter().flat_map(|one| one.segments.clone()).collect::<Vec<_>>());
    let sought = sought.map(|(home, segment)| archivist.find(home, segment)).buffered(AT_ONCE);
    sought.try_collect::<()>().await.map_err(|why| unread(name, why))
}

impl Restored {
    fn of(topic: &TopicName, back: &[&Inheritance], subscriptions: Vec<String>) -> Self {
        let newest = back.iter().filter_map(|left| left.newest).max();
        Self {
            status: "restored",
            topic: topic.to_string(),
            message_count: back.iter().map(|left| left.messages).sum(),
            lost: back.iter().map(|left| left.lost).sum(),
            newest_message: newest.map(duration::rfc3339),
            subscriptions,
            names_taken: Vec::new(),
        }
    }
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
pub(super) async fn check(
    State(face): State<Face>,
    _: NoQuery,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let held = face.read_body(request).await?;
    let Check { cluster_id, topic, partition, from } = body::parse(&held.bytes)?;
    let (cluster, name): (ClusterId, TopicName) = (named(cluster_id)?, named(topic)?);
    let archivist = face.archivist()?;
    let view = metadata(archivist, cluster).await?;
    let (first, from) = (partition.unwrap_or(0), from.unwrap_or(0));
    if from > NUMBER_MAX {
        return Err(Problem::new(Kind::Impossible, format!("from: {from} is above {NUMBER_MAX}")));
    }
    let (mut checked, began) = (Checked::default(), Instant::now());
    let partitions = (0..).zip(&topic_of(&view, &name)?.partitions);
    for (partition, range) in partitions.filter(|(partition, _)| *partition >= first) {
        let from = if partition == first { from } else { 0 };
        let left = checked.sound(archivist.left(&view, range.partition).await)?.flatten();
        let segments = left.into_iter().flat_map(|left| left.segments);
        for (home, segment) in segments.filter(|(_, segment)| segment.end.0 > from) {
            if checked.objects > 0 && began.elapsed() >= CHECK_MAX {
                checked.next = Some(Next { partition, from: segment.start.0 });
                return Ok(json(StatusCode::OK, &checked));
            }
            if let Some(read) = checked.sound(archivist.check(home, segment).await)? {
                checked.messages += read.messages;
                checked.bytes += read.bytes;
            }
            checked.objects += 1;
        }
    }
    Ok(json(StatusCode::OK, &checked))
}
