//! The last phase of a mirror run: the former source becomes a mirror of the promoted cluster.

use std::time::Duration;

use serde_json::json;
use sprawl_core::broker::request::Response;
use sprawl_core::ids::Offset;
use tokio::time::{sleep, timeout};

use super::client::{BACKOFF_MS, Client, PAGE_MESSAGES_MAX};
use super::events::MirrorEvent;
use super::{NODES, STEP_LIMIT, TOPICS, link, topic_name};
use crate::client::HttpResult;
use crate::invariants::failback::{FailbackHistory, Logs};
use crate::invariants::mirrors::Side;
use crate::worlds::cluster::messaging::fetch;

/// The time after which no earlier publish is still on its way.
const QUIET_TIME: Duration = Duration::from_secs(3);
/// The time for which the client waits for the response to a failback.
const FAILBACK_TIMEOUT: Duration = Duration::from_secs(20);

impl Client {
    /// Fails back, and checks both clusters afterwards.
    pub(super) async fn fail_back_and_check(&mut self) {
        let world = self.world.clone();
        world.state().is_failing_back = true;
        sleep(QUIET_TIME).await;
        let mut before = self.read_logs(Side::Source, "").await;
        if world.plan.discards {
            let state = world.state();
            before.retain(|at, _| state.history.is_promoted(*at) == Some(false));
        }
        let faults =
            world.plan.has_failback_faults.then(|| tokio::spawn(world.client().inject_faults()));
        let failback = async {
            self.fail_back().await;
            if let Some(faults) = faults {
                faults.await.expect("the faults are not cancelled");
            }
            self.await_writable().await;
            self.await_reverse_catch_up().await;
            self.return_publishers().await;
        };
        let outcome = timeout(2 * STEP_LIMIT, failback).await;
        let history = FailbackHistory {
            before,
            after: self.read_logs(Side::Source, "").await,
            kept: self.read_logs(Side::Source, ".diverged").await,
            primary: self.read_logs(Side::Target, "").await,
        };
        world.count(MirrorEvent::DivergedKept, history.kept.len() as u64);
        history.check(&world.findings);
        if outcome.is_err() {
            let status = self.http_to(Side::Source, "/mirrors/dr", None, FAILBACK_TIMEOUT).await;
            let detail = format!(
                "the former source has not caught up; a request for its mirror got {status}"
            );
            world.findings.violated("FailbackFinishes", detail);
        }
    }

    /// Repeats the request until it succeeds. It says what to do with diverged messages only
    /// after a refusal. An interrupted request is not repeated once it has been accepted.
    async fn fail_back(&mut self) {
        let source = link::start(&self.world.net, self.world.plan.link, NODES..2 * NODES);
        let policy = if self.world.plan.discards { "discard" } else { "keep" };
        if let Some(plan) = self.world.plan.failback_interruption
            && self.interrupt_failback(json!({"source": source, "diverged": policy}), plan).await
        {
            return;
        }
        let mut diverged = "refuse";
        loop {
            let body = json!({"source": source, "diverged": diverged});
            let path = "/mirrors/dr/failback";
            match self.http_to(Side::Source, path, Some(&body), FAILBACK_TIMEOUT).await {
                HttpResult::Response(200, _) => break,
                HttpResult::Response(409, refusal) if refusal["diverged"].is_array() => {
                    diverged = policy;
                }
                HttpResult::Response(..) | HttpResult::NoResponse => {}
            }
            self.pause(BACKOFF_MS * 2).await;
        }
        self.world.count(MirrorEvent::CleanFailback, u64::from(diverged == "refuse"));
    }

    /// Waits until the former source has each partition of the promoted cluster, with its end.
    async fn await_reverse_catch_up(&mut self) {
        for partition in self.world.partitions(Side::Target) {
            loop {
                let end = self.end(Side::Target, partition).await;
                if end.is_some() && end == self.end(Side::Source, partition).await {
                    break;
                }
                self.resume_after_retention().await;
                self.pause(BACKOFF_MS * 2).await;
            }
        }
    }

    /// Resumes the former source's mirror if it has stopped at messages that retention removed. A
    /// long switchover can outlast the plan's retention. The other messages are still compared.
    async fn resume_after_retention(&mut self) {
        if self.world.plan.retention_ms.is_none() {
            return;
        }
        let status = self.http_to(Side::Source, "/mirrors/dr", None, FAILBACK_TIMEOUT).await;
        let gap = format!("{}: the source removed offsets", TOPICS[TOPICS.len() - 1]);
        if status.ok().and_then(|it| it["error"].as_str()).is_some_and(|it| it.starts_with(&gap)) {
            let path = "/mirrors/dr/resume";
            self.http_to(Side::Source, path, Some(&json!({})), FAILBACK_TIMEOUT).await;
        }
    }

    /// Reads the messages that must last from the topics whose names are those of [`TOPICS`] with a
    /// suffix. It adds nothing to the history of the mirror.
    pub(super) async fn read_logs(&mut self, side: Side, suffix: &str) -> Logs {
        let mut logs = Logs::new();
        for topic in TOPICS {
            let name = topic_name(&format!("{topic}{suffix}"));
            let mut number = 0;
            let mut from = Offset(0);
            let observer = self.world.cluster(side).observer.clone();
            while observer.newest_view().partition_number(&name, number).is_some() {
                let request = fetch(&name, number, from, PAGE_MESSAGES_MAX, Duration::ZERO);
                let Some(Response::Fetched { records, next, end, .. }) =
                    self.request(side, request).await
                else {
                    self.pause(BACKOFF_MS).await;
                    continue;
                };
                let state = self.world.state();
                for record in &records {
                    let at = ((topic, number), record.header().offset.0);
                    logs.extend(state.history.lasting_payload(record).map(|payload| (at, payload)));
                }
                (number, from) = if next >= end { (number + 1, Offset(0)) } else { (number, next) };
            }
        }
        logs
    }
}
