//! The probes that call the nodes directly, so that they run in plans without listeners too.

use std::time::Duration;

use futures_util::future::join_all;
use sprawl_core::broker::request::{AckToken, Request, Response, Settlement};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::group::GroupConfig;
use sprawl_core::cluster::subscription::StartFrom;
use sprawl_core::cluster::topic::{ConfigPatch, DEAD_LETTERS};
use sprawl_core::ids::{MemberId, Offset, SubscriptionId};
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_core::tasks::groups::{GroupAction, GroupRequest};
use sprawl_io::handle::NodeHandle;

use super::probes::{BACKOFF, LONG_POLL, Prober, delivery, subscription, topic_name};
use crate::invariants::waits::{DEAD_LETTER, DELAY, HANDOVER, LEASE, METADATA_CHANGE};
use crate::invariants::waits::{NACK, PULL, READ};
use crate::worlds::cluster::machine::Machine;
use crate::worlds::cluster::messaging::fetch;

/// The delay of a message and of a nack, and the rest of a lease. It outlasts the timer with which
/// a leader would resend its last entry, because any timer of a partition releases what is due.
const PAUSE: Duration = Duration::from_millis(500);
const AT_ONCE: Duration = Duration::ZERO;

impl Prober {
    /// Waits on all nodes for a new topic and for a new message, and then for a delayed message.
    pub(super) async fn await_new(self) -> Option<()> {
        let topic = "waits-new";
        let name = topic_name(topic);
        let nodes: Vec<_> = self.endpoints.up().iter().filter_map(Machine::handle).collect();
        let views = nodes.iter().map(|node| async {
            let mut view = node.view();
            while !view.topics.contains_key(&name) {
                view = node.view_after(view.version).await;
            }
            Some(())
        });
        let patch = ConfigPatch { partitions: Some(1), ..ConfigPatch::default() };
        let create = ControlRequest::ConfigureTopic { name: name.clone(), patch, reset: false };
        let views = all(views.collect());
        let what = "a new topic in the view of every node";
        self.time(METADATA_CHANGE, what, AT_ONCE, views, self.change(create)).await?;

        self.publish(topic, AT_ONCE).await?;
        let reads = all(nodes.iter().map(|node| read(node, topic, Offset(1))).collect());
        let what = "a message for the waiting read of every node";
        self.time(READ, what, AT_ONCE, reads, self.publish(topic, AT_ONCE)).await?;

        self.subscribe(topic).await?;
        let publish = self.publish(topic, PAUSE);
        self.time(DELAY, "a delayed message", PAUSE, self.pull(topic), publish).await.map(drop)
    }

    /// Pulls one message again and again, each time through a random node, until it is rejected.
    pub(super) async fn await_redeliveries(self) -> Option<()> {
        let topic = "waits-retried";
        let dead_letters = format!("{DEAD_LETTERS}.{topic}");
        self.create_topic(topic).await?;
        self.subscribe(topic).await?;
        let publish = self.publish(topic, AT_ONCE);
        let what = "a message for a waiting pull";
        let token = self.time(PULL, what, AT_ONCE, self.pull(topic), publish).await?;

        let nack = Settlement::Nack { delay: Some(PAUSE), dead_letter: false };
        let nack = self.settle(topic, token, nack);
        let what = "the redelivery of a nacked message";
        let token = self.time(NACK, what, PAUSE, self.pull(topic), nack).await?;

        let shorten = self.settle(topic, token, Settlement::Extend { by: Some(PAUSE) });
        let what = "the redelivery after an expired lease";
        let token = self.time(LEASE, what, PAUSE + BACKOFF, self.pull(topic), shorten).await?;

        self.create_topic(&dead_letters).await?;
        let node = self.node()?;
        let letter = read(&node, &dead_letters, Offset(1));
        let reject = self.settle(topic, token, Settlement::Nack { delay: None, dead_letter: true });
        self.time(DEAD_LETTER, "a dead letter", AT_ONCE, letter, reject).await
    }

    /// Waits as a member of a group for the partition of another member, which leaves.
    pub(super) async fn await_handover(self) -> Option<()> {
        let topic = "waits-group";
        let group = subscription(topic);
        self.create_topic(topic).await?;
        self.change(ControlRequest::CreateGroup {
            id: group.clone(),
            topics: vec![topic_name(topic).into()],
            from: StartFrom::Earliest,
            delivery: delivery(),
            config: GroupConfig::default(),
        })
        .await?;
        let [leaver, successor] = [MemberId(1), MemberId(2)];
        for member in [leaver, successor] {
            let join = GroupAction::Join { member, instance: None, session_timeout: None };
            self.call_coordinator(&group, join).await?;
        }
        let pull = self.pull_as(group.member(successor));
        let leave = self.call_coordinator(&group, GroupAction::Leave(leaver));
        let what = "the partition of a member that has left";
        self.time(HANDOVER, what, AT_ONCE, pull, leave).await?;
        self.change(ControlRequest::Unsubscribe { id: group }).await
    }

    /// Waits for a message of a topic's subscription, through a random node.
    pub(crate) async fn pull(&self, topic: &str) -> Option<AckToken> {
        self.pull_as(subscription(topic)).await
    }

    async fn pull_as(&self, consumer: SubscriptionId) -> Option<AckToken> {
        let node = self.node()?;
        loop {
            let request = Request::pull(consumer.clone(), 1, LONG_POLL);
            let Response::Pulled(messages) = node.request(request).await else { return None };
            if let Some(message) = messages.first() {
                return Some(message.token);
            }
        }
    }

    async fn settle(&self, topic: &str, token: AckToken, settlement: Settlement) -> Option<()> {
        let subscription = subscription(topic);
        let request = Request::Settle { subscription, tokens: vec![token], settlement };
        let Response::Settled { expired, .. } = self.request(request).await? else { return None };
        expired.is_empty().then_some(())
    }

    async fn call_coordinator(&self, group: &SubscriptionId, action: GroupAction) -> Option<()> {
        let created = self.observer.newest_view().subscriptions.get(group)?.created;
        let request = GroupRequest { group: group.clone(), created, action };
        let response = self.request(request.to_request(OLDEST_LEVEL)).await?;
        matches!(response, Response::Command(_)).then_some(())
    }
}

/// Waits for the message at an offset of a topic's first partition.
pub(super) async fn read(node: &NodeHandle, topic: &str, offset: Offset) -> Option<()> {
    loop {
        let request = fetch(&topic_name(topic), 0, offset, 1, LONG_POLL);
        let Response::Fetched { records, next, .. } = node.request(request).await else {
            return None;
        };
        if !records.is_empty() || next != offset {
            return (!records.is_empty()).then_some(());
        }
    }
}

/// Waits until all waiters have succeeded or failed.
async fn all(waiters: Vec<impl Future<Output = Option<()>>>) -> Option<()> {
    join_all(waiters).await.into_iter().collect()
}
