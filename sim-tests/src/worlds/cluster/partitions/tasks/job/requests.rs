//! The requests of the job world's clients. Each is repeated until it succeeds.

use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::command::{AppendBatch, Command, CommandResponse, PartitionCommand};
use sprawl_core::broker::log::{self, WriterSequence};
use sprawl_core::broker::request::{FetchFrom, Request, Response};
use sprawl_core::cluster::metadata::{CatalogChange, Change};
use sprawl_core::ids::{Offset, Source, TopicName};
use sprawl_core::tasks::jobs::{
    InputProgress, JobControl, JobProgress, JobReply, JobRequest, Staleness,
};

use super::input::{Lane, Message};
use super::{Cluster, job_topic, topic};

pub(super) const BACKOFF: Duration = Duration::from_millis(150);
/// The time without progress after which a job counts as stuck.
pub(super) const STALL_LIMIT: Duration = Duration::from_secs(60);

/// A page of a task's table.
pub(super) struct Page {
    pub(super) rows: Vec<Bytes>,
    pub(super) next: Option<Vec<u8>>,
    pub(super) inputs: Vec<InputProgress>,
    pub(super) stale: Option<Staleness>,
}

/// Appends a batch exactly once, and returns its first offset.
pub(super) async fn append(
    cluster: &Cluster,
    lane: Lane,
    writer: &str,
    sequence: u64,
    messages: &[&Message],
) -> Offset {
    let id = writer.parse().expect("a valid producer id");
    let command = Command::Append(AppendBatch {
        writer: Some(WriterSequence { id, epoch: 0, sequence }),
        ..AppendBatch::new(Source(1), messages.iter().map(|message| message.encode()).collect())
    });
    let command =
        PartitionCommand { topic: topic(lane.0.topic()), partition: lane.1, of: None, command };
    let first = |response| {
        let Response::Command(response) = response else { return None };
        if let CommandResponse::Appended(appended) = *response {
            Some(appended.first)
        } else {
            None
        }
    };
    repeat(cluster, Request::Command(Box::new(command)), first).await
}

/// Removes the messages of a partition below an offset.
pub(super) async fn trim(cluster: &Cluster, lane: Lane, below: Offset) {
    let request =
        Request::Trim { topic: topic(lane.0.topic()), partition: lane.1, of: None, below };
    let done = |response: Response| matches!(response, Response::Trimmed { .. }).then_some(());
    repeat(cluster, request, done).await;
}

pub(super) async fn end_of(cluster: &Cluster, topic: &TopicName, partition: u32) -> Offset {
    let end =
        |response| if let Response::Fetched { end, .. } = response { Some(end) } else { None };
    // A fetch beyond the end needs proof of leadership, so its answer is not stale.
    let from = FetchFrom::offset(Offset(i64::MAX as u64));
    let fetch = Request::Fetch {
        topic: topic.clone(),
        partition,
        from,
        count_max: 1,
        wait: Duration::ZERO,
    };
    repeat(cluster, fetch, end).await
}

/// Returns all messages of a partition.
pub(super) async fn read(cluster: &Cluster, name: &str, partition: u32) -> Vec<log::Message> {
    let end = end_of(cluster, &topic(name), partition).await;
    let mut messages = Vec::new();
    let mut offset = Offset(0);
    while offset < end {
        let from = FetchFrom::offset(offset);
        let fetch =
            Request::Fetch { topic: topic(name), partition, from, count_max: 1_000, wait: BACKOFF };
        let page = |response| {
            let Response::Fetched { records, next, .. } = response else { return None };
            Some((records, next))
        };
        let (records, next) = repeat(cluster, fetch, page).await;
        messages.extend(records.iter().filter_map(|record| record.message().ok().flatten()));
        offset = next;
    }
    messages
}

pub(super) async fn call(cluster: &Cluster, job: &str, task: u32, request: JobRequest) -> JobReply {
    let reply = |response| {
        let Response::Command(response) = response else { return None };
        let CommandResponse::Task(reply) = *response else { return None };
        reply.decode::<JobReply>().ok().filter(|reply| *reply != JobReply::Invalid)
    };
    repeat(cluster, request.to_request(&job_topic(job), task, cluster.view().level), reply).await
}

pub(super) async fn status(cluster: &Cluster, job: &str, task: u32) -> JobProgress {
    let JobReply::Status { progress, .. } = call(cluster, job, task, JobRequest::Status).await
    else {
        panic!("a task does not answer with its status");
    };
    progress
}

/// Pauses or resumes a job.
pub(super) async fn set_control(cluster: &Cluster, job: &str, control: JobControl) {
    let updates = vec![control.to_update(&job_topic(job), cluster.view().level)];
    let basis = cluster.view().settings.catalog_revision();
    let change = CatalogChange { updates, topics: Vec::new() };
    cluster.commit(Change::Catalog { basis, change, requester: None }).await;
}

pub(super) async fn scan(cluster: &Cluster, task: u32, from: Vec<u8>, count_max: u32) -> Page {
    let request = JobRequest::Scan { from, before: vec![u8::MAX], count_max };
    let values = |rows: Vec<(Vec<u8>, Bytes)>| rows.into_iter().map(|(_, row)| row).collect();
    match call(cluster, "results", task, request).await {
        JobReply::Page { rows, next, inputs, stale } => {
            Page { rows: values(rows), next, inputs, stale }
        }
        other => panic!("a scan is answered with {other:?}"),
    }
}

async fn repeat<T>(cluster: &Cluster, request: Request, take: impl Fn(Response) -> Option<T>) -> T {
    loop {
        if let Some(result) = take(cluster.request(request.clone()).await) {
            return result;
        }
        cluster.sleep(BACKOFF).await;
    }
}
