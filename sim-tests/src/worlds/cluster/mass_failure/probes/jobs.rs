//! The probe of a SQL job that counts its input. It publishes one event at a time, and waits for
//! the new count, so an event that is lost or counted twice shows at once.

use std::time::Duration;

use serde_json::{Value, json};
use sprawl_core::broker::log::{Message, PublishOptions, PublishRequest, Record};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::ids::{Offset, Source, TopicName};
use sprawl_core::tasks::jobs::JOB_PREFIX;

use super::client::{Probe, partition};
use super::{Feature, SETTLE_LIMIT};
use crate::client::{HttpClient, HttpResult};
use crate::time::elapsed;
use crate::worlds::cluster::machine::ip;
use crate::worlds::cluster::mass_failure::survivors::OUTAGE_LIMIT;
use crate::worlds::cluster::messaging::fetch;
use crate::worlds::cluster::secure_process::HTTP_PORT;

/// The `Source` of the first probe's events.
const FIRST_SOURCE: u64 = 52_000;
/// Time for which a fetch waits for a result.
const FETCH_WAIT: Duration = Duration::from_secs(1);

/// Returns the names of a job's input, and of the job and its output.
fn names(number: u32) -> (String, String) {
    (format!("events_{number}"), format!("counts_{number}"))
}

/// Returns the topics of a probe.
pub(super) fn topics(number: u32) -> [(TopicName, ConfigPatch); 2] {
    let (input, output) = names(number);
    let compacted = ConfigPatch { compaction: Some(true), ..ConfigPatch::default() };
    [(partition(&input, 0).0, ConfigPatch::default()), (partition(&output, 0).0, compacted)]
}

/// Runs the probe.
pub(super) async fn feed(mut probe: Probe, number: u32) {
    let (input, job) = names(number);
    let events = partition(&input, 0);
    let counts = partition(&job, 0);
    let task = partition(&format!("{JOB_PREFIX}{job}"), 0);
    probe.track(Feature::Jobs, &job, vec![events.clone(), counts.clone()], vec![task]);
    create(&mut probe, &job, &input).await;
    let mut published = 0;
    let mut next = Offset(0);
    while probe.next_round().await {
        published += 1;
        probe.request(&publish(&events.0, number, published)).await;
        let began = elapsed();
        loop {
            let read = fetch(&counts.0, 0, next, 100, FETCH_WAIT);
            if let Response::Fetched { records, next: after, .. } = probe.request(&read).await
                && let Some(last) = records.last()
            {
                probe.expect("the number of results for one event", records.len() as u64, 1);
                probe.expect("the count", count_in(last), published);
                next = after;
                break;
            }
            // By now, no failover is under way that the request could prolong.
            if elapsed() - began > 2 * OUTAGE_LIMIT {
                ask_for_status(&mut probe, &job).await;
            }
        }
        probe.on_progress(0);
    }
    probe.on_verified(0);
}

async fn create(probe: &mut Probe, job: &str, input: &str) {
    let select = format!("SELECT kind, COUNT(*) AS total FROM {input} GROUP BY kind");
    let body = json!({"sql": format!("CREATE TABLE IF NOT EXISTS {job} AS {select}")});
    loop {
        match http_of(probe).post("/sql", &body, SETTLE_LIMIT).await {
            HttpResult::Response(200 | 201, _) => return,
            failed => probe.on_error(&format!("{failed:?}")).await,
        }
    }
}

/// Records an error if the job's status says that it does not run.
async fn ask_for_status(probe: &mut Probe, job: &str) {
    let mut http = http_of(probe);
    let path = format!("/jobs/{job}");
    let exchange = async move { http.get(&path, SETTLE_LIMIT).await.ok().cloned() };
    if let Some(found) = probe.exchange(probe.entry, exchange).await
        && found["status"] != "running"
    {
        probe.on_error(&format!("the job's status is {}", found["status"])).await;
    }
}

fn http_of(probe: &Probe) -> HttpClient {
    HttpClient::of(format!("{}:{HTTP_PORT}", ip(probe.entry)))
}

/// Builds the publish of an event. Its id makes retries safe.
fn publish(topic: &TopicName, probe: u32, event: u64) -> Request {
    let id = format!("e{event}").parse().expect("the message id is valid");
    Request::Publish(PublishRequest {
        source: Source(FIRST_SOURCE + u64::from(probe)),
        topic: topic.clone(),
        message: Message::published(id, json!({"kind": "click"}).to_string()),
        options: PublishOptions::default(),
    })
}

/// Returns the count in a result, or 0 if it has none.
fn count_in(result: &Record) -> u64 {
    let payload = result.message().ok().flatten().and_then(|message| message.payload);
    let row = payload.and_then(|payload| serde_json::from_slice::<Value>(&payload).ok());
    row.and_then(|row| row["total"].as_u64()).unwrap_or(0)
}
