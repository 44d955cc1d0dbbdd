//! The client: it sends requests, and waits so that the model's answer is the only right one.
//!
//! A step begins with [`Client::await_gap`], so that no lease, delay or TTL ends while it runs. It
//! ends with [`Client::settle`], so that every node knows what it has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use http_body_util::BodyExt;
use serde_json::Value;
use sprawl_core::cluster::metadata::View;

use super::model::Model;
use super::request::{Answer, Request, check_problem};
use super::times::{Window, now, sleep};
use super::{HttpOptions, HttpPlan, SEEDS_PER_DOCUMENT, options};
use crate::client::HttpClient;
use crate::invariants::Findings;
use crate::plan::SimRng;
use crate::worlds::cluster::endpoints::Endpoints;
use crate::worlds::cluster::machine::Machine;
use crate::worlds::cluster::observer::ClusterObserver;
use crate::worlds::cluster::world::World;

/// RNG stream of the client.
const STREAM: u64 = 19_401;
/// The time that an ordinary step may take, and one that moves keys or starts a coordinator.
pub(super) const STEP_MS: u64 = 300;
pub(super) const SLOW_STEP_MS: u64 = 1_500;
/// The time in which the nodes commit what a response or a timer has begun.
pub(super) const COMMIT_MS: u64 = 25;
/// Time limit for a response, and for anything else that the client waits for.
pub(super) const WAIT_MAX_MS: u64 = 20_000;

pub(super) struct Client {
    pub(super) plan: HttpPlan,
    pub(super) rng: SimRng,
    pub(super) model: Model,
    pub(super) machines: Vec<Machine>,
    pub(super) options: HttpOptions,
    pub(super) requests: u64,
    seed: u64,
    endpoints: Endpoints,
    findings: Findings,
    observer: ClusterObserver,
    /// The idle connections, by machine.
    connections: BTreeMap<usize, HttpClient>,
    /// The latest request and its response, for the report of a violation.
    last: Option<(Request, Answer)>,
}

/// A request whose response the client has yet to look at.
pub(super) struct InFlight {
    machine: usize,
    request: Request,
    task: tokio::task::JoinHandle<(HttpClient, Option<Answer>)>,
}

impl Client {
    pub(super) fn new(world: &World) -> Self {
        Self {
            plan: world.plan.http.clone().expect("the plan is of the HTTP world"),
            rng: SimRng::new(world.plan.seed, STREAM),
            model: Model::default(),
            machines: world.machines.clone(),
            options: HttpOptions::default(),
            requests: 0,
            seed: world.plan.seed,
            endpoints: world.endpoints.clone(),
            findings: world.findings.clone(),
            observer: world.observer.clone(),
            connections: BTreeMap::new(),
            last: None,
        }
    }

    /// Takes the plan's steps, and reports the first mismatch.
    pub(super) async fn run(mut self) -> Self {
        if let Err(mismatch) = self.play().await {
            let last = self.last.take().map(|(request, answer)| format!("{request} got {answer}"));
            let detail = format!("{mismatch:#}; the last request: {}", last.unwrap_or_default());
            self.findings.violated("HttpMatchesManual", detail);
        }
        self.connections.clear();
        self
    }

    async fn play(&mut self) -> Result<()> {
        self.rebalance().await?;
        // Otherwise publishes create most topics, which then have one partition and no ranges.
        for _ in 0..self.rng.range(0, 3) {
            self.configure_topic().await?;
            self.settle().await?;
        }
        for _ in 0..self.plan.steps {
            self.take_step().await?;
            self.settle().await?;
        }
        self.check_everything().await?;
        if self.seed.is_multiple_of(SEEDS_PER_DOCUMENT) {
            let document = self.fetch(Request::new("GET /openapi.json", &[])).await?;
            self.options.required = options::of_document(&document.json);
        }
        Ok(())
    }

    /// Decides whether a request gets an option.
    pub(super) fn wants_option(&mut self) -> bool {
        self.rng.percent(self.plan.options_percent)
    }

    /// Decides whether an option gets an invalid value.
    pub(super) fn wants_fault(&mut self) -> bool {
        self.rng.chance(self.plan.invalid_percent)
    }

    /// Draws the value of an option, unless the request goes without it.
    pub(super) fn draw_option<T: Copy>(&mut self, values: &[T]) -> Option<T> {
        self.wants_option().then(|| self.rng.pick(values))
    }

