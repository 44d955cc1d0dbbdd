//! Pulls and event streams.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::read::{WOKEN_WAIT_MS, check_wait, decode};
use crate::worlds::cluster::http_api::binary::Kind;
use crate::worlds::cluster::http_api::client::{COMMIT_MS, Client, STEP_MS};
use crate::worlds::cluster::http_api::expectation::{list, text};
use crate::worlds::cluster::http_api::model::{Delivery, Pull, Settlement};
use crate::worlds::cluster::http_api::request::{Answer, Request};
use crate::worlds::cluster::http_api::times::{sleep, span_text};

const PULL: &str = "GET /subscriptions/{id}/messages";
/// A stream lasts for a third of `ack_wait`, so the client opens one only up to this value.
const STREAM_ACK_WAIT_MAX: u64 = 2_000;

impl Client {
    /// Returns a pull without options for each subscription and each member.
    pub(super) fn possible_pulls(&self) -> Vec<Pull> {
        let mut pulls = Vec::new();
        for (id, consumer) in &self.model.consumers {
            let members = consumer.members().iter().map(|member| Some(member.id.clone()));
            for member in members.chain(consumer.group.is_none().then_some(None)) {
                pulls.push(Pull { consumer: id.clone(), member, max: None, is_prefetched: false });
            }
        }
        pulls
    }

    pub(super) async fn pull(&mut self) -> Result<()> {
        let Some(mut pull) = self.choose(self.possible_pulls()) else {
            return self.send(self.request_for(PULL, "nobody")).await.map(drop);
        };
        let mut request = Request::new(PULL, &[pull.sender()]);
        pull.max = Some(self.draw_max(&mut request));
        self.draw_format(&mut request);
        if let Some(is_prefetched) = self.draw_option(&[true, true, false]) {
            request.header("Sprawl-Prefetch", is_prefetched);
            pull.is_prefetched = is_prefetched;
        }
        if request.refusals.is_empty() && !self.model.may_deliver(&pull) && self.rng.percent(25) {
            return self.pull_new(request, &pull).await;
        }
        let waits: &[u64] = if self.model.must_deliver(&pull) { &[100, 30_000] } else { &[100] };
        let wait = self.draw_wait(&mut request, waits);
        let Some(answer) = self.send(request).await? else { return Ok(()) };
        self.check_pull(&pull, &answer, wait)
    }

    pub(super) async fn pull_all(&mut self, pull: Pull) -> Result<()> {
        let mut request = Request::new(PULL, &[pull.sender()]);
        request.parameter("max", 1_000);
        let answer = self.fetch(request).await?;
        self.check_pull(&Pull { max: Some(1_000), ..pull }, &answer, 0)
    }

    /// Receives an event stream to its end. After a publish, a reconnection acknowledges it.
    pub(super) async fn stream(&mut self) -> Result<()> {
        let mut pulls = self.possible_pulls();
        let ack_wait = |pull: &Pull| self.model.consumers[&pull.consumer].ack_wait();
        pulls.retain(|pull| pull.member.is_none() && ack_wait(pull) <= STREAM_ACK_WAIT_MAX);
        let Some(mut pull) = self.choose(pulls) else { return Ok(()) };
        self.await_gap(2 * (STREAM_ACK_WAIT_MAX / 3 + STEP_MS)).await?;
        pull.is_prefetched = self.wants_option();
        let machine = self.pick_machine();
        let mut previous: Option<(String, Vec<Delivery>)> = None;
        for is_first in [true, false] {
            // A stream without events stays open.
            if !self.model.must_deliver(&pull) {
                break;
            }
            let request = self.draw_stream(&pull, previous.as_ref().map(|(id, _)| id.as_str()));
            let sent = self.start(machine, request);
            let answer = self.finish(sent).await?;
            for delivery in previous.iter().flat_map(|(_, deliveries)| deliveries) {
                self.model.settle(&pull.consumer, delivery, Settlement::Ack, answer.window);
            }
            previous = Some(self.check_stream(&pull, &answer)?);
            if is_first {
                self.publish_for(&pull).await?;
                sleep(COMMIT_MS).await;
            }
        }
        // The deadlines of these leases are not exact enough to wait for.
        let Some((_, deliveries)) = previous else { return Ok(()) };
        let request = Request::new("POST /subscriptions/{id}/ack", &[&pull.consumer]);
        self.send_tokens(request, &pull.consumer, &deliveries, Settlement::Ack).await
    }

    /// Waits in a pull while a message is published.
    async fn pull_new(&mut self, mut request: Request, pull: &Pull) -> Result<()> {
        self.await_gap(STEP_MS + WOKEN_WAIT_MS).await?;
        let place = self.choose(self.model.places_read_by(&pull.consumer));
        let Some((topic, _)) = place.filter(|_| !self.model.may_deliver(pull)) else {
            return Ok(());
        };
        request.parameter("wait", span_text(&mut self.rng, WOKEN_WAIT_MS));
        let answer = self.publish_during(request, &topic).await?;
        ensure!(answer.status == 200, "the request must succeed");
        if self.model.must_deliver(pull) {
            self.model.count("woken requests");
        }
        self.check_pull(pull, &answer, WOKEN_WAIT_MS)
    }

    async fn publish_for(&mut self, pull: &Pull) -> Result<()> {
        let place = self.choose(self.model.places_read_by(&pull.consumer));
        self.publish_json(place.map(|(topic, _)| topic)).await
    }

    fn check_pull(&mut self, pull: &Pull, answer: &Answer, wait: u64) -> Result<()> {
        let seen = decode(answer, Kind::Pull)?;
        let is_prompt = self.model.must_deliver(pull) || !self.model.may_deliver(pull);
        self.model.accept(pull, list(&seen, "messages")?, answer.window)?;
        if is_prompt { check_wait(answer, &seen, wait) } else { Ok(()) }
    }

    fn draw_stream(&mut self, pull: &Pull, last_event: Option<&str>) -> Request {
        let mut request = Request::new("GET /subscriptions/{id}/stream", &[&pull.consumer]);
        if pull.is_prefetched {
            request.parameter("prefetch", true);
        }
        if self.wants_option() {
            request.parameter("decode", true);
        }
        match last_event {
            Some(id) if self.rng.percent(50) => request.header("Last-Event-ID", id),
            Some(id) => request.parameter("lastEventId", id),
            None => {}
        }
        request
    }

    /// Checks the events of a stream. Returns the id of the last one, and their deliveries.
    fn check_stream(&mut self, pull: &Pull, answer: &Answer) -> Result<(String, Vec<Delivery>)> {
        ensure!(answer.content_type.starts_with("text/event-stream"), "this is no event stream");
        let body = str::from_utf8(&answer.body)?;
        let values = |name| body.lines().filter_map(move |line| line.strip_prefix(name));
        ensure!(values("event: ").all(|kind| kind == "message"), "the stream has a problem");
        let messages = values("data: ").map(serde_json::from_str::<Value>);
        let messages = messages.collect::<Result<Vec<_>, _>>()?;
        self.model.accept(pull, &messages, answer.window)?;
        let tokens =
            messages.iter().map(|one| text(one, "ack_token")).collect::<Result<Vec<_>>>()?;
        let mut deliveries = self.model.deliveries.clone();
        deliveries.retain(|delivery| tokens.contains(&delivery.token.as_str()));
        Ok((values("id: ").next_back().context("no event has an id")?.to_owned(), deliveries))
    }
}
