//! Publishes to topics that do not exist: they wait for the topic to be created, or are rejected.

use std::time::Duration;

use imbl::ordmap::DiffItem;

use super::placement::Placement;
use super::{InputContext, Shard};
use crate::broker::context::ShardResources;
use crate::broker::event::ShardEffect;
use crate::broker::log::PublishRequest;
use crate::broker::request::{ReplyTo, Routed};
use crate::broker::routing::TOPIC_WAIT;
use crate::broker::routing::topic_wait::AwaitingTopic;
use crate::cluster::event::Report;
use crate::cluster::metadata::View;
use crate::error::Refused;
use crate::ids::Source;
use crate::zoo::is_planted;

/// The wait for a topic that this node will not create. Another node may have just created it.
const VIEW_LAG_WAIT: Duration = Duration::from_millis(500);

impl Shard {
    /// Requests the creation of a message's topic, and holds the message until the topic exists.
    pub(super) fn await_topic(
        &mut self,
        reply: ReplyTo,
        message: PublishRequest,
        ctx: &mut InputContext<'_>,
    ) {
        if self.batches.peer_request_of(reply).is_some() {
            // The message waits on its entry node until both nodes know the topic.
            return self.reject(reply, Refused::NotReady, ctx);
        }
        if !self.resources.context(ctx.now, ctx.effects).may_write() {
            return self.reject(reply, Refused::DiskFull, ctx);
        }
        let report = message.source.may_create_topics().then(|| creation_request(&message));
        let allowed = check_auto_create(&message, &self.placement, &self.resources, &self.view);
        let wait = if allowed.is_ok() { self.topic_waiters.wait() } else { VIEW_LAG_WAIT };
        let deadline = ctx.now.since_start + wait;
        match self.topic_waiters.push(reply, message, deadline) {
            Ok(()) => ctx.effects.extend(report.map(ShardEffect::Report)),
            Err(error) => self.reject(reply, error, ctx),
        }
    }

    /// Routes the messages whose topics were created since the `old` view, in arrival order.
    /// Messages of one batch are routed together, so that they keep their order.
    pub(super) fn resume_topic_waiters(&mut self, old: &View, ctx: &mut InputContext<'_>) {
        if self.topic_waiters.wakeup().is_none() {
            return;
        }
        let created = old.topics.diff(&self.view.topics).filter_map(|item| match item {
            DiffItem::Add(name, _) | DiffItem::Update { new: (name, _), .. } => Some(name),
            DiffItem::Remove(..) => None,
        });
        let mut ready = self.topic_waiters.take(created).into_iter().peekable();
        while let Some(AwaitingTopic { reply, submission: message, .. }) = ready.next() {
            let (ReplyTo::BatchItem(batch, position), false) =
                (reply, is_planted("batch-falls-apart"))
            else {
                self.publish(reply, message, ctx);
                continue;
            };
            let mut items = vec![(position, message)];
            while let Some(ReplyTo::BatchItem(next, position)) =
                ready.peek().map(|waiter| waiter.reply)
                && next == batch
            {
                items.extend(ready.next().map(|waiter| (position, waiter.submission)));
            }
            if let Some(mut retry) = self.batches.retry_state(batch) {
                // An extended wait for the topic must leave time to reach its leader.
                retry.deadline = retry.deadline.max(ctx.now.since_start + TOPIC_WAIT);
                self.route_batch(batch, items, &Routed::default(), retry, ctx);
            }
        }
    }

    /// Rejects the messages whose topics were not created in time.
    pub(super) fn expire_topic_waiters(&mut self, ctx: &mut InputContext<'_>) {
        while let Some(waiter) = self.topic_waiters.pop_expired(ctx.now.since_start) {
            let error =
                check_auto_create(&waiter.submission, &self.placement, &self.resources, &self.view)
                    .err();
            self.reject(waiter.reply, error.unwrap_or_else(|| waiter.timeout()), ctx);
        }
    }
}

/// Checks that this node may create the topic of a message.
fn check_auto_create(
    message: &PublishRequest,
    placement: &Placement,
    resources: &ShardResources,
    view: &View,
) -> Result<(), Refused> {
    // A view from before this boot may lack any number of topics.
    if message.source == Source::NODE || !placement.is_registered_in(view) {
        return Ok(());
    }
    if !message.source.may_create_topics() {
        // The client's retry is checked against the permissions and quotas for a new topic.
        return Err(Refused::NotReady);
    }
    let policy = &resources.options.creation;
    policy.check_auto_create(&message.topic)?;
    policy.check_topics(view.public_topic_count() + 1)
}

/// Returns the report that makes the control state machine create the topic of a message.
fn creation_request(message: &PublishRequest) -> Report {
    let name = message.topic.clone();
    if message.source == Source::NODE {
        Report::InternalTopicWanted(name)
    } else {
        Report::TopicWanted(name)
    }
}
