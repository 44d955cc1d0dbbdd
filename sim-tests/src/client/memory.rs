//! The client of a `--memory` plan. It knows the pressure on each node, sends every kind of work
//! through the HTTP API, and checks which of it is refused.
//!
//! It never retries, and gives everything a new name. So whatever was refused must be absent at the
//! end. It keeps a few messages unacknowledged, to have something to read while none is accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use sprawl_io::memory::{Pressure, Saving};
use tokio::time::sleep;

use super::{HttpClient, HttpResult};
use crate::env::memory::SimMemory;
use crate::invariants::Findings;
use crate::invariants::memory::{Work, check_health, check_response, saving_name};
use crate::plan::SimRng;
use crate::time::elapsed;

const STREAM: u64 = 19_410;
/// The name of the client's topic and subscription, and the prefix of its other names.
const NAME: &str = "pressed";
const TIMEOUT: Duration = Duration::from_secs(2);
const ACK_WAIT: Duration = Duration::from_secs(1);
/// The time after its timeout within which a single node still handles a request.
const LATE_MAX: Duration = Duration::from_secs(10);
/// The mean pause between two steps at a node under pressure, and at another one.
const PAUSE_MS: u64 = 60;
const CALM_PAUSE_MS: u64 = 250;
/// The number of deliveries after which a message is acknowledged.
const ATTEMPTS: u64 = 3;
/// The number of messages that wait for the client, from which it acknowledges each at once.
const BACKLOG: usize = 3;
/// The number of tries of a request that the final check sends.
const TRIES: usize = 10;

const REFUSALS_VERIFIED: &str = "refusals that left nothing";
const READS: &str = "reads under exhaustion";
const RELIEF: &str = "acknowledgements and deletions under exhaustion";
const HEALTH: &str = "health reports of memory";
const RECOVERIES: &str = "publishes after the pressure";

/// The savings that every sweep must reach, whatever its other features are.
const SAVINGS: [Saving; 3] = [Saving::StateRejected, Saving::PublishRejected, Saving::ReadShrunk];

/// A node that the client may use.
#[derive(Clone)]
pub(crate) struct PressedNode {
    pub(crate) address: String,
    pub(crate) token: Option<&'static str>,
    pub(crate) memory: SimMemory,
}

/// The client. Clones share the state.
#[derive(Clone)]
pub(crate) struct MemoryClient {
    findings: Findings,
    /// Whether the only node holds the leases itself. In a cluster, a fault can lose a release.
    is_alone: bool,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    is_stopped: bool,
    names: u64,
    /// The ids of the messages that were refused, and the paths of what else was.
    refused_ids: BTreeSet<String>,
    refused_paths: Vec<String>,
    /// The paths of what may have been created, and was not deleted yet.
    created: Vec<String>,
    /// The stored messages that were not acknowledged yet.
    waiting: BTreeSet<String>,
    /// The latest delivery of each message.
    delivered: BTreeMap<String, Delivery>,
    /// The ends of the pulls that may have leased a message that the client never saw.
    lost_pulls: Vec<Duration>,
    counts: BTreeMap<&'static str, u64>,
}

/// The attempt of a delivery, and the time and the node's starts before its pull.
struct Delivery {
    attempt: u64,
    sent: Duration,
    starts: u64,
}

/// A response, and what the client knows about it.
struct Reply {
    response: HttpResult,
    /// The pressure, if it stayed the same for the whole request.
    pressure: Option<Pressure>,
    /// Whether the node lacked memory.
    is_refused: bool,
}

impl MemoryClient {
    pub(crate) fn new(findings: Findings, is_alone: bool) -> Self {
        Self { findings, is_alone, state: Arc::default() }
    }

