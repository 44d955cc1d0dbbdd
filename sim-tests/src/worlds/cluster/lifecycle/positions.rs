//! The position of a subscription: where it starts, where a seek moves it, and its deletion.

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_core::broker::command::{Command, CursorAction, CursorCommand, CursorTarget};
use sprawl_core::broker::request::{AckToken, Settlement};
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::error::Refused;
use sprawl_core::ids::{Offset, SubscriptionId};

use super::client::{Client, Leaders, pull_request};
use super::topics::{Message, Topic, id_of};
use crate::invariants::wording;

/// Returns delivery settings with which no message is dead-lettered.
pub(super) fn delivery(ack_wait: Duration) -> DeliveryPatch {
    DeliveryPatch { ack_wait: Some(ack_wait), max_deliver: Some(1_000), ..DeliveryPatch::default() }
}

impl Client {
    /// The id of the client's subscription or group.
    pub(super) fn subscription(&self) -> SubscriptionId {
        self.name().replace('.', "-").parse().expect("the subscription id is valid")
    }

    pub(super) async fn subscribe(
        &mut self,
        topic: &Topic,
        from: StartFrom,
        delivery: DeliveryPatch,
    ) {
        let mut request = ControlRequest::Subscribe {
            id: self.subscription(),
            topics: vec![topic.name.clone().into()],
            from,
            delivery,
        };
        if self.rng.percent(30) {
            request = ControlRequest::CreatingOnly(Vec::new(), Box::new(request));
        }
        self.change(request).await;
    }

    /// Deletes the client's subscription or group.
    pub(super) async fn unsubscribe(&mut self) {
        let id = self.subscription();
        loop {
            match self.control(ControlRequest::Unsubscribe { id: id.clone() }).await {
                ControlResponse::Done => return,
                ControlResponse::Refused(Refused::NoSubscription(_)) if self.is_in_doubt => return,
                other @ (ControlResponse::Subscribed { .. }
                | ControlResponse::Status(_)
                | ControlResponse::Refused(_)
                | ControlResponse::Resized(_)
                | ControlResponse::Unknown) => {
                    self.wait_for("the deletion of the subscription", &other).await
                }
            }
        }
    }

    /// Consumes from a random start position, seeks, and consumes again.
    pub(super) async fn move_positions(&mut self, topic: &mut Topic) {
        for _ in 0..self.rng.range(3, 8) {
            self.publish(topic).await;
        }
        if self.rng.percent(30) {
            let first = topic.messages[0].clone();
            self.purge(topic, &first).await;
        }
        let (from, due) = self.choose_start(topic).await;
        let leaders = self.leaders(&topic.name);
        self.subscribe(topic, from, delivery(Duration::from_millis(500))).await;
        let earlier =
            topic.messages.iter().filter(|one| due.iter().all(|due| due.id != one.id)).collect();
        let tokens = self.consume(due, earlier, &leaders).await;
        if self.rng.percent(50) {
            self.resize(topic).await;
        }
        let target = self.publish(topic).await;
        self.seek(topic, target.partition, tokens).await;
        self.unsubscribe().await;
    }

    /// Chooses a start position, and returns the messages from there on.
    async fn choose_start(&mut self, topic: &Topic) -> (StartFrom, Vec<Message>) {
        let mut due = topic.messages.clone();
        let middle = due[due.len() / 2].clone();
        let from = match self.rng.range(0, 3) {
            0 => StartFrom::Earliest,
            1 => {
                due.clear();
                StartFrom::Latest
            }
            2 => {
                due.retain(|one| one.offset >= middle.offset);
                StartFrom::Offset(middle.offset)
            }
            _ => {
                let mut times = Vec::new();
                for message in &topic.messages {
                    times.push(self.read(topic, message).await.map(|one| one.header().time));
                }
                let Some(since) = times[times.len() / 2] else { return (StartFrom::Earliest, due) };
                let mut times = times.into_iter();
                due.retain(|_| times.next().flatten() >= Some(since));
                StartFrom::Time(since)
            }
        };
        (from, due)
    }

    /// Moves the cursor of a partition to one of its messages. A zombie then acknowledges what it
    /// received before, which must not hide any message from there on.
    async fn seek(&mut self, topic: &Topic, partition: u32, stale: Vec<AckToken>) {
        let all = Vec::from_iter(topic.messages.iter().filter(|one| one.partition == partition));
        let offset = self.rng.pick(&all).offset;
        let (target, offset) = self
            .rng
            .pick(&[(CursorTarget::Earliest, Offset(0)), (CursorTarget::Offset(offset), offset)]);
        let action = CursorAction::Reset(target);
        let subscription = self.subscription();
        let created = self.view().subscriptions.get(&subscription).map(|one| one.created);
        let Some(created) = created else {
            return self.violated("MetadataLinearizable", "the subscription is gone");
        };
        let leaders = self.leaders(&topic.name);
        let command = CursorCommand { subscription: subscription.clone(), created, action };
        self.command(&topic.name, partition, Command::Cursor(command)).await;
        self.shared.count("seeks");
        for token in stale {
            self.settle(&subscription, token, Settlement::Ack).await;
        }
        let (due, earlier): (Vec<_>, _) = all.into_iter().partition(|one| one.offset >= offset);
        self.consume(due.into_iter().cloned().collect(), earlier, &leaders).await;
    }

    /// Pulls and acknowledges until all `due` messages have arrived, and returns the tokens. No
    /// message of `earlier` may come from a partition that has kept its leader.
    async fn consume(
        &mut self,
        due: Vec<Message>,
        earlier: Vec<&Message>,
        leaders: &Leaders,
    ) -> Vec<AckToken> {
        let subscription = self.subscription();
        let mut tokens = Vec::new();
        let mut missing: BTreeSet<_> = due.into_iter().map(|one| one.id).collect();
        while !missing.is_empty() {
            for delivered in self.pull(pull_request(&subscription, 10)).await {
                let id = id_of(&delivered.record);
                let token = delivered.token;
                let is_this = |one: &&Message| {
                    (one.partition, one.offset) == (delivered.partition, token.offset)
                };
                if earlier.iter().any(is_this) && self.kept_leader(leaders, token.partition) {
                    let detail = format!(
                        "{id} precedes the subscription's position, but came as {}",
                        wording::delivery(token)
                    );
                    self.violated("SubscribedMeansFromHere", &detail);
                }
                missing.remove(&id);
                self.settle(&subscription, token, Settlement::Ack).await;
                tokens.push(token);
            }
            self.wait_for("the delivery", &missing).await;
        }
        tokens
    }
}
