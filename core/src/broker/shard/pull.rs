//! Serves pulls: polls the sources of a subscription, and waits when all are empty.
//!
//! A subscription's partitions may be spread over several shards and nodes. The entry shard polls
//! these sources one at a time until the pull is full. Delivered messages are leased, so polling
//! all at once would lease messages that no client receives. If no source has messages, the pull
//! waits in its subscription's queue until `pull_turns` wakes it. A pull from another node covers
//! only the partitions that this node leads.
//!
//! # R7. A forwarded pull is served from local partitions only
//!
//! The entry shard skips nodes that are down, and abandons a poll when its node goes down.
//!
//! *Without it:* two nodes poll each other, each on the other's behalf. Or a pull waits 3 s for one
//! failed node and 2 s for the next, while its other partitions have messages.

use std::collections::BTreeSet;
use std::time::Duration;

use super::partitions::Partitions;
use super::placement::Placement;
use super::pull_state::{ActivePull, Poll, PullSource, PullStep};
use super::watchers::Watchers;
use super::{InputContext, Shard};
use crate::broker::context::{FruitlessPull, PullRound};
use crate::broker::delivery::{ConsumerId, PullOrigin};
use crate::broker::event::{Message, ShardEffect};
use crate::broker::request::{AckToken, ReplyTo, Response};
use crate::broker::routing::forwarder::{ForwardPurpose, ForwardTarget, RetryState};
use crate::broker::rpc::CallFailed;
use crate::cluster::event::Report;
use crate::cluster::metadata::View;
use crate::error::{GroupError, Refused};
use crate::ids::{RequestId, ShardId, SubscriptionId, TopicName, shard_of};
use crate::small_limits::Limit;
use crate::zoo::is_planted;

/// The timeout for polling another node.
pub(super) const REMOTE_POLL_WAIT: Duration = Duration::from_secs(5);
/// The age from which a poll of a node that is down is abandoned. A node in a controlled shutdown
/// counts as down too, but responds sooner, and the messages that it has leased must not be lost.
const STRANDED_POLL_AGE: Duration = Duration::from_millis(250);
/// The maximum number of matched topics for which a subscription's exact sources are computed.
const EXACT_SOURCES_TOPICS_MAX: Limit<usize> = Limit::new(16, "exact-source-topics", &[1]);

impl Shard {
    /// Starts a client's pull, if its subscription exists.
    pub(super) fn serve_pull(
        &mut self,
        reply: ReplyTo,
        mut poll: Poll,
        wait: Duration,
        ctx: &mut InputContext<'_>,
    ) {
        if poll.subscription.split_member().is_none() {
            // It is forwarded as an ordinary pull, which every feature level can send.
            poll.received.clear();
        }
        match check_consumer(&ConsumerId::of(&poll.subscription), &self.view) {
            Ok(()) => self.pull(reply, poll, wait, ctx),
            Err(refused) => self.reject(reply, refused, ctx),
        }
    }

    /// Starts a pull with this shard as its entry shard.
    pub(super) fn pull(
        &mut self,
        reply: ReplyTo,
        poll: Poll,
        wait: Duration,
        ctx: &mut InputContext<'_>,
    ) {
        let pull = ActivePull::new(reply, poll, ctx.now.since_start, ctx.now.since_start + wait);
        self.start_pull(pull, ctx);
    }

    /// Starts a pull at the next source in rotation. A watch-only pull starts by watching.
    pub(super) fn start_pull(&mut self, mut pull: ActivePull, ctx: &mut InputContext<'_>) {
        if self.pulls.is_full() {
            let error = Refused::Overloaded("16384 pulls are already waiting in one shard");
            return self.reject(pull.reply, error, ctx);
        }
        pull.peer = self.inbound_requests.sender(pull.reply);
        let subscription = &pull.subscription;
        let is_from_peer = pull.is_from_peer();
        if !is_from_peer {
            self.watchers.report_use(subscription, &self.view, ctx);
        }
        if !pull.is_watch_only {
            pull.sources = self.placement.sources_of(subscription, is_from_peer, &self.view).into();
            let count = pull.sources.len();
            if count > 1 {
                let first = self.watchers.next_first_source(subscription, is_from_peer, count);
                pull.sources.rotate_left(first);
                self.watchers.defer_empty_sources(subscription, pull.sources.make_contiguous());
            }
        }
        let id = self.request_ids.allocate();
        self.pulls.insert(id, pull);
        self.poll_next_source(id, ctx);
    }