    /// Works at the running nodes until it is stopped. It prefers those under pressure.
    pub(crate) async fn run(self, seed: u64, nodes: impl Fn() -> Vec<PressedNode>) {
        let mut rng = SimRng::new(seed, STREAM);
        let mut is_set_up = false;
        while !self.state().is_stopped {
            let mut nodes = nodes();
            let is_pressed = |node: &PressedNode| node.memory.pressure() > Pressure::Normal;
            let has_pressure = nodes.iter().any(is_pressed);
            if has_pressure && is_set_up && rng.percent(80) {
                nodes.retain(is_pressed);
            }
            match rng.shuffled(nodes.into_iter()).first() {
                Some(node) if is_set_up => self.step(node, &mut rng).await,
                Some(node) => is_set_up = self.set_up(node).await,
                None => {}
            }
            let mean_ms = if has_pressure || !is_set_up { PAUSE_MS } else { CALM_PAUSE_MS };
            sleep(Duration::from_millis(rng.range(1, 2 * mean_ms))).await;
        }
    }

    pub(crate) fn stop(&self) {
        self.state().is_stopped = true;
    }

    /// Checks RefusedMeansAbsent after healing. Each node also gets a publish and a query, which
    /// RefusalNeedsPressure forbids it to refuse.
    pub(crate) async fn verify(self, nodes: Vec<PressedNode>) {
        for node in &nodes {
            self.query(node).await;
            let is_stored = self.publish(node, 1).await;
            self.count(RECOVERIES, u64::from(is_stored));
        }
        let Some(node) = nodes.first() else { return };
        let paths = self.state().refused_paths.clone();
        for path in paths {
            let reply = self.send(node, Work::Read, "GET", &path, Value::Null).await;
            if reply.response.ok().is_some() {
                let detail = format!("{path} exists, although it was refused for lack of memory");
                self.findings.violated("RefusedMeansAbsent", detail);
            }
            let is_absent = matches!(reply.response, HttpResult::Response(404, _));
            self.count(REFUSALS_VERIFIED, u64::from(is_absent));
        }
        let mut offset = 0;
        for _ in 0..TRIES {
            let Some(page) = self.fetch(node, offset, 1_000).await else { continue };
            offset = page["next_offset"].as_u64().unwrap_or(offset);
            if page["next_offset"] == page["end_offset"] {
                let refused = self.state().refused_ids.len() as u64;
                return self.count(REFUSALS_VERIFIED, refused);
            }
        }
    }

    /// Returns how often each event has occurred, with the savings of the machines. Those in
    /// `expected` are listed even if they never occurred, so that a sweep notices that.
    pub(crate) fn counts(
        &self,
        machines: &[SimMemory],
        expected: &[Saving],
    ) -> Vec<(&'static str, u64)> {
        let mut counts = self.state().counts.clone();
        let savings = SAVINGS.iter().chain(expected).map(|saving| saving_name(*saving));
        for event in savings.chain([REFUSALS_VERIFIED, READS, RELIEF, HEALTH, RECOVERIES]) {
            counts.entry(event).or_default();
        }
        for (saving, times) in machines.iter().flat_map(SimMemory::savings) {
            *counts.entry(saving_name(saving)).or_default() += times;
        }
        counts.into_iter().collect()
    }

    /// Creates the topic, the subscription and a message. Returns whether all exist.
    async fn set_up(&self, node: &PressedNode) -> bool {
        // These may exist from an earlier try, so their success proves nothing.
        let mut http = node.client();
        let config = json!({"partitions": 1}).to_string().into();
        let created = http.request("PUT", &format!("/topics/{NAME}"), &[], config, TIMEOUT).await;
        let subscription = json!({
            "id": NAME, "topics": [NAME], "from": "earliest", "max_deliver": 100,
            "ack_wait": format!("{}ms", ACK_WAIT.as_millis()),
        });
        matches!(created, HttpResult::Response(200 | 201, _))
            && http.post("/subscribe", &subscription, TIMEOUT).await.ok().is_some()
            && self.publish(node, 500).await
    }

    async fn step(&self, node: &PressedNode, rng: &mut SimRng) {
        let is_calm = node.memory.pressure() == Pressure::Normal;
        let lacks_messages = self.state().waiting.len() < BACKLOG;
        match rng.range(0, 11) {
            0 => self.report_health(node).await,
            1 => self.delete(node).await,
            // Most of these would succeed, and each topic costs a run some time.
            2..=4 if !is_calm || rng.percent(30) => self.add_state(node, rng).await,
            // Under exhaustion, the first one can use up the rate of reads.
            5 => {
                self.fetch(node, 0, rng.log_range(1, 3)).await;
                self.fetch(node, 0, 1).await;
            }
            6 | 7 => _ = self.publish(node, rng.log_range(1, 1_000)).await,
            _ if is_calm && lacks_messages => _ = self.publish(node, rng.range(200, 1_000)).await,
            _ => self.consume(node, rng).await,
        }
    }

