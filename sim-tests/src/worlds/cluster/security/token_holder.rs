//! The clients with API tokens. They try every operation on every topic, whatever their grants, and
//! sometimes present an old token or a wrong secret.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use serde_json::{Value, json};
use sprawl_core::cluster::access::Action;

use super::client::{
    BACKOFF_MS, BearerToken, Client, REQUEST_TIMEOUT, authorization, http_client, message_ids,
    success,
};
use crate::client::HttpResult;
use crate::invariants::security::{ABSENT_TOPIC, CANARY, Need, Request, TOPICS};
use crate::time::elapsed;
use crate::worlds::cluster::machine::{Machine, MachineState};

/// The subscriptions that all clients share, each with its pattern.
const SUBSCRIPTIONS: [(&str, &str); 6] = [
    ("canary-0", TOPICS[0]),
    ("canary-1", TOPICS[2]),
    ("canary-2", "canary.a.*"),
    ("canary-3", "canary.b.*"),
    ("canary-4", "canary.*.x"),
    ("canary-5", "canary.>"),
];
/// Longest time for which a client keeps a stream open.
const STREAM_MS_MAX: u64 = 10_000;
/// Interval at which an idle stream is checked.
const STREAM_POLL: Duration = Duration::from_millis(500);

impl Client {
    /// Picks a token of a slot and a machine.
    fn pick_target(&mut self, slot: u64) -> Option<(BearerToken, Machine)> {
        let tokens = self.shared.progress().tokens.get(&slot)?.clone();
        let newest = tokens.len() as u64 - 1;
        let at = if self.rng.percent(10) { self.rng.range(0, newest) } else { newest };
        let mut token = tokens[at as usize].clone();
        if self.rng.percent(3) {
            let other = if token.text.pop() == Some('0') { '4' } else { '0' };
            token.text.push(other);
            token.id = None;
        }
        Some((token, self.pick_machine()?))
    }

    /// Sends a request that has a need, and checks that it had a grant if it succeeds.
    async fn attempt(
        &self,
        target: &(BearerToken, Machine),
        need: Need,
        method: &str,
        path: &str,
        body: &Value,
    ) -> (Request, HttpResult) {
        let (token, machine) = target;
        let request = Request { machine: machine.number, token: token.id, need, sent: elapsed() };
        let result = self.send(machine.number, &token.text, method, path, body).await;
        self.check_response(&request, &result);
        (request, result)
    }

    fn check_response(&self, request: &Request, result: &HttpResult) {
        match result {
            HttpResult::Response(200..300, _) => {
                self.shared.checks.lock().on_served(request, elapsed(), &self.shared.findings);
                self.count("requests served");
            }
            HttpResult::Response(401, _) => self.count("requests unauthenticated"),
            HttpResult::Response(403, _) => self.count("requests denied"),
            HttpResult::Response(..) | HttpResult::NoResponse => {}
        }
    }

    fn check_delivery(&self, request: &Request, id: &str) {
        self.shared.checks.lock().on_delivery(request, id, elapsed(), &self.shared.findings);
    }

    /// Publishes, fetches and pulls until the workload stops.
    pub(super) async fn send_requests(mut self, slot: u64) {
        for number in 0_u64.. {
            if !self.pause(self.shared.deployment.plan.pause_ms).await {
                return;
            }
            let Some(target) = self.pick_target(slot) else { continue };
            let topics = self.rng.pick(&TOPICS);
            let on = |action, topics| Need { action, topics, subscription: None };
            let (need, path) = match self.rng.range(0, 9) {
                0 => {
                    self.publish(&target, on(Action::Manage, ABSENT_TOPIC), number).await;
                    continue;
                }
                1..5 => {
                    self.publish(&target, on(Action::Publish, topics), number).await;
                    continue;
                }
                5..7 => (on(Action::Consume, topics), format!("/topics/{topics}/messages?max=10")),
                _ => {
                    let (id, need) = self.subscribe(&target).await;
                    (need, format!("/subscriptions/{id}/messages?wait=1s"))
                }
            };
            let (request, result) = self.attempt(&target, need, "GET", &path, &Value::Null).await;
            for id in success(&result).into_iter().flat_map(message_ids) {
                self.check_delivery(&request, id);
            }
        }
    }

