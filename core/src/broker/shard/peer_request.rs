//! Requests that other nodes forward for their clients, and the lookup of partition leaders.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::batch::Batches;
use super::placement::Placement;
use super::pull_state::Poll;
use super::{InputContext, Shard};
use crate::broker::event::ShardEffect;
use crate::broker::request::{ReplyTo, Request, Response};
use crate::broker::routing::forwarder::{ForwardTarget, RetryState};
use crate::broker::routing::request_class::{ClassCounts, RequestClass};
use crate::broker::rpc::{Hops, PeerRequest, PeerResponse, RouteHint};
use crate::cluster::dht::Route;
use crate::cluster::metadata::Partition;
use crate::error::Refused;
use crate::ids::{DiskId, Epoch, PartitionId, RequestId, ShardId, shard_of};
use crate::small_limits::Limit;
use crate::time::Time;

/// The maximum number of requests from other nodes in progress in one shard, per [`RequestClass`].
const INBOUND_REQUESTS_MAX: Limit<usize> = Limit::new(16_384, "inbound-requests", &[32, 64]);
/// The longest time that a shard spends on a request from another node.
const INBOUND_WAIT_MAX: Duration = Duration::from_secs(60);

/// The shard or node that serves a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Location {
    /// This shard.
    Local,
    /// Another shard of this node.
    Sibling(ShardId),
    /// Another node.
    Remote(ForwardTarget),
    /// No leader that this node can use. The requester may have a better route shortly.
    Unknown,
}

/// The requests from other nodes that have no response yet.
#[derive(Debug, Default)]
pub(super) struct InboundRequests {
    pending: BTreeMap<RequestId, InboundRequest>,
    counts: ClassCounts,
    /// The hop count of a request that violated `HopBound`: it was forwarded more often than it
    /// recorded.
    miscounted_hops: Option<Hops>,
}

#[derive(Debug)]
struct InboundRequest {
    class: RequestClass,
    from: DiskId,
    hops: Hops,
    /// The time at which the sender stops waiting.
    deadline: Time,
    /// The leader epochs by which the sender routed the request.
    sender_epochs: BTreeMap<PartitionId, Epoch>,
    /// The newer routes to return with the response.
    route_hints: BTreeMap<PartitionId, RouteHint>,
}

impl Shard {
    pub(super) fn on_peer_request(
        &mut self,
        id: RequestId,
        from: DiskId,
        call: PeerRequest,
        ctx: &mut InputContext<'_>,
    ) {
        self.resources.counters.asked += 1;
        let is_for_replica = call.leader_epochs.is_empty();
        let Some(request) = self.inbound_requests.accept(id, from, call, ctx.now.since_start)
        else {
            let error = Refused::Overloaded("16384 requests from other nodes are in progress");
            let answer = PeerResponse::from(Response::Refused(error));
            return ctx.effects.push(ShardEffect::Answer { id, answer });
        };
        let reply = ReplyTo::Peer(id);
        match request {
            Request::Pull { subscription, count_max, received, prefetch, .. } => {
                let poll = Poll { subscription, count_max, received, prefetch };
                self.pull(reply, poll, Duration::ZERO, ctx);
            }
            Request::Await { subscription, duration, waited } => {
                let duration = duration.min(INBOUND_WAIT_MAX);
                self.serve_remote_watch(reply, subscription, duration, waited, ctx);
            }
            Request::Fetch { topic, partition, from, count_max, wait } => {
                let wait = wait.min(INBOUND_WAIT_MAX);
                let fetch = Request::Fetch { topic, partition, from, count_max, wait };
                if is_for_replica {
                    self.serve_replica_fetch(reply, fetch, ctx)
                } else {
                    self.serve(reply, fetch, ctx)
                }
            }
            // Nodes never forward these requests.
            Request::Describe | Request::Local(_) => self.reject(reply, Refused::NotReady, ctx),
            request @ (Request::Publish(_)
            | Request::PublishBatch(..)
            | Request::Trim { .. }
            | Request::Command(_)
            | Request::Settle { .. }) => self.serve(reply, request, ctx),
        }
    }

    /// Returns the location of a partition's leader, or `None` if the partition does not exist.
    ///
    /// A peer's request is forwarded again only if this node has a newer route than the peer.
    pub(super) fn locate(&mut self, id: PartitionId, reply: ReplyTo) -> Option<Location> {
        let partition = self.view.partitions.get(&id)?;
        let peer_request = self.batches.peer_request_of(reply);
        if partition.leader == self.placement.node.0 && peer_request.is_none() {
            return Some(self.placement.locate_in_node(id));
        }
        let partition = partition.clone();
        let route = self.route_of(&partition);
        let leader = route.owners.first().copied().unwrap_or(self.placement.node.0);
        let recency = peer_request.map_or(Ordering::Greater, |request| {
            self.inbound_requests.compare_route(request, &partition, &route)
        });
        Some(if recency.is_lt() {
            Location::Unknown
        } else if leader == self.placement.node.0 {
            self.placement.locate_in_node(id)
        } else if recency.is_gt() && self.view.nodes.contains_key(&leader) {
            let epochs = vec![(route.partition, route.epoch)];
            Location::Remote(ForwardTarget { disk: leader, epochs })
        } else {
            Location::Unknown
        })
    }

