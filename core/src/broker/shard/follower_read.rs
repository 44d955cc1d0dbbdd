//! Routes fetches to the follower that their reader chose (rule R10).

use super::{InputContext, Shard};
use crate::broker::request::{FetchFrom, ReplicaFetch, ReplyTo, Request, target};
use crate::broker::routing::forwarder::ForwardTarget;
use crate::error::Refused;

impl Shard {
    /// Serves a fetch at this node's replica, or sends it to another node's. That call names no
    /// leader epoch, and its retries go to the leader.
    pub(super) fn fetch_from_replica(
        &mut self,
        reply: ReplyTo,
        fetch: ReplicaFetch,
        ctx: &mut InputContext<'_>,
    ) {
        let ReplicaFetch { partition: id, replica, from, count_max, wait } = fetch;
        if replica == self.placement.node.0 {
            let served = self.with_partition(id, ctx, |partition, ctx| {
                partition.fetch_at_replica(reply, from, count_max, wait, ctx);
            });
            return served.unwrap_or_else(|| self.reject(reply, Refused::NotReady, ctx));
        }
        let Some(known) = self.view.partitions.get(&id) else {
            return self.reject(reply, Refused::NotReady, ctx);
        };
        let request = Request::Fetch {
            topic: known.topic.clone(),
            partition: known.number,
            from: FetchFrom::offset(from),
            count_max,
            wait,
        };
        let follower = ForwardTarget { disk: replica, epochs: Vec::new() };
        self.forward_to_leader(reply, request, follower, ctx);
    }

    /// Serves another node's fetch that names no leader epoch, and so is meant for this replica.
    pub(super) fn serve_replica_fetch(
        &mut self,
        reply: ReplyTo,
        request: Request,
        ctx: &mut InputContext<'_>,
    ) {
        if let Some(partition) = target(&self.view, &request)
            && let Request::Fetch { ref from, count_max, wait, .. } = request
            && let Some(from) = from.plain_offset()
        {
            let fetch =
                ReplicaFetch { partition, replica: self.placement.node.0, from, count_max, wait };
            return self.fetch_from_replica(reply, fetch, ctx);
        }
        self.serve(reply, request, ctx);
    }
}
