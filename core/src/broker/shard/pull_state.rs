//! The state machine of the pulls that entered at a shard.
//!
//! A pull is filled from several partitions (rule R7). Collected messages are already leased, so
//! the search for more has a short deadline, after which no further source is polled. A poll in
//! flight is always awaited: its source may have leased messages, and the client's next pull,
//! through any node, would overtake them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::check_limit;
use super::pull_queues::{PullQueues, QueuePosition};
use crate::broker::delivery::DELIVERY_BYTES_MAX;
use crate::broker::request::{AckToken, Delivered, PrefetchOptions, ReplyTo, Request, Response};
use crate::broker::routing::PULLS_MAX;
use crate::cluster::metadata::View;
use crate::error::Refused;
use crate::ids::{DiskId, RequestId, ShardId, SubscriptionId};
use crate::time::Time;
use crate::zoo::is_planted;

/// The longest time in which further sources are polled; at most a tenth of the lease.
const FILL_WAIT_MAX: Duration = Duration::from_millis(500);

/// A shard or node that leads partitions of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PullSource {
    /// A shard of this node.
    Shard(ShardId),
    /// Another node.
    Node(DiskId),
}

/// A request for messages, to one source or to all.
#[derive(Debug)]
pub(super) struct Poll {
    /// The subscription or group member.
    pub(super) subscription: SubscriptionId,
    pub(super) count_max: usize,
    /// The last token that a group member received from each partition.
    pub(super) received: Vec<AckToken>,
    pub(super) prefetch: Option<PrefetchOptions>,
}

impl Poll {
    /// Creates a poll that continues no earlier pull.
    pub(super) fn first(subscription: SubscriptionId, count_max: usize) -> Self {
        Self { subscription, count_max, received: Vec::new(), prefetch: None }
    }

    /// Builds the request that polls another shard or node.
    pub(super) fn into_request(self) -> Request {
        let Self { subscription, count_max, received, prefetch } = self;
        Request::Pull { subscription, count_max, wait: Duration::ZERO, received, prefetch }
    }
}

/// The next action that the shard takes for a pull.
pub(super) enum PullStep {
    /// Request messages from one source.
    Poll(PullSource, Poll),
    /// Watch all sources, because none has messages.
    Watch { subscription: SubscriptionId, is_from_peer: bool },
    /// Send the final response. The pull has been removed.
    Respond(ReplyTo, Response),
}

/// A pull that polls its sources one at a time, and then waits for a notification from one.
#[derive(Debug)]
pub(super) struct ActivePull {
    pub(super) reply: ReplyTo,
    pub(super) subscription: SubscriptionId,
    /// The other node that sent the pull, which then covers only the partitions that this node
    /// leads.
    pub(super) peer: Option<DiskId>,
    /// The start of the wait, which determines the pull's place in its queue.
    since: Time,
    /// Whether the pull only reports that messages are available, and leases none.
    pub(super) is_watch_only: bool,
    /// The sources left to poll in this round; empty while the pull waits for a notification.
    pub(super) sources: VecDeque<PullSource>,
    count_max: usize,
    received: Vec<AckToken>,
    prefetch: Option<PrefetchOptions>,
    /// The time at which an empty pull responds, or at which a pull that has messages stops
    /// searching for more.
    deadline: Time,
    /// Whether a poll is in flight.
    is_polling: bool,
    pub(super) last_source: Option<PullSource>,
    /// The source of the latest notification. It is reachable, whatever the view says.
    last_ready: Option<PullSource>,
    /// Whether a source has responded that it has no messages.
    saw_empty: bool,
    /// Whether a source was not ready or did not respond.
    saw_not_ready: bool,
    /// The error of an unreadable source, which is the response if no other source has messages.
    damage: Option<Refused>,
    /// The messages leased so far, and their size.
    collected: Vec<Delivered>,
    collected_bytes: usize,
}

impl ActivePull {
    pub(super) fn new(reply: ReplyTo, poll: Poll, since: Time, deadline: Time) -> Self {
        let Poll { subscription, count_max, received, prefetch } = poll;
        Self {
            reply,
            subscription,
            peer: None,
            since,
            is_watch_only: false,
            sources: VecDeque::new(),
            count_max,
            received,
            prefetch,
            deadline,
            is_polling: false,
            last_source: None,
            last_ready: None,
            saw_empty: false,
            saw_not_ready: false,
            damage: None,
            collected: Vec::new(),
            collected_bytes: 0,
        }
    }