    /// Returns the newest known route to a partition. For a partition that this node leads, uses
    /// only the metadata view, because any newer route will reach this node in a later view.
    fn route_of(&mut self, partition: &Partition) -> Route {
        let found = (partition.leader != self.placement.node.0)
            .then(|| self.forwarder.dht.find(&self.view, &partition.topic, partition.number));
        found.flatten().unwrap_or_else(|| Route {
            partition: partition.id,
            epoch: partition.epoch,
            owners: vec![partition.leader],
        })
    }
}

impl Batches {
    /// Returns the peer request that `reply` responds to, directly or as an item of its batch.
    pub(super) fn peer_request_of(&self, reply: ReplyTo) -> Option<RequestId> {
        let receiver =
            if let ReplyTo::BatchItem(batch, _) = reply { self.reply_to(batch)? } else { reply };
        match receiver {
            ReplyTo::Peer(id) => Some(id),
            ReplyTo::Client(_)
            | ReplyTo::Pull(_)
            | ReplyTo::DeadLetter(_)
            | ReplyTo::Discard
            | ReplyTo::BatchItem(..)
            | ReplyTo::Shard(..)
            | ReplyTo::Group(_)
            | ReplyTo::Range(_)
            | ReplyTo::Forwarded(_) => None,
        }
    }
}

impl Placement {
    /// Returns the shard that serves a partition that this node leads.
    fn locate_in_node(&self, id: PartitionId) -> Location {
        let shard = shard_of(id, self.shard_count);
        if shard == self.shard { Location::Local } else { Location::Sibling(shard) }
    }
}

impl InboundRequests {
    /// Returns the node that gets the response, if `reply` names a peer's request.
    pub(super) fn sender(&self, reply: ReplyTo) -> Option<DiskId> {
        let ReplyTo::Peer(id) = reply else { return None };
        self.pending.get(&id).map(|request| request.from)
    }

    /// Returns the retry state for forwarding a peer's request again.
    pub(super) fn retry_state(&self, id: RequestId) -> Option<RetryState> {
        self.pending.get(&id).map(|request| RetryState::from_peer(request.hops, request.deadline))
    }

    /// Removes a request, and returns its response with the route hints for the sender.
    pub(super) fn finish(&mut self, id: RequestId, response: Response) -> Option<PeerResponse> {
        let request = self.pending.remove(&id)?;
        self.counts.decrement(request.class);
        Some(PeerResponse { routes: request.route_hints.into_values().collect(), response })
    }

    pub(super) fn miscounted_hops(&self) -> Option<Hops> {
        self.miscounted_hops
    }

    pub(super) fn check(&self) -> Result<(), String> {
        self.counts.check(
            "requests from other nodes",
            self.pending.len(),
            INBOUND_REQUESTS_MAX.normal(),
        )
    }

    /// Registers a call and returns its request, or `None` if too many are in progress.
    fn accept(
        &mut self,
        id: RequestId,
        from: DiskId,
        call: PeerRequest,
        now: Time,
    ) -> Option<Request> {
        let PeerRequest { hops, timeout, leader_epochs: epochs, request } = call;
        if !hops.hold() {
            self.miscounted_hops = Some(hops);
        }
        let class = RequestClass::of(&request);
        if INBOUND_REQUESTS_MAX.is_reached(self.counts.get(class)) {
            return None;
        }
        let inbound = InboundRequest {
            class,
            from,
            hops,
            deadline: now + timeout.min(INBOUND_WAIT_MAX),
            sender_epochs: epochs.into_iter().collect(),
            route_hints: BTreeMap::new(),
        };
        self.counts.increment(class);
        if let Some(replaced) = self.pending.insert(id, inbound) {
            self.counts.decrement(replaced.class);
        }
        Some(Arc::unwrap_or_clone(request))
    }

    /// Compares this node's route with the sender's; `Greater` means that this node's is newer.
    /// A newer route is recorded as a hint for the response. A finished request yields `Less`.
    fn compare_route(&mut self, id: RequestId, partition: &Partition, route: &Route) -> Ordering {
        let Some(request) = self.pending.get_mut(&id) else { return Ordering::Less };
        let epochs = &request.sender_epochs;
        let recency = match epochs.get(&route.partition) {
            Some(epoch) => route.epoch.cmp(epoch),
            // The topic was recreated. The node that knows the higher partition id is up to date.
            None if epochs.keys().any(|other| *other > route.partition) => Ordering::Less,
            None => Ordering::Greater,
        };
        if recency.is_gt() {
            let topic = partition.topic.clone();
            let number = partition.number;
            let hint = RouteHint { topic, number, route: route.clone() };
            request.route_hints.insert(route.partition, hint);
        }
        recency
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::routing::request_class::tests::one_of_each_class;

    #[test]
    fn long_polls_leave_room_for_other_inbound_requests() {
        let mut inbound = InboundRequests::default();
        let mut last_id = 0;
        for request in one_of_each_class() {
            let mut accept = |inbound: &mut InboundRequests| {
                last_id += 1;
                let id = RequestId(last_id);
                let call = PeerRequest {
                    hops: Hops::NONE,
                    timeout: INBOUND_WAIT_MAX,
                    leader_epochs: Vec::new(),
                    request: Arc::new(request.clone()),
                };
                inbound.accept(id, DiskId(1), call, Time(0)).map(|_| id)
            };
            let first = accept(&mut inbound).expect("the class has room");
            for _ in 1..INBOUND_REQUESTS_MAX.normal() {
                assert!(accept(&mut inbound).is_some());
            }
            assert!(accept(&mut inbound).is_none());
            assert!(inbound.finish(first, Response::Unknown).is_some());
            assert!(accept(&mut inbound).is_some());
            assert_eq!(inbound.check(), Ok(()));
        }
    }
}