    pub(super) fn on_poll_response(
        &mut self,
        id: RequestId,
        response: Response,
        ctx: &mut InputContext<'_>,
    ) {
        if matches!(&response, Response::Pulled(messages) if messages.is_empty())
            && let Some((member, source)) = self.pulls.member_poll(id)
        {
            self.watchers.on_empty_source(member, source);
        }
        let Some(pull) = self.pulls.get(id) else { return };
        let subscription = pull.subscription.clone();
        let peer = pull.peer;
        let source = pull.last_source;
        let step = self.pulls.on_poll_response(id, response, &self.view, ctx.now.since_start);
        let is_finished = matches!(step, Some(PullStep::Respond(..)));
        self.run_pull_step(id, step, ctx);
        if let Some(PullSource::Node(node)) = source {
            // The node may have messages for the next pull too.
            self.watch_node(&subscription, node, ctx);
        } else if is_finished && let Some(node) = peer {
            self.on_polled_by(&subscription, node, ctx);
        }
    }

    pub(super) fn on_source_ready(
        &mut self,
        id: RequestId,
        source: PullSource,
        ctx: &mut InputContext<'_>,
    ) {
        let step = self.pulls.on_source_ready(id, source, &self.view, ctx.now.since_start);
        self.run_pull_step(id, step, ctx);
    }

    /// Makes the idle pulls of these topics poll all sources again, because the topics have new
    /// partitions or leaders.
    pub(super) fn restart_pulls(
        &mut self,
        topics: &BTreeSet<TopicName>,
        ctx: &mut InputContext<'_>,
    ) {
        if self.pulls.is_empty() {
            return;
        }
        let subscribers =
            topics.iter().filter_map(|topic| self.view.subscriptions.by_topic().get(topic));
        let affected: BTreeSet<&SubscriptionId> =
            subscribers.flat_map(|subscriptions| subscriptions.iter()).collect();
        let idle =
            self.pulls.idle_ids(|subscription| affected.contains(&subscription.without_member()));
        for id in idle {
            let Some(pull) = self.pulls.get_idle(id) else { continue };
            let sources =
                self.placement.sources_of(&pull.subscription, pull.is_from_peer(), &self.view);
            self.pulls.set_sources(id, sources);
            self.poll_next_source(id, ctx);
        }
    }

    /// Ends the polls that wait for failed nodes, so that their pulls go on to other sources
    /// without waiting for the connections to time out.
    pub(super) fn abandon_stranded_polls(&mut self, ctx: &mut InputContext<'_>) {
        if self.pulls.is_empty() || is_planted("pull-awaits-failed-nodes") {
            return;
        }
        let deadline_max = ctx.now.since_start + (REMOTE_POLL_WAIT - STRANDED_POLL_AGE);
        for id in self.forwarder.stranded_polls(&self.view, deadline_max) {
            self.on_attempt_done(id, Err(CallFailed::Unknown), true, ctx);
        }
    }

    /// Rejects the idle pulls of a deleted subscription.
    pub(super) fn reject_pulls_of(&mut self, deleted: &SubscriptionId, ctx: &mut InputContext<'_>) {
        for id in self.pulls.idle_ids(|subscription| subscription.without_member() == *deleted) {
            let response = Response::Refused(Refused::NoSubscription(deleted.clone()));
            let step = self.pulls.finish(id, response);
            self.run_pull_step(id, step, ctx);
        }
    }

    /// Responds to the idle pulls whose deadline has passed.
    pub(super) fn expire_pulls(&mut self, ctx: &mut InputContext<'_>) {
        while let Some(id) = self.pulls.pop_expired(ctx.now.since_start) {
            // This node may have been replaced during the wait, so its shards are asked again.
            let sources = match self.pulls.get(id) {
                Some(pull) if self.pulls.is_controller_lost => {
                    self.placement.sources_of(&pull.subscription, true, &self.view)
                }
                Some(_) | None => Vec::new(),
            };
            self.pulls.set_sources(id, sources);
            self.poll_next_source(id, ctx);
        }
    }

