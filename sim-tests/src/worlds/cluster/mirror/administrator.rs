//! The administrator: creates, purges and grows the source's topics, and creates, watches and
//! promotes the mirror. Each operation is repeated until it succeeds.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::topic::{ConfigPatch, Resize};
use sprawl_core::ids::Offset;

use super::client::{BACKOFF_MS, Client, RESPONSE_TIMEOUT};
use super::events::MirrorEvent;
use super::plan::PromotionKind;
use super::{STEP_LIMIT, TOPICS, topic_name};
use crate::client::HttpResult;
use crate::invariants::mirrors::{PartitionReport, PromotionReport, Side};
use crate::invariants::wording;

/// Mean pause between two requests for the mirror's status.
const WATCH_PAUSE_MS: u64 = 1_500;
/// The choices for the timeout of a planned promotion, in seconds.
const PROMOTION_TIMEOUTS: [u64; 3] = [2, 10, 20];
/// The timeout of a switchover without faults, in seconds. It exceeds the time that the promotion
/// gets, so that a rollback and a second attempt cannot hide a switchover that is stuck.
const HEALTHY_TIMEOUT: u64 = 2 * STEP_LIMIT.as_secs();
/// The further time for which the client waits for the response to a promotion, in seconds.
const PROMOTION_GRACE: u64 = 5;

impl Client {
    pub(super) async fn create_topics(&mut self) {
        for (topic, partitions) in TOPICS.into_iter().zip([self.world.plan.sizes.partitions, 1]) {
            while !self.world.partitions(Side::Source).contains(&(topic, 0)) {
                let patch = ConfigPatch { partitions: Some(partitions), ..self.cleanup_of(topic) };
                let name = topic_name(topic);
                self.change_source(ControlRequest::ConfigureTopic { name, patch, reset: false })
                    .await;
                self.pause(BACKOFF_MS).await;
            }
        }
    }

    /// Removes some or all messages of each partition of the source.
    pub(super) async fn purge_source(&mut self) {
        for ((topic, partition), end) in self.read_all(Side::Source).await {
            let below = self.rng.range(end / 2, end);
            let trim = Request::Trim {
                topic: topic_name(topic),
                partition,
                of: None,
                below: Offset(below),
            };
            while !matches!(
                self.request(Side::Source, trim.clone()).await,
                Some(Response::Trimmed { .. })
            ) {
                self.pause(BACKOFF_MS).await;
            }
            self.world.state().history.purged.insert((topic, partition), below);
            self.world.count(MirrorEvent::Purge, u64::from(below > 0));
        }
    }

    /// Adds a partition to the source's first topic.
    pub(super) async fn grow_topic(&mut self) {
        let topic = TOPICS[0];
        let count = self.world.plan.sizes.partitions;
        while !self.world.partitions(Side::Source).contains(&(topic, count)) {
            let resize = Resize::Grow { partitions: count + 1 };
            self.change_source(ControlRequest::Resize { topic: topic_name(topic), resize }).await;
            self.pause(BACKOFF_MS).await;
        }
        self.world.count(MirrorEvent::Growth, 1);
    }

    pub(super) async fn create_mirror(&mut self) {
        let body = json!({"name": "dr", "source": self.world.source_urls, "topics": ["orders.>"]});
        // After a lost response, the mirror exists already.
        while !matches!(
            self.http("/mirrors", Some(&body), RESPONSE_TIMEOUT).await,
            HttpResult::Response(200 | 201 | 409, _)
        ) {
            self.pause(BACKOFF_MS).await;
        }
    }

