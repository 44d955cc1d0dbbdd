//! The requests that nodes forward to each other on behalf of clients, and their responses.

use std::sync::Arc;
use std::time::Duration;

use super::request::{Request, Response};
use crate::cluster::dht::Route;
use crate::ids::{Epoch, PartitionId, TopicName};
use crate::small_limits::Limit;
use crate::zoo::is_planted;

/// The maximum number of times that a request is forwarded between nodes.
pub const HOPS_MAX: u8 = 3;
/// The maximum partitions in one request, and the maximum route hints in one response.
pub(crate) const ROUTE_HINTS_MAX: Limit<usize> = Limit::new(10_000, "route-hints", &[1, 3]);

/// A request forwarded to another node.
#[derive(Clone, Debug, Hash)]
pub struct PeerRequest {
    /// The hop count.
    pub hops: Hops,
    /// The time for which the sender waits for the response, counted from the request's arrival.
    pub timeout: Duration,
    /// The partitions of the request in ascending order, each with the leader epoch in which the
    /// sender believes that the receiver leads it. Empty if the request names no partition.
    pub leader_epochs: Vec<(PartitionId, Epoch)>,
    /// The request.
    pub request: Arc<Request>,
}

/// The response to a forwarded request.
#[derive(Clone, Debug, Hash)]
pub struct PeerResponse {
    /// The current leaders of partitions that the receiver does not lead in the requested epoch.
    pub routes: Vec<RouteHint>,
    /// The outcome of the request.
    pub response: Response,
}

impl From<Response> for PeerResponse {
    fn from(response: Response) -> Self {
        Self { routes: Vec::new(), response }
    }
}

/// A redirect: the current route of a partition, with its topic and number.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RouteHint {
    /// The topic.
    pub topic: TopicName,
    /// The number of the partition within the topic.
    pub number: u32,
    /// The leader and its epoch.
    pub route: Route,
}

/// The reason that a call got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CallFailed {
    /// The request did not arrive and never will.
    NotDelivered,
    /// The request may have arrived and taken effect.
    Unknown,
}

/// The hop count of a forwarded request.
///
/// Invariant `HopBound`: at every node, `left` and `taken` add up to [`HOPS_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Hops {
    /// The number of times that the request may still be forwarded.
    pub left: u8,
    /// The number of times that the request has been forwarded.
    pub taken: u8,
}

impl Hops {
    /// The hop count of a request at the node that received it from the client.
    pub const NONE: Self = Self { left: HOPS_MAX, taken: 0 };

    /// Returns the count after one more hop, or `None` if no hop is left.
    #[must_use]
    pub fn next(self) -> Option<Self> {
        let counted = self.taken == 0 || !is_planted("hops-counted-once");
        let left = self.left.checked_sub(1)?;
        let left = if counted { left } else { self.left };
        Some(Self { left, taken: self.taken.saturating_add(1) })
    }

    /// Whether `HopBound` holds, which means that every hop was counted.
    #[must_use]
    pub fn hold(self) -> bool {
        u16::from(self.left) + u16::from(self.taken) == u16::from(HOPS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hops_are_limited_and_all_counted() {
        let all: Vec<Hops> = std::iter::successors(Some(Hops::NONE), |hops| hops.next()).collect();
        assert_eq!(all.len(), usize::from(HOPS_MAX) + 1);
        assert!(all.iter().all(|hops| hops.hold()), "{all:?}");
    }
}
