//! The clients of the former source that return after a promotion or a failback, with what they
//! remember of that cluster.

use serde_json::json;
use sprawl_core::broker::command::CommandResponse;
use sprawl_core::broker::request::Response;
use sprawl_core::ids::KafkaProducer;

use super::client::{Client, RESPONSE_TIMEOUT};
use super::consumer::CONSUMER;
use super::events::MirrorEvent;
use crate::invariants::mirrors::Side;
use crate::invariants::wording;

impl Client {
    /// Pulls from the source, and keeps the tokens. Returns whether there are any.
    pub(super) async fn take_tokens(&mut self) -> bool {
        let path = format!("/subscriptions/{CONSUMER}/messages?max=3&wait=0s");
        let result = self.http_to(Side::Source, &path, None, RESPONSE_TIMEOUT).await;
        let messages = result.ok().and_then(|page| page["messages"].as_array());
        let tokens = &mut self.world.state().tokens;
        tokens.extend(messages.into_iter().flatten().map(|one| one["ack_token"].clone()));
        !tokens.is_empty()
    }

    /// Checks that the tokens of the source settle no delivery of the promoted cluster.
    pub(super) async fn return_tokens(&mut self) {
        let tokens = self.world.state().tokens.clone();
        let path = format!("/subscriptions/{CONSUMER}/messages?max=100&wait=0s");
        if tokens.is_empty() || self.http(&path, None, RESPONSE_TIMEOUT).await.ok().is_none() {
            return;
        }
        let path = format!("/subscriptions/{CONSUMER}/ack");
        let result = self.http(&path, Some(&json!({"tokens": tokens})), RESPONSE_TIMEOUT).await;
        let Some(report) = result.ok() else { return };
        self.world.count(MirrorEvent::OldTokens, 1);
        if report["acked"] != 0 {
            let detail = format!("the target accepts tokens of the source: {report}");
            self.world.findings.violated("SwitchoverKeepsAcks", detail);
        }
    }

    /// Checks that no transaction of the source goes on in the promoted cluster, where nothing
    /// would end it.
    pub(super) async fn return_transaction(&mut self) {
        let last = self.world.state().transactions;
        if last == 0 {
            return;
        }
        let producer = KafkaProducer { id: self.rng.range(1, last), epoch: 0 };
        let Some(response) = self.produce(Side::Target, producer, false).await else { return };
        self.world.count(MirrorEvent::OldTransaction, 1);
        if matches!(response, Response::Command(it) if matches!(*it, CommandResponse::Appended(_)))
        {
            let detail = format!("transaction {} of the source goes on at the target", producer.id);
            self.world.findings.violated("MirrorIsPrefix", detail);
        }
    }

    /// Checks that the former source, which is now a mirror, refuses its old publishers.
    pub(super) async fn return_publishers(&mut self) {
        for partition in self.world.partitions(Side::Source) {
            if self.send(Side::Source, partition).await {
                let topic = wording::topic_partition(partition);
                let detail = format!("after the failback, {topic} acknowledges an old publisher");
                self.world.findings.violated("MirrorRefusesPublishes", detail);
            }
        }
    }
}