    /// Resumes a mirror that is paused, that has given up before its first contact, or that a purge
    /// has overtaken. No other failure is justified.
    pub(super) async fn watch_mirror(mut self) {
        loop {
            self.pause(WATCH_PAUSE_MS).await;
            let result = self.http("/mirrors/dr", None, RESPONSE_TIMEOUT).await;
            let Some(mirror) = result.ok() else { continue };
            self.world.state().status = mirror.to_string();
            let topics = mirror["mirrored"].as_array().into_iter().flatten();
            let has_failed =
                |one: &Value| matches!(one["status"].as_str(), Some("failed" | "conflict"));
            // A mirror also counts as failed while its promotion is incomplete.
            let is_promoting = self.world.state().history.is_promotion_requested;
            let is_overtaken = self.world.state().reports_gap(mirror);
            self.world.count(MirrorEvent::GapReported, is_overtaken.into());
            if is_overtaken || (has_failed(mirror) && mirror["source_cluster"].is_null()) {
                self.world.state().on_resume();
                self.http("/mirrors/dr/resume", Some(&json!({})), RESPONSE_TIMEOUT).await;
            } else if topics.chain((!is_promoting).then_some(mirror)).any(has_failed) {
                let detail = format!("the mirror has stopped: {mirror}");
                self.world.findings.violated("MirrorCatchesUp", detail);
            } else if mirror["status"] == "paused" {
                self.http("/mirrors/dr/resume", Some(&json!({})), RESPONSE_TIMEOUT).await;
            }
        }
    }

    /// Waits until both clusters have the same partitions, with the same ends.
    pub(super) async fn await_catch_up(&mut self) {
        'retry: loop {
            self.pause(BACKOFF_MS * 2).await;
            for partition in self.world.partitions(Side::Source) {
                let copied = self.end(Side::Target, partition).await;
                if copied.is_none() || copied != self.end(Side::Source, partition).await {
                    continue 'retry;
                }
            }
            return self.world.count(MirrorEvent::CaughtUp, 1);
        }
    }

    /// Promotes the mirror, once it has its topics, and adds the report to the history.
    pub(super) async fn promote(&mut self) {
        while self.world.partitions(Side::Target).is_empty() {
            self.pause(BACKOFF_MS).await;
        }
        let kind = self.world.plan.promotion_kind;
        let mut force = kind == PromotionKind::Forced;
        self.world.state().history.is_promotion_requested = true;
        let report = loop {
            let seconds = if self.world.plan.source_changes.is_empty() {
                self.rng.pick(&PROMOTION_TIMEOUTS)
            } else {
                HEALTHY_TIMEOUT
            };
            let body = json!({"force": force, "timeout": format!("{seconds}s")});
            self.world.log(&format!("promotion: {body}"));
            let limit = Duration::from_secs(seconds + PROMOTION_GRACE);
            let result = self.http("/mirrors/dr/promote", Some(&body), limit).await;
            if let Some(report) = result.ok() {
                break parse_report(report);
            }
            self.world.count(MirrorEvent::PromotionRetried, 1);
            force = kind != PromotionKind::Planned;
            self.pause(BACKOFF_MS * 2).await;
        };
        let event = match report.is_forced {
            true => MirrorEvent::ForcedPromotion,
            false => MirrorEvent::PlannedPromotion,
        };
        self.world.count(event, 1);
        let losses = report.partitions.values().filter(|one| one.missing_until.is_some());
        self.world.count(MirrorEvent::LossReported, losses.count() as u64);
        let partitions = self.world.partitions(Side::Target);
        if !report.partitions.keys().eq(&partitions) || (report.is_forced && !force) {
            let kind = if force { "forced" } else { "planned" };
            let names = partitions.iter().copied().map(wording::topic_partition);
            let detail = format!(
                "a {kind} promotion of {} is reported as a {} one of {}",
                wording::list(names),
                if report.is_forced { "forced" } else { "planned" },
                wording::list(report.partitions.keys().copied().map(wording::topic_partition))
            );
            self.world.findings.violated("PromotedTakesNoCopies", detail);
        }
        self.world.state().history.report = Some(report);
    }

    /// Waits until each partition or its topic has accepted a message at the target.
    pub(super) async fn await_writable(&mut self) {
        for partition in self.world.partitions(Side::Target) {
            while !self.send(Side::Target, partition).await {
                self.pause(BACKOFF_MS).await;
            }
        }
    }
}

fn parse_report(report: &Value) -> PromotionReport {
    let mut partitions = BTreeMap::new();
    for topic in TOPICS {
        let listed = report["topics"].as_array().into_iter().flatten();
        let listed = listed.filter(|one| one["topic"] == topic);
        for (number, one) in
            (0..).zip(listed.flat_map(|one| one["partitions"].as_array()).flatten())
        {
            let one = PartitionReport::deserialize(one).expect("a report has these fields");
            partitions.insert((topic, number), one);
        }
    }
    PromotionReport { is_forced: report["forced"] == true, partitions }
}