    /// Returns whether the message is stored.
    async fn publish(&self, node: &PressedNode, bytes: u64) -> bool {
        let id = self.new_name();
        let message = json!({"topic": NAME, "id": id, "payload": "m".repeat(bytes as usize)});
        let reply = self.send(node, Work::Publish, "POST", "/publish", message).await;
        let is_stored = reply.response.ok().is_some();
        if is_stored {
            self.state().waiting.insert(id);
        } else if reply.is_refused {
            self.state().refused_ids.insert(id);
        }
        is_stored
    }

    /// Tries to add a topic, a subscription or a group in one of the ways, or to start a query.
    async fn add_state(&self, node: &PressedNode, rng: &mut SimRng) {
        let name = self.new_name();
        let topic = format!("/topics/{name}");
        let (method, path, body, created) = match rng.range(0, 4) {
            0 => ("PUT", topic.as_str(), json!({"partitions": 1}), topic.clone()),
            1 => ("POST", "/publish", json!({"topic": name, "payload": "m"}), topic.clone()),
            2 => {
                let body = json!({"id": name, "topics": [NAME]});
                ("POST", "/subscribe", body, format!("/subscriptions/{name}"))
            }
            3 => {
                let body = json!({"id": name, "topics": [NAME]});
                ("POST", "/consumer-groups", body, format!("/consumer-groups/{name}"))
            }
            _ => return self.query(node).await,
        };
        let reply = self.send(node, Work::State, method, path, body).await;
        let mut state = self.state();
        match reply.is_refused {
            true => state.refused_paths.push(created),
            false => state.created.push(created),
        }
    }

    async fn query(&self, node: &PressedNode) {
        let query = json!({"sql": format!("SELECT COUNT(*) FROM {NAME}")});
        self.send(node, Work::State, "POST", "/sql", query).await;
    }

    async fn delete(&self, node: &PressedNode) {
        let Some(path) = self.state().created.pop() else { return };
        self.send(node, Work::Relief, "DELETE", &path, Value::Null).await;
    }

    async fn report_health(&self, node: &PressedNode) {
        let sent = elapsed();
        let response = node.client().get("/health", TIMEOUT).await;
        let HttpResult::Response(_, body) = response else { return };
        let Some(found) = body["findings"].as_array() else { return };
        let Some(pressure) = node.memory.steady_since(sent) else { return };
        let codes: Vec<&str> = found.iter().filter_map(|one| one["code"].as_str()).collect();
        check_health(&codes, pressure, &self.findings);
        self.count(HEALTH, u64::from(pressure > Pressure::Normal));
    }

    async fn fetch(&self, node: &PressedNode, offset: u64, max: u64) -> Option<Value> {
        let path = format!("/topics/{NAME}/messages?offset={offset}&max={max}");
        let reply = self.send(node, Work::Read, "GET", &path, Value::Null).await;
        self.observe(&reply);
        reply.response.ok().cloned()
    }

    /// Pulls a message, and settles it. Under exhaustion, the message then falls due again during a
    /// second pull, just after a fetch has used up the rate of reads.
    async fn consume(&self, node: &PressedNode, rng: &mut SimRng) {
        let Some(message) = self.pull(node, "0").await else { return };
        let has_enough = self.state().waiting.len() >= BACKLOG;
        if (has_enough && rng.percent(50)) || message["attempt"].as_u64() >= Some(ATTEMPTS) {
            return self.acknowledge(node, &message, rng).await;
        }
        let nack = json!({"tokens": [message["ack_token"]], "delay": "400ms"});
        self.send(node, Work::Relief, "POST", &format!("/subscriptions/{NAME}/nack"), nack).await;
        if node.memory.pressure() == Pressure::Exhausted {
            sleep(Duration::from_millis(250)).await;
            let rival = async {
                sleep(Duration::from_millis(100)).await;
                self.fetch(node, 0, 2).await
            };
            let (pulled, _) = futures_util::future::join(self.pull(node, "500ms"), rival).await;
            if let Some(message) = pulled {
                self.acknowledge(node, &message, rng).await;
            }
        }
    }

