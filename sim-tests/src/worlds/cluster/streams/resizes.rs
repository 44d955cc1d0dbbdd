//! Resizes the topic between two jobs, and checks the barriers that this leaves.

use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::topic::{Resize, Routing, TopicConfig};
use sprawl_core::ids::Offset;
use sprawl_core::key_order::KeyOrder;
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use sprawl_core::tasks::jobs::JobDefinition;
use tokio::time::timeout;

use super::client::{BACKOFF_MS, Client, RESPONSE_TIMEOUT};
use super::topic_name;
use crate::invariants::Findings;
use crate::invariants::streams::{Query, Topics, check_key_order};

/// The number of partitions at which a topic with modulo routing stops growing.
const PARTITIONS_MAX: u32 = 5;

impl Client {
    /// Creates the topic with the plan's routing before the job that writes it. The owner of the
    /// job that reads it waits for that job.
    pub(super) async fn prepare_keyed_topic(&mut self, query: Query) {
        let name = topic_name(Query::Keyed.name());
        let routing = if self.shared.plan.is_modulo { Routing::Modulo } else { Routing::Range };
        while self.pause(BACKOFF_MS).await {
            let view = self.shared.observer.newest_view();
            if query != Query::Keyed {
                if JobDefinition::writer_of(&view, &name).is_some() {
                    return;
                }
            } else if view.topics.contains_key(&name) {
                return;
            } else if let Some(node) = self.pick_machine().and_then(|machine| machine.handle()) {
                let config = TopicConfig::default();
                let request = ControlRequest::CreateTopic {
                    name: name.clone(),
                    config,
                    routing,
                    basis: None,
                };
                timeout(RESPONSE_TIMEOUT, node.control(request)).await.ok();
            }
        }
    }

    /// Grows the topic, splits it in two, or merges it again, whatever the outcome.
    pub(super) async fn resize_keyed_topic(&mut self) {
        let view = self.shared.observer.newest_view();
        let topic = topic_name(Query::Keyed.name());
        let count = view.topics.get(&topic).map_or(0, |found| found.partitions.len() as u32);
        let is_modulo = view.settings.routing(&topic) == Routing::Modulo;
        if is_modulo && (count >= PARTITIONS_MAX || view.level < SAFE_DEFAULTS_LEVEL) {
            return;
        }
        let resize = match view.key_range(&topic, 1) {
            _ if is_modulo => Resize::Grow { partitions: count + 1 },
            Some(_) => Resize::Merge { partition: 1, into: None },
            None => Resize::Split { partition: 0 },
        };
        let Some(node) = self.pick_machine().and_then(|machine| machine.handle()) else { return };
        let request = ControlRequest::Resize { topic, resize };
        let response = timeout(RESPONSE_TIMEOUT, node.control(request)).await.ok();
        self.log(&format!("{resize:?}: {response:?}"));
    }

    /// Checks that even the least favourable reader of a job's topic gets each key in order.
    pub(super) async fn check_order_of(
        &mut self,
        name: &str,
        topics: &Topics,
        findings: &Findings,
    ) -> Result<(), String> {
        let view = self.shared.observer.newest_view();
        let topic = topic_name(name);
        let mut order = KeyOrder::default();
        for ((partition, offset), _) in topics.messages(name) {
            order.on_fetched(&view, &topic, partition, Offset(offset + 1));
        }
        while let Some(question) = order.questions().last() {
            let response = self.request(question.to_request(&topic)).await;
            if !response.is_some_and(|response| order.on_response(question, &response)) {
                return Err(format!("the barriers of {name} cannot be read"));
            }
        }
        let waits = |earlier: (u32, u64), later: (u32, u64)| {
            let done = |number: u32| Offset(if number == earlier.0 { earlier.1 } else { u64::MAX });
            order.limit(later.0, done) <= Offset(later.1)
        };
        check_key_order(name, topics, waits, findings);
        Ok(())
    }
}