    /// Creates a pull that responds when messages are available, without leasing any.
    pub(super) fn watch_only(
        reply: ReplyTo,
        subscription: SubscriptionId,
        since: Time,
        deadline: Time,
    ) -> Self {
        Self {
            is_watch_only: true,
            ..Self::new(reply, Poll::first(subscription, 0), since, deadline)
        }
    }

    pub(super) fn is_from_peer(&self) -> bool {
        self.peer.is_some()
    }

    /// Makes the further polls of a member's pull continue after `messages`: the member receives
    /// all of them in one response, or none.
    fn continue_after(&mut self, messages: &[Delivered]) {
        let by_partition =
            messages.chunk_by(|one, next| one.token.partition == next.token.partition);
        for last in by_partition.filter_map(<[Delivered]>::last) {
            self.received.retain(|token| token.partition != last.token.partition);
            self.received.push(last.token);
        }
    }

    /// Returns the response for a pull that ends without messages. A node that has lost the
    /// controller may never learn of new leaders, so it needs an answer from every source.
    fn empty_response(&self, is_controller_lost: bool) -> Response {
        if self.is_watch_only {
            Response::Available(false)
        } else if self.saw_not_ready && (is_controller_lost || !self.saw_empty) {
            Response::Refused(Refused::NotReady)
        } else {
            Response::Pulled(Vec::new())
        }
    }

    /// Skips the nodes that are down, each of which would hold up the other sources for a
    /// connection timeout. They are still watched.
    fn skip_failed_nodes(&mut self, view: &View) {
        let count = self.sources.len();
        let last_ready = self.last_ready;
        self.sources.retain(|source| {
            let is_down = matches!(source, PullSource::Node(node) if !view.nodes.is_up(*node));
            !is_down || Some(*source) == last_ready || is_planted("pull-awaits-failed-nodes")
        });
        self.saw_not_ready |= self.sources.len() < count;
    }

    /// Limits the search for more messages once a pull has some: skips nodes that are down, and all
    /// sources after the deadline.
    fn limit_fill(&mut self, view: &View, now: Time) {
        if self.collected.is_empty() {
            return;
        }
        let is_late = self.deadline <= now;
        let is_down = |source: &PullSource| match source {
            PullSource::Node(node) => !view.nodes.is_up(*node),
            PullSource::Shard(_) => false,
        };
        self.sources.retain(|source| !is_late && !is_down(source));
    }
}

/// The pulls that entered at this shard and have no response yet.
#[derive(Debug, Default)]
pub(super) struct Pulls {
    active: BTreeMap<RequestId, ActivePull>,
    deadlines: BTreeSet<(Time, RequestId)>,
    pub(super) queues: PullQueues,
    /// Whether the node has lost the controller (rule R11).
    pub(super) is_controller_lost: bool,
}

impl Pulls {
    pub(super) fn is_empty(&self) -> bool {
        self.active.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        PULLS_MAX.is_reached(self.active.len())
    }

    pub(super) fn insert(&mut self, id: RequestId, pull: ActivePull) {
        self.deadlines.insert((pull.deadline, id));
        self.active.insert(id, pull);
    }

    /// Returns the pulls that did not come from another node, with their subscriptions.
    pub(super) fn client_pulls(&self) -> impl Iterator<Item = (RequestId, &SubscriptionId)> {
        let pulls = self.active.iter().filter(|(_, pull)| !pull.is_from_peer());
        pulls.map(|(&id, pull)| (id, &pull.subscription))
    }

    /// Returns the pulls of the selected subscriptions that have no poll in flight.
    pub(super) fn idle_ids(&self, is_selected: impl Fn(&SubscriptionId) -> bool) -> Vec<RequestId> {
        let idle = self.active.iter().filter(|(_, pull)| !pull.is_polling);
        idle.filter(|(_, pull)| is_selected(&pull.subscription)).map(|(&id, _)| id).collect()
    }