    pub(super) fn choose<T>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let mut items = Vec::from_iter(items);
        let last = items.len().checked_sub(1)?;
        Some(items.swap_remove(self.rng.range(0, last as u64) as usize))
    }

    pub(super) fn pick_machine(&mut self) -> usize {
        self.rng.range(0, self.machines.len() as u64 - 1) as usize
    }

    /// Sends a request that must succeed.
    pub(super) async fn fetch(&mut self, request: Request) -> Result<Answer> {
        self.send(request).await?.context("the request has a fault")
    }

    /// Sends a request. Returns `None` if it has been refused, as it had to be.
    pub(super) async fn send(&mut self, request: Request) -> Result<Option<Answer>> {
        let refusals = request.refusals.clone();
        let answer = self.exchange(request).await?;
        self.judge(answer, &refusals)
    }

    /// Checks that a request has succeeded, or has been refused with one of these statuses.
    pub(super) fn judge(&mut self, answer: Answer, refusals: &[u16]) -> Result<Option<Answer>> {
        if refusals.is_empty() {
            ensure!(answer.status < 300, "the request must succeed");
            return Ok(Some(answer));
        }
        ensure!(refusals.contains(&answer.status), "must be refused with one of {refusals:?}");
        ensure!(answer.content_type == "application/problem+json", "wrong type of a problem");
        check_problem(&answer.json, &[answer.status])?;
        self.model.count("refusals");
        Ok(None)
    }

    /// Sends a request to any node, and leaves its status to the caller. Sometimes a spoiled copy
    /// goes first, which must have no effect.
    pub(super) async fn exchange(&mut self, request: Request) -> Result<Answer> {
        let machine = self.pick_machine();
        if self.wants_fault() {
            let spoiled = request.spoiled(&mut self.rng);
            let refusals = spoiled.refusals.clone();
            let sent = self.start(machine, spoiled);
            let answer = self.finish(sent).await?;
            self.judge(answer, &refusals)?;
        }
        let sent = self.start(machine, request);
        self.finish(sent).await
    }

    pub(super) fn start(&mut self, machine: usize, request: Request) -> InFlight {
        self.requests += 1;
        let idle = self.connections.remove(&machine);
        let mut connection = idle.unwrap_or_else(|| self.endpoints.admin_client(machine));
        let sent = request.clone();
        let task = tokio::spawn(async move {
            let limit = Duration::from_millis(WAIT_MAX_MS);
            let answer = tokio::time::timeout(limit, transfer(&mut connection, &sent)).await;
            (connection, answer.ok().flatten())
        });
        InFlight { machine, request, task }
    }

    pub(super) async fn finish(&mut self, sent: InFlight) -> Result<Answer> {
        let InFlight { machine, request, task } = sent;
        let (connection, answer) = task.await.expect("the task is not cancelled");
        let answer = answer.with_context(|| format!("no response to {request}"))?;
        self.observer.describe_client(|| format!("machine {machine}: {request} got {answer}"));
        // After a refusal, a node may close the connection without reading the whole request.
        if answer.status < 300 {
            options::add_drawn(&request, &mut self.options.drawn);
            self.connections.insert(machine, connection);
        }
        self.last = Some((request, answer.clone()));
        Ok(answer)
    }

    /// Drops the connections to nodes that have been restarted.
    pub(super) fn disconnect(&mut self) {
        self.connections.clear();
    }

    /// Waits until no timer of the model ends within `span`, and applies those that have ended.
    pub(super) async fn await_gap(&mut self, span: u64) -> Result<()> {
        loop {
            let from = now() - COMMIT_MS;
            self.model.advance(from);
            if !self.model.arrivals.is_empty() {
                self.collect_arrivals().await?;
                continue;
            }
            let is_near = |timer: &Window| !timer.has_passed(from) && timer.earliest < now() + span;
            match self.model.timers().into_iter().filter(is_near).map(|one| one.latest).min() {
                Some(end) => sleep(end + 1 - from).await,
                None => return Ok(()),
            }
        }
    }

    /// Waits for the effects of a step that come after its responses.
    pub(super) async fn settle(&mut self) -> Result<()> {
        self.model.hand_over();
        sleep(COMMIT_MS).await;
        self.await_nodes().await?;
        self.collect_arrivals().await?;
        self.learn_assignments().await?;
        self.release_last_attempts().await?;
        self.renew_sessions().await?;
        if !self.are_leaders_even() {
            self.rebalance().await?;
        }
        Ok(())
    }

    /// Waits until all nodes have the same view, in which all replicas are in sync.
    pub(super) async fn await_nodes(&mut self) -> Result<()> {
        let limit = now() + WAIT_MAX_MS;
        if self.are_nodes_ready() {
            return Ok(());
        }
        while !self.are_nodes_ready() {
            ensure!(now() < limit, "the nodes have not become ready");
            sleep(COMMIT_MS).await;
        }
        sleep(COMMIT_MS).await;
        Ok(())
    }

    fn are_nodes_ready(&self) -> bool {
        let view = self.view();
        let is_current = |machine: &Machine| {
            machine.handle().is_some_and(|node| {
                let identity = node.identity();
                node.view().version == view.version
                    && node.waits().is_none()
                    && view.nodes.has_registered(identity.disk, identity.boot)
            })
        };
        self.machines.iter().all(is_current)
            && view
                .partitions
                .values()
                .all(|one| one.led_by().is_some() && !one.frozen && !view.is_under_replicated(one))
    }

    /// Whether the controller has no reason to move a leadership.
    pub(super) fn are_leaders_even(&self) -> bool {
        let view = self.view();
        let led = |disk| view.partitions.values().filter(|one| one.led_by() == Some(disk)).count();
        let counts = BTreeSet::from_iter(view.nodes.keys().copied().map(led));
        counts.last().zip(counts.first()).is_none_or(|(most, fewest)| most - fewest <= 1)
    }

    /// The newest metadata. It tells the client when to go on, and never what to expect.
    pub(super) fn view(&self) -> std::sync::Arc<View> {
        self.observer.newest_view()
    }
}

async fn transfer(connection: &mut HttpClient, request: &Request) -> Option<Answer> {
    let sent = now();
    let target = request.target();
    let response =
        connection.send(request.method(), &target, &request.headers, request.bytes()).await?;
    let status = response.status().as_u16();
    let content_type = response.headers().get("content-type")?.to_str().ok()?.to_owned();
    let body = response.into_body().collect().await.ok()?.to_bytes();
    let json = serde_json::from_slice(&body).unwrap_or(Value::Null);
    let window = Window::since(sent);
    Some(Answer { status, content_type, body, json, window, took_ms: now() - sent })
}