    async fn publish(&self, target: &(BearerToken, Machine), need: Need, number: u64) {
        let id = format!("{CANARY}-{}-{number}", self.number);
        let machine = target.1.number;
        let token = target.0.id;
        let sent = elapsed();
        self.shared.checks.lock().on_publish(
            &id,
            sent,
            Some(Request { machine, token, need, sent }),
        );
        let body = json!({ "topic": need.topics, "id": id, "payload": id });
        let (_, result) = self.attempt(target, need, "POST", "/publish", &body).await;
        if let HttpResult::Response(status @ (200 | 401 | 403), _) = result {
            self.shared.checks.lock().on_publish_response(&id, elapsed(), status != 200);
        }
    }

    /// Tries to create a random subscription. Returns its id, and what consuming from it needs.
    async fn subscribe(&mut self, target: &(BearerToken, Machine)) -> (&'static str, Need) {
        let (id, topics) = self.rng.pick(&SUBSCRIPTIONS);
        let need = Need { action: Action::Consume, topics, subscription: Some(id) };
        let body = json!({ "id": id, "topics": [topics] });
        let (_, result) = self.attempt(target, need, "POST", "/subscribe", &body).await;
        if success(&result).is_some() && !TOPICS.contains(&topics) {
            self.count("wildcard subscriptions");
        }
        (id, need)
    }

    /// Opens one event stream after another until the workload stops.
    pub(super) async fn open_streams(mut self, slot: u64) {
        while self.pause(BACKOFF_MS).await {
            let Some(target) = self.pick_target(slot) else { continue };
            let (id, need) = self.subscribe(&target).await;
            let (token, machine) = target;
            let path = format!("/subscriptions/{id}/stream");
            let request =
                Request { machine: machine.number, token: token.id, need, sent: elapsed() };
            let mut http = http_client(machine.number);
            let headers = authorization(&token.text);
            let opened = http.send("GET", &path, &headers, Bytes::new());
            let Ok(Some(response)) = tokio::time::timeout(REQUEST_TIMEOUT, opened).await else {
                continue;
            };
            let result = HttpResult::Response(response.status().as_u16(), Value::Null);
            self.log(machine.number, "GET", &path, &result);
            self.check_response(&request, &result);
            if success(&result).is_some() {
                self.read_stream(&request, &machine, response.into_body()).await;
            }
        }
    }

    async fn read_stream(&mut self, request: &Request, machine: &Machine, mut body: Incoming) {
        let until = elapsed() + Duration::from_millis(self.rng.range(500, STREAM_MS_MAX));
        let disruptions = machine.disruptions();
        let mut text = String::new();
        let was_up = machine.state() == MachineState::Up;
        while elapsed() < until && !self.shared.progress().is_stopped {
            match tokio::time::timeout(STREAM_POLL, body.frame()).await {
                Ok(Some(Ok(frame))) => {
                    text += &String::from_utf8_lossy(&frame.into_data().unwrap_or_default());
                }
                Ok(None | Some(Err(_))) => return,
                Err(_) => {}
            }
            while let Some((event, rest)) = text.split_once("\n\n") {
                self.on_event(request, event);
                text = rest.to_owned();
            }
            if was_up && machine.disruptions() == disruptions {
                self.shared.checks.lock().on_open_stream(request, elapsed(), &self.shared.findings);
            }
        }
    }

    fn on_event(&self, request: &Request, event: &str) {
        let data = event.lines().find_map(|line| line.strip_prefix("data: "));
        let Some(Ok(data)) = data.map(serde_json::from_str::<Value>) else { return };
        let id = &data["id"];
        let status = &data["status"];
        self.shared.observer.log_client(&format!("client {}: event {id} {status}", self.number));
        if matches!(status.as_u64(), Some(401 | 403)) {
            self.count("streams revoked");
        } else if let Some(id) = id.as_str() {
            self.check_delivery(request, id);
            self.count("stream deliveries");
        }
    }
}