    /// Returns the idle pull of this node's clients that has waited longest.
    pub(super) fn oldest_idle_client(
        &self,
        subscription: &SubscriptionId,
    ) -> Option<QueuePosition> {
        let queue = self.queues.get(subscription)?;
        queue.clients.iter().copied().find(|(_, id)| self.get_idle(*id).is_some())
    }

    /// Returns the idle pull that has waited longest, and its node if it is another node's watch.
    pub(super) fn oldest_idle(
        &self,
        subscription: &SubscriptionId,
    ) -> Option<(RequestId, Option<DiskId>)> {
        let peer = self.queues.get(subscription)?.peers.first_key_value();
        let peer = peer.map(|(position, node)| (*position, Some(*node)));
        let client = self.oldest_idle_client(subscription).map(|position| (position, None));
        let ((_, id), node) = peer.into_iter().chain(client).min()?;
        Some((id, node))
    }

    pub(super) fn get(&self, id: RequestId) -> Option<&ActivePull> {
        self.active.get(&id)
    }

    /// Returns a pull if it has no poll in flight.
    pub(super) fn get_idle(&self, id: RequestId) -> Option<&ActivePull> {
        self.active.get(&id).filter(|pull| !pull.is_polling)
    }

    /// Returns the member and the source of a pull's latest poll, if a group member sent the pull.
    pub(super) fn member_poll(&self, id: RequestId) -> Option<(&SubscriptionId, PullSource)> {
        let pull = self.active.get(&id)?;
        pull.subscription.split_member()?;
        Some((&pull.subscription, pull.last_source?))
    }

    /// Starts a new round of polls. A watch-only pull never polls.
    pub(super) fn set_sources(&mut self, id: RequestId, sources: Vec<PullSource>) {
        if let Some(pull) = self.active.get_mut(&id).filter(|pull| !pull.is_watch_only) {
            pull.sources = sources.into();
        }
    }

    /// Polls the next source. If none is left, responds or starts watching.
    pub(super) fn advance(&mut self, id: RequestId, view: &View, now: Time) -> Option<PullStep> {
        let pull = self.active.get_mut(&id)?;
        pull.skip_failed_nodes(view);
        pull.limit_fill(view, now);
        if let Some(source) = pull.sources.pop_front() {
            pull.is_polling = true;
            pull.last_source = Some(source);
            let subscription = pull.subscription.clone();
            let count_max = pull.count_max - pull.collected.len();
            let received = pull.received.clone();
            let poll = Poll { subscription, count_max, received, prefetch: pull.prefetch };
            return Some(PullStep::Poll(source, poll));
        }
        if !pull.collected.is_empty() {
            return self.finish_with_collected(id);
        }
        pull.is_polling = false;
        if let Some(error) = pull.damage.take() {
            return self.finish(id, Response::Refused(error));
        }
        if pull.deadline <= now {
            let response = pull.empty_response(self.is_controller_lost);
            return self.finish(id, response);
        }
        let subscription = pull.subscription.clone();
        self.queues.join(&subscription, (pull.since, id), pull.peer, pull.deadline);
        Some(PullStep::Watch { subscription, is_from_peer: pull.is_from_peer() })
    }

    /// Handles a source's response to a poll.
    pub(super) fn on_poll_response(
        &mut self,
        id: RequestId,
        response: Response,
        view: &View,
        now: Time,
    ) -> Option<PullStep> {
        let pull = self.active.get_mut(&id)?;
        match response {
            Response::Pulled(messages) if messages.is_empty() => pull.saw_empty = true,
            Response::Pulled(messages) => return self.collect(id, messages, view, now),
            // Leased messages are delivered. A lasting error is reported by a later pull.
            Response::Refused(_) if !pull.collected.is_empty() => {}
            Response::Refused(error @ (Refused::Damaged(_) | Refused::Unread(_))) => {
                pull.damage = Some(error)
            }
            // Any messages that the source leased are redelivered when their leases expire.
            Response::Refused(Refused::NotReady) | Response::Unknown => pull.saw_not_ready = true,
            response @ (Response::Published { .. }
            | Response::Batch(_)
            | Response::Fetched { .. }
            | Response::Trimmed { .. }
            | Response::Command(_)
            | Response::Settled { .. }
            | Response::Available(_)
            | Response::Described(_)
            | Response::Refused(_)) => return self.finish(id, response),
        }
        self.advance(id, view, now)
    }

