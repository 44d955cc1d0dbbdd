//! Load events, which a node publishes about its own admission queue on the topic `_events`.

use std::time::Duration;

use crate::broker::log::{Message, PublishOptions, PublishRequest};
use crate::broker::status::{AdmissionStatus, LoadLevel};
use crate::ids::Source;
use crate::time::{Now, Time};

const TOPIC: &str = "_events";
/// The minimum time between events. Changes within it are merged into one event.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const EVENT_TTL: Duration = Duration::from_secs(7 * 24 * 3600);

/// Creates an event when the load becomes high or severe, and when it is calm again.
#[derive(Debug)]
pub(super) struct LoadAnnouncer {
    /// The name of the shard, which makes event ids unique.
    name: String,
    announced: LoadLevel,
    /// The load level to announce. While the load is only elevated, it stays at the last announced
    /// level.
    level: LoadLevel,
    last: Option<Time>,
    count: u64,
}

impl LoadAnnouncer {
    pub(super) fn new(name: String) -> Self {
        Self { name, announced: LoadLevel::Calm, level: LoadLevel::Calm, last: None, count: 0 }
    }

    /// Returns an event if the level has changed and `INTERVAL_MIN` has passed since the last one.
    /// A change to elevated creates no event; the return to calm does.
    pub(super) fn announce(
        &mut self,
        now: Now,
        status: &AdmissionStatus,
    ) -> Option<PublishRequest> {
        self.level = match status.level {
            LoadLevel::Elevated => self.announced,
            level @ (LoadLevel::Calm | LoadLevel::High | LoadLevel::Severe) => level,
        };
        if self.level == self.announced || self.wakeup().is_some_and(|at| at > now.since_start) {
            return None;
        }
        self.announced = self.level;
        self.last = Some(now.since_start);
        self.count += 1;
        let payload = format!(
            "{{\"event\":\"load\",\"level\":\"{}\",\"waiting_bytes\":{},\"waiting_clients\":{},\
             \"window_bytes\":{},\"commit_latency_ms\":{}}}",
            self.level.name(),
            status.waiting_bytes,
            status.waiting_clients,
            status.window_bytes,
            status.commit_latency.as_millis(),
        );
        let id = format!("load-{}-{}", self.name, self.count);
        let id = id.parse().expect("digits and hyphens form a valid message id");
        let content_type = Some("application/json".into());
        let message = Message { content_type, ..Message::published(id, payload) };
        let source = Source::NODE;
        let topic = TOPIC.parse().expect("the events topic has a valid name");
        let options = PublishOptions { ttl: Some(EVENT_TTL), ..PublishOptions::default() };
        Some(PublishRequest { source, topic, message, options })
    }

    /// The time at which a deferred event is due.
    pub(super) fn wakeup(&self) -> Option<Time> {
        if self.level == self.announced {
            return None;
        }
        Some(self.last? + INTERVAL_MIN)
    }
}
