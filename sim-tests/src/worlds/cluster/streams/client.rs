//! The requests that all clients share, the creation of topics, and the faults aimed at tasks.

use std::time::Duration;

use serde_json::json;
use sprawl_core::broker::log::Record;
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::CatalogChange;
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::ids::Offset;
use sprawl_core::tasks::connectors::connector_topic_config;
use sprawl_core::tasks::jobs::JOB_PREFIX;
use sprawl_io::handle::NodeHandle;
use tokio::time::{sleep, timeout};

use super::{CHANGES, CONNECTOR_TOPIC, EVENT_TOPICS, StreamsWorkload, topic_name};
use crate::client::{HttpClient, HttpResult};
use crate::invariants::streams::CUSTOMERS;
use crate::plan::SimRng;
use crate::worlds::cluster::machine::Machine;
use crate::worlds::cluster::messaging::fetch;

/// Mean backoff after a failed request.
pub(super) const BACKOFF_MS: u64 = 100;
/// Time after which a client gives up on a response. It doubles once a check depends on it.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Most messages per fetch.
const PAGE: usize = 1_000;
/// Longest downtime after an aimed fault. Most downtimes are long enough for a failover.
const DOWN_MS_MAX: u64 = 3_000;

/// A client. It sends each request to a random node.
pub(super) struct Client {
    pub(super) shared: StreamsWorkload,
    /// The client's identity and RNG stream.
    pub(super) number: u64,
    pub(super) rng: SimRng,
}

/// The response to a fetch.
pub(super) struct Page {
    pub(super) records: Vec<Record>,
    pub(super) next: Offset,
    pub(super) end: Offset,
}

impl Client {
    pub(super) fn new(shared: &StreamsWorkload, number: u64) -> Self {
        Self { shared: shared.clone(), number, rng: SimRng::new(shared.seed, number) }
    }

    /// Waits for a random time with the given mean. Returns whether the workload is still active.
    pub(super) async fn pause(&mut self, mean_ms: u64) -> bool {
        sleep(Duration::from_millis(self.rng.range(1, mean_ms.max(1) * 2))).await;
        !self.shared.state().is_stopped
    }

    /// Pauses between two operations. Returns whether the workload is still active.
    pub(super) async fn next_round(&mut self) -> bool {
        self.pause(self.shared.plan.pause_ms).await
    }

    pub(super) fn log(&self, event: &str) {
        self.shared.observer.log_client(&format!("client {}: {event}", self.number));
    }

    /// Sends a request to a node. Returns `None` if no response arrives.
    pub(super) async fn request(&mut self, request: Request) -> Option<Response> {
        let node = self.pick_machine()?.handle()?;
        timeout(self.timeout(), node.request(request)).await.ok()
    }

    pub(super) async fn fetch(
        &mut self,
        topic: &str,
        partition: u32,
        from: Offset,
    ) -> Option<Page> {
        let request = fetch(&topic_name(topic), partition, from, PAGE, Duration::ZERO);
        let Response::Fetched { records, next, end, .. } = self.request(request).await? else {
            return None;
        };
        Some(Page { records, next, end })
    }

    pub(super) async fn get(&mut self, path: &str) -> HttpResult {
        let Some(mut http) = self.pick_server() else { return HttpResult::NoResponse };
        let result = http.get(path, self.timeout()).await;
        self.log(&format!("GET {path}: {result:?}"));
        result
    }

    pub(super) async fn sql(&mut self, statement: &str) -> HttpResult {
        let Some(mut http) = self.pick_server() else { return HttpResult::NoResponse };
        let result = http.post("/sql", &json!({"sql": statement}), self.timeout()).await;
        self.log(&format!("{statement}: {result:?}"));
        result
    }

    /// Creates the topics that no job creates, retrying until all exist.
    pub(super) async fn create_topics(mut self) {
        while self.pause(BACKOFF_MS * 2).await {
            let requests = self.missing_topics();
            if requests.is_empty() {
                return;
            }
            for request in requests {
                let Some(node) = self.pick_machine().and_then(|one| one.handle()) else { continue };
                // A slow node must not hold up the others, so no response is awaited.
                tokio::spawn(async move { timeout(RESPONSE_TIMEOUT, node.control(request)).await });
            }
        }
    }

    /// Returns a request for each topic that does not exist yet.
    fn missing_topics(&self) -> Vec<ControlRequest> {
        let view = self.shared.observer.newest_view();
        let mut requests = Vec::new();
        for (topic, partitions) in EVENT_TOPICS.into_iter().chain([(CUSTOMERS, 2), (CHANGES, 2)]) {
            let partitions = Some(partitions);
            let compaction = Some(topic == CUSTOMERS);
            let patch = ConfigPatch { partitions, compaction, ..ConfigPatch::default() };
            let name = topic_name(topic);
            if !view.topics.contains_key(&name) {
                requests.push(ControlRequest::ConfigureTopic { name, patch, reset: false });
            }
        }
        let name = topic_name(CONNECTOR_TOPIC);
        if !view.topics.contains_key(&name) {
            let topics = vec![(name, connector_topic_config())];
            let change = CatalogChange { topics, updates: Vec::new() };
            requests.push(ControlRequest::EditCatalog {
                basis: view.settings.catalog_revision(),
                change,
            });
        }
        requests
    }

    /// In the plan's share of rounds, kills or pauses the leader of one of the tasks.
    pub(super) async fn aim_faults(mut self) {
        while self.next_round().await {
            let shared = &self.shared;
            let job_topics = shared.plan.jobs.iter().map(|job| job.query.name());
            let topics = job_topics.map(|job| format!("{JOB_PREFIX}{job}"));
            let mut tasks: Vec<_> = topics.flat_map(|topic| shared.partitions(&topic)).collect();
            // A fault before the first job exists would only delay its creation.
            if tasks.is_empty() || !self.rng.chance(shared.plan.aimed_percent) {
                continue;
            }
            tasks.extend(shared.partitions(CONNECTOR_TOPIC));
            let leader = tasks[self.rng.range(0, tasks.len() as u64 - 1) as usize].led_by();
            let leads = |node: NodeHandle| Some(node.identity().disk) == leader;
            let target = shared.endpoints.aim(|machine| machine.handle().is_some_and(leads));
            let Some(machine) = target else { continue };
            shared.observer.log_world(&format!("a fault is aimed at machine {}", machine.number));
            let down = Duration::from_millis(self.rng.log_range(10, DOWN_MS_MAX));
            machine.disrupt(self.rng.range(0, 2), down);
        }
    }

    fn timeout(&self) -> Duration {
        RESPONSE_TIMEOUT * if self.shared.state().has_long_timeouts { 2 } else { 1 }
    }

    /// Picks a random machine that runs a node.
    pub(super) fn pick_machine(&mut self) -> Option<Machine> {
        let mut all = self.shared.endpoints.all();
        all.retain(|machine| machine.handle().is_some());
        let last = all.len().checked_sub(1)?;
        Some(all.swap_remove(self.rng.range(0, last as u64) as usize))
    }

    /// Returns an HTTP client of a random machine.
    fn pick_server(&mut self) -> Option<HttpClient> {
        let machine = self.pick_machine()?;
        Some(self.shared.endpoints.admin_client(machine.number))
    }
}