    /// Handles a notification that a watched source has messages, by queueing a poll of it.
    pub(super) fn on_source_ready(
        &mut self,
        id: RequestId,
        source: PullSource,
        view: &View,
        now: Time,
    ) -> Option<PullStep> {
        let pull = self.active.get_mut(&id)?;
        if pull.is_watch_only {
            return self.finish(id, Response::Available(true));
        }
        pull.last_ready = Some(source);
        if !pull.sources.contains(&source) {
            pull.sources.push_back(source);
        }
        if pull.is_polling { None } else { self.advance(id, view, now) }
    }

    /// Removes a pull, and returns the step that sends its response.
    pub(super) fn finish(&mut self, id: RequestId, response: Response) -> Option<PullStep> {
        let pull = self.remove(id)?;
        Some(PullStep::Respond(pull.reply, response))
    }

    /// Returns an idle pull whose deadline has passed. Advancing it then ends it.
    pub(super) fn pop_expired(&mut self, now: Time) -> Option<RequestId> {
        while let Some(&(deadline, id)) = self.deadlines.first()
            && deadline <= now
        {
            self.deadlines.pop_first();
            // A pull with a poll in flight ends on the response, which may carry leased messages.
            if self.get_idle(id).is_some() {
                return Some(id);
            }
        }
        None
    }

    /// Returns the earliest deadline of a pull or a turn.
    pub(super) fn wakeup(&self) -> Option<Time> {
        let deadline = self.deadlines.first().map(|&(deadline, _)| deadline);
        deadline.into_iter().chain(self.queues.wakeup()).min()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        check_limit("pulls", self.active.len(), PULLS_MAX.normal())?;
        self.queues.check(self.active.len())?;
        check_limit("pull deadlines", self.deadlines.len(), self.active.len())
    }

    fn remove(&mut self, id: RequestId) -> Option<ActivePull> {
        let pull = self.active.remove(&id)?;
        self.deadlines.remove(&(pull.deadline, id));
        self.queues.leave(&pull.subscription, (pull.since, id));
        Some(pull)
    }

    /// Adds a source's messages to a pull, and polls for more if there is space and time.
    fn collect(
        &mut self,
        id: RequestId,
        messages: Vec<Delivered>,
        view: &View,
        now: Time,
    ) -> Option<PullStep> {
        let pull = self.active.get_mut(&id)?;
        let is_first = pull.collected.is_empty();
        pull.collected_bytes += messages.iter().map(|message| message.record.len()).sum::<usize>();
        let id_in_view = pull.subscription.without_member();
        if id_in_view != pull.subscription {
            pull.continue_after(&messages);
        }
        pull.collected.extend(messages);
        if let Some(prefetch) = &mut pull.prefetch {
            // A suspect is the only message of its response (rule S10).
            prefetch.is_filling = true;
            if pull.collected[0].token.is_suspect() {
                return self.finish_with_collected(id);
            }
        }
        let has_space = pull.collected.len() < pull.count_max
            && !DELIVERY_BYTES_MAX.is_reached(pull.collected_bytes);
        let subscription = view
            .subscriptions
            .get(&id_in_view)
            .filter(|subscription| has_space && view.partitions_of(subscription).nth(1).is_some());
        let Some(subscription) = subscription else {
            return self.finish_with_collected(id);
        };
        if is_first {
            self.deadlines.remove(&(pull.deadline, id));
            pull.deadline = now + FILL_WAIT_MAX.min(subscription.delivery.ack_wait / 10);
            self.deadlines.insert((pull.deadline, id));
        }
        // A shard responds from one partition, whereas another node has polled all of its shards.
        if let Some(source @ PullSource::Shard(_)) = pull.last_source
            && !pull.sources.contains(&source)
        {
            pull.sources.push_front(source);
        }
        self.advance(id, view, now)
    }

    fn finish_with_collected(&mut self, id: RequestId) -> Option<PullStep> {
        let messages = std::mem::take(&mut self.active.get_mut(&id)?.collected);
        self.finish(id, Response::Pulled(messages))
    }
}