    /// Acknowledges a message, by its token or by an offset commit.
    async fn acknowledge(&self, node: &PressedNode, message: &Value, rng: &mut SimRng) {
        self.state().waiting.remove(message["id"].as_str().unwrap_or_default());
        let (path, body) = if rng.percent(80) {
            (format!("/subscriptions/{NAME}/ack"), json!({"tokens": [message["ack_token"]]}))
        } else {
            // The commit covers the earlier messages too.
            self.state().waiting.clear();
            let offset = message["offset"].as_u64().unwrap_or_default() + 1;
            let commit = json!({"group_id": NAME, "topic": NAME, "partition": 0, "offset": offset});
            ("/offsets".to_owned(), commit)
        };
        self.send(node, Work::Relief, "POST", &path, body).await;
    }

    /// Pulls one message, and checks WithheldMeansReturned.
    async fn pull(&self, node: &PressedNode, wait: &str) -> Option<Value> {
        let sent = elapsed();
        let starts = node.memory.starts();
        let path = format!("/subscriptions/{NAME}/messages?max=1&wait={wait}");
        let reply = self.send(node, Work::Read, "GET", &path, Value::Null).await;
        self.observe(&reply);
        let mut state = self.state();
        let is_released = reply.is_refused && elapsed() < sent + ACK_WAIT;
        if reply.response.ok().is_none() && !is_released {
            state.lost_pulls.push(elapsed());
        }
        let message = reply.response.ok()?["messages"].get(0)?.clone();
        let id = message["id"].as_str()?;
        let attempt = message["attempt"].as_u64()?;
        let delivery = Delivery { attempt, sent, starts };
        let previous = state.delivered.insert(id.to_owned(), delivery);
        let Some(previous) = previous.filter(|_| self.is_alone) else { return Some(message) };
        // Each of these can cost the message one attempt that the client does not see.
        let lost = state.lost_pulls.iter().filter(|at| **at + LATE_MAX > previous.sent).count();
        let unseen = lost as u64 + node.memory.starts() - previous.starts;
        let previous = previous.attempt;
        if attempt > previous + 1 + unseen {
            let detail = format!(
                "message {id} went from attempt {previous} to {attempt}, although the pulls in \
                 between were empty, or refused for lack of memory"
            );
            self.findings.violated("WithheldMeansReturned", detail);
        }
        Some(message)
    }

    /// Checks the messages that a fetch or pull has returned.
    fn observe(&self, reply: &Reply) {
        let messages = reply.response.ok().and_then(|body| body["messages"].as_array());
        for id in messages.into_iter().flatten().filter_map(|message| message["id"].as_str()) {
            self.count(READS, u64::from(reply.pressure == Some(Pressure::Exhausted)));
            if self.state().refused_ids.contains(id) {
                let detail = format!("{id} is stored, although it was refused for lack of memory");
                self.findings.violated("RefusedMeansAbsent", detail);
            }
        }
    }

    async fn send(
        &self,
        node: &PressedNode,
        work: Work,
        method: &str,
        path: &str,
        body: Value,
    ) -> Reply {
        let sent = elapsed();
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let response = node.client().request(method, path, &[], body, TIMEOUT).await;
        let pressure = node.memory.steady_since(sent);
        let request = format!("{method} {path} at {}", node.address);
        let is_refused = check_response(&request, work, pressure, response.parts(), &self.findings);
        let is_relieved = work == Work::Relief && response.ok().is_some();
        self.count(RELIEF, u64::from(is_relieved && pressure == Some(Pressure::Exhausted)));
        Reply { response, pressure, is_refused }
    }

    fn new_name(&self) -> String {
        let mut state = self.state();
        state.names += 1;
        format!("{NAME}-{}", state.names)
    }

    fn count(&self, event: &'static str, times: u64) {
        *self.state().counts.entry(event).or_default() += times;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PressedNode {
    fn client(&self) -> HttpClient {
        HttpClient::of(self.address.clone()).with_token(self.token)
    }
}
