//! Creates the topics, groups and subscriptions, and resizes the keyed topic.

use std::time::Duration;

use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::group::GroupConfig;
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::cluster::topic::{ConfigPatch, Resize, Routing, TopicConfig};
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;

use super::client::{BACKOFF_MS, Client};
use super::{Consumer, ORDERED, PLAIN, SEEKING, TAILING, name};
use crate::invariants::groups::{BATCH_TOPIC, KEYED_TOPIC, TABLE_TOPIC};

/// The number of partitions at which the keyed topic stops growing.
const PARTITIONS_MAX: u32 = 6;
/// The same with modulo routing, where growth is the only resize.
const MODULO_PARTITIONS_MAX: u32 = 8;
/// A delivery limit that no run reaches, so that no message is dead-lettered.
const MAX_DELIVER: u32 = 1_000;

impl Client {
    /// Creates everything, retrying each request until it succeeds.
    pub(super) async fn set_up(mut self) {
        let topic = |topic, partitions, compaction| {
            let patch = ConfigPatch { partitions, compaction, ..ConfigPatch::default() };
            ControlRequest::ConfigureTopic { name: name(topic), patch, reset: false }
        };
        let plan = &self.shared.plan;
        let config = TopicConfig { partitions: plan.partitions, ..TopicConfig::default() };
        let routing = if plan.is_modulo { Routing::Modulo } else { Routing::Range };
        let topics = vec![
            ControlRequest::CreateTopic { name: name(KEYED_TOPIC), config, routing, basis: None },
            topic(BATCH_TOPIC, None, None),
            topic(TABLE_TOPIC, None, Some(true)),
        ];
        let consumers = vec![
            self.subscribe_request(PLAIN, KEYED_TOPIC),
            self.subscribe_request(TAILING, TABLE_TOPIC),
            self.subscribe_request(ORDERED, KEYED_TOPIC),
            self.subscribe_request(SEEKING, KEYED_TOPIC),
        ];
        for mut requests in [topics, consumers] {
            while !requests.is_empty() && !self.is_finished() {
                // A slow node must not hold up the others, so no response is awaited.
                for request in requests.clone() {
                    let mut other = self.fork();
                    tokio::spawn(async move { other.control(request).await });
                }
                self.pause(BACKOFF_MS * 2).await;
                requests.retain(|request| !self.exists(request));
            }
        }
        self.shared.progress().is_set_up = true;
    }

    /// Whether the newest view has the topic or subscription that `request` creates.
    fn exists(&self, request: &ControlRequest) -> bool {
        let view = self.shared.observer.newest_view();
        if let ControlRequest::Subscribe { id, .. } | ControlRequest::CreateGroup { id, .. } =
            request
        {
            return view.subscriptions.contains_key(id);
        }
        let (ControlRequest::ConfigureTopic { name, .. }
        | ControlRequest::CreateTopic { name, .. }) = request
        else {
            return false;
        };
        view.topics.contains_key(name)
    }

    fn subscribe_request(&self, consumer: Consumer, topic: &str) -> ControlRequest {
        let plan = &self.shared.plan;
        let delivery = DeliveryPatch {
            ack_wait: Some(Duration::from_millis(plan.ack_wait_ms)),
            max_deliver: Some(MAX_DELIVER),
            ..DeliveryPatch::default()
        };
        let id = consumer.id();
        let topics = vec![name(topic).into()];
        let from = StartFrom::Earliest;
        if !consumer.is_group {
            return ControlRequest::Subscribe { id, topics, from, delivery };
        }
        let session_timeout = Duration::from_millis(plan.session_timeout_ms);
        let config = GroupConfig { session_timeout, ..GroupConfig::default() };
        ControlRequest::CreateGroup { id, topics, from, delivery, config }
    }

    /// Grows, splits and merges the keyed topic, and aims faults at the moves.
    pub(super) async fn resize(mut self) {
        let plan = self.shared.plan.clone();
        while self.pause(plan.resize_pause_ms).await {
            let count = self.shared.partitions(KEYED_TOPIC).len() as u32;
            let Some(last) = count.checked_sub(1) else { continue };
            let view = self.shared.observer.newest_view();
            let topic = name(KEYED_TOPIC);
            let has_spare = (0..count).any(|number| view.key_range(&topic, number).is_none());
            let partition = self.rng.range(0, last.into()) as u32;
            let resize = match self.rng.range(0, 9) {
                // Below that level, growth does not keep the order of keys.
                _ if plan.is_modulo && view.level < SAFE_DEFAULTS_LEVEL => continue,
                _ if plan.is_modulo && count >= MODULO_PARTITIONS_MAX => continue,
                choice if plan.is_modulo => {
                    let partitions = if choice < 2 { count * 2 } else { count + 1 };
                    Resize::Grow { partitions: partitions.min(MODULO_PARTITIONS_MAX) }
                }
                0 if count + 2 <= PARTITIONS_MAX => Resize::Grow { partitions: count + 2 },
                0..=4 if has_spare || count < PARTITIONS_MAX => Resize::Split { partition },
                _ => Resize::Merge { partition, into: None },
            };
            let response = self.control(ControlRequest::Resize { topic, resize }).await;
            self.log(&format!("{resize:?}: {response:?}"));
            let ControlResponse::Resized(moves) = response else { continue };
            self.shared.count("resizes", 1);
            let Some(first) = moves.first() else { continue };
            let target = self.rng.pick(&[Some(first.from), Some(first.from), Some(first.to), None]);
            let partitions = self.shared.partitions(KEYED_TOPIC);
            self.aim_fault(target.map(|number| partitions[number as usize].id), plan.aimed_percent);
        }
    }
}