    /// Responds with messages from the first partition of this shard that has any.
    pub(super) fn poll_local(&mut self, reply: ReplyTo, poll: &Poll, ctx: &mut InputContext<'_>) {
        let member = ConsumerId::of(&poll.subscription).member;
        let origin = PullOrigin { member, prefetch: poll.prefetch, ..PullOrigin::default() };
        let round = PullRound::first(poll.count_max, origin, ctx.now.since_start);
        self.poll_partitions(reply, &poll.subscription, round, &poll.received, ctx);
    }

    fn poll_partitions(
        &mut self,
        reply: ReplyTo,
        subscription: &SubscriptionId,
        round: PullRound,
        received: &[AckToken],
        ctx: &mut InputContext<'_>,
    ) {
        let consumer = ConsumerId::of(subscription);
        if let Err(refused) = check_consumer(&consumer, &self.view) {
            return self.reject(reply, refused, ctx);
        }
        if is_planted("latest-at-first-pull") {
            self.init_cursors_late(&consumer.subscription, ctx);
        }
        for id in self.watchers.poll_order(subscription) {
            let is_served = self.with_partition(id, ctx, |partition, ctx| {
                partition.pull(reply, &consumer.subscription, round, received, ctx)
            });
            if is_served == Some(true) {
                return self.watchers.set_last_polled(subscription, id);
            }
        }
        match offline_error(&consumer, &self.partitions, &self.watchers, &self.view) {
            Some(error) => self.reject(reply, error, ctx),
            None if self.leads_in_doubt(&consumer, ctx.now.since_start) => {
                self.reject(reply, Refused::NotReady, ctx);
            }
            None => self.respond(reply, Response::Pulled(Vec::new()), ctx),
        }
    }

    /// Polls this shard again for the pulls whose disk reads found nothing to deliver, as when a
    /// filter has skipped all of it. Another partition may have messages, but a share fetch gets
    /// only those of the partition that it named.
    pub(super) fn resume_fruitless_pulls(&mut self, ctx: &mut InputContext<'_>) {
        while let Some(pull) = self.resources.fruitless_pulls.pop_front() {
            let FruitlessPull { reply, partition, subscription: id, round, received } = pull;
            let subscription = round.origin.member.map_or_else(|| id.clone(), |one| id.member(one));
            if round.origin.names_partition {
                let consumer = ConsumerId::of(&subscription);
                self.acquire(reply, partition, consumer, round.count_max, ctx);
                continue;
            }
            // The partitions share one time limit, because a remote caller does not wait longer.
            let round = PullRound { read_max: round.count_max, ..round };
            self.poll_partitions(reply, &subscription, round, &received, ctx);
        }
    }

    fn poll_next_source(&mut self, id: RequestId, ctx: &mut InputContext<'_>) {
        let step = self.pulls.advance(id, &self.view, ctx.now.since_start);
        self.run_pull_step(id, step, ctx);
    }

    pub(super) fn run_pull_step(
        &mut self,
        id: RequestId,
        step: Option<PullStep>,
        ctx: &mut InputContext<'_>,
    ) {
        match step {
            Some(PullStep::Poll(source, poll)) => self.poll_source(id, source, poll, ctx),
            Some(PullStep::Watch { subscription, is_from_peer }) => {
                self.watch_sources(&subscription, is_from_peer, ctx);
            }
            Some(PullStep::Respond(reply, response)) => self.respond(reply, response, ctx),
            None => {}
        }
    }

    fn poll_source(
        &mut self,
        id: RequestId,
        source: PullSource,
        poll: Poll,
        ctx: &mut InputContext<'_>,
    ) {
        match source {
            PullSource::Shard(shard) if shard == self.placement.shard => {
                self.poll_local(ReplyTo::Pull(id), &poll, ctx);
            }
            PullSource::Shard(to) => {
                let request = poll.into_request();
                let message = Message::Forward { id, request };
                ctx.effects.push(ShardEffect::Send { to, message });
            }
            PullSource::Node(disk) => {
                let request = poll.into_request();
                let leader = ForwardTarget { disk, epochs: Vec::new() };
                let retry = RetryState::new(ctx.now.since_start + REMOTE_POLL_WAIT);
                self.start_forward(ForwardPurpose::Pull(id), request, leader, retry, ctx);
            }
        }
    }
}

impl Watchers {
    /// Reports to the control machine that a subscription is in use, so that it does not expire.
    /// Reports are rate-limited. A member's use counts for its group.
    pub(super) fn report_use(
        &mut self,
        id: &SubscriptionId,
        view: &View,
        ctx: &mut InputContext<'_>,
    ) {
        let id = &id.without_member();
        if view.subscriptions.contains_key(id) && self.claim_use_report(id, ctx.now.since_start) {
            ctx.effects.push(ShardEffect::Report(Report::Used(id.clone())));
        }
    }
}

impl Placement {
    /// Returns the distinct sources of a subscription. For one with many topics, returns all shards
    /// and live nodes: polling them is cheaper than computing the exact set.
    pub(super) fn sources_of(
        &self,
        id: &SubscriptionId,
        is_from_peer: bool,
        view: &View,
    ) -> Vec<PullSource> {
        let Some(subscription) = view.subscriptions.get(&id.without_member()) else {
            return Vec::new();
        };
        let this_node = self.node.0;
        let includes_peers = !is_from_peer && view.nodes.len() > 1;
        let is_eligible = |source: &PullSource| match source {
            PullSource::Shard(_) => true,
            PullSource::Node(node) => {
                includes_peers && *node != this_node && view.nodes.contains_key(node)
            }
        };
        let topics = subscription.matched.len();
        if topics > EXACT_SOURCES_TOPICS_MAX.applied_to(topics) {
            let shards = (0..self.shard_count).map(|index| PullSource::Shard(ShardId(index)));
            let live = view.nodes.iter().filter(|(_, node)| node.down.is_none());
            let nodes = live.map(|(disk, _)| PullSource::Node(*disk)).filter(is_eligible);
            return shards.chain(nodes).collect();
        }
        let sources = view.partitions_of(subscription).map(|partition| {
            if partition.leader == this_node {
                PullSource::Shard(shard_of(partition.id, self.shard_count))
            } else {
                PullSource::Node(partition.leader)
            }
        });
        let mut sources: Vec<PullSource> = sources.filter(is_eligible).collect();
        sources.sort();
        sources.dedup();
        sources
    }
}

/// Checks that a consumer's subscription exists, and is a group if the consumer is a member.
pub(super) fn check_consumer(consumer: &ConsumerId, view: &View) -> Result<(), Refused> {
    let id = &consumer.subscription;
    if !view.subscriptions.contains_key(id) {
        return Err(Refused::NoSubscription(id.clone()));
    }
    match (view.settings.is_group(id), consumer.member) {
        (true, None) => Err(Refused::Group(GroupError::IsAGroup(id.clone()))),
        (false, Some(_)) => Err(Refused::Group(GroupError::NotAGroup(id.clone()))),
        (true, Some(_)) | (false, None) => Ok(()),
    }
}

/// Returns the error of a consumer's partition whose only replica is too damaged to lead.
fn offline_error(
    consumer: &ConsumerId,
    partitions: &Partitions,
    watchers: &Watchers,
    view: &View,
) -> Option<Refused> {
    watchers.offline().find_map(|id| {
        let subscription = view.subscriptions.get(&consumer.subscription)?;
        let offline = view.partitions_of(subscription).find(|one| one.id == id)?;
        if view.partitions_of(subscription).nth(1).is_none() {
            return partitions.get(id)?.log.offline_error();
        }
        // Clients retry this error, and so go on with the other partitions.
        Some(Refused::Unread(format!(
            "the only replica of partition {} of topic '{}' is damaged",
            offline.number, offline.topic
        )))
    })
}
