//! Gossip message formats: datagrams, and the requests and responses exchanged over streams.

use core::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::member::{Incarnation, Load};
use super::update::MemberUpdate;
use crate::ids::{ClusterId, DiskId, NUMBER_MAX};
use crate::small_limits::Limit;

/// The maximum number of members in one exchange message.
pub(super) const PAGE_MEMBERS_MAX: Limit<usize> = Limit::new(256, "gossip-page", &[1, 2]);

/// The header of every gossip message.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Header {
    /// The sender's cluster, once it has one.
    pub cluster: Option<ClusterId>,
    /// The sender.
    pub from: DiskId,
    /// The sender's incarnation.
    pub incarnation: Incarnation,
    /// The sender's load.
    pub load: Load,
    /// A hash of the live members that the sender knows, with their incarnations.
    pub view: u64,
}

/// The type of a datagram.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum DatagramKind {
    /// A probe. The node with the disk id `to` responds with `Ack`.
    Ping {
        /// The sender's sequence number.
        number: u64,
        /// The node to probe.
        to: DiskId,
    },
    /// The response to a probe, from its target or relayed by a helper.
    Ack {
        /// The sequence number of the request.
        number: u64,
    },
    /// Asks a helper for an indirect probe. The helper responds with `Ack`, or with `Nack` on
    /// timeout.
    PingReq {
        /// The sender's sequence number.
        number: u64,
        /// The node to probe.
        target: DiskId,
        /// The target's address.
        address: SocketAddr,
    },
    /// A helper's report that its indirect probe of the target timed out.
    Nack {
        /// The sequence number of the request.
        number: u64,
    },
    /// Carries only membership updates.
    Updates,
}

/// A gossip datagram.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Datagram {
    /// The sender's header.
    pub header: Header,
    /// The type of the datagram.
    pub kind: DatagramKind,
    /// Piggybacked membership updates.
    pub updates: Vec<MemberUpdate>,
}

/// A gossip request sent over a stream, to compare or synchronize membership views.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum ExchangeRequest {
    /// Requests only the header, to compare view hashes.
    Compare,
    /// Sends one page of the sender's member list, and requests the receiver's page that starts at
    /// the same disk id.
    Page {
        /// The disk id at which the page starts.
        from: DiskId,
        /// The members, sorted by disk id.
        members: Vec<MemberUpdate>,
        /// Whether more members follow this page.
        more: bool,
    },
}

/// The response to an [`ExchangeRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum ExchangeResponse {
    /// The response to `Compare`. The header carries the view hash.
    Compared,
    /// The responder's page of members.
    Page {
        /// The members, sorted by disk id.
        members: Vec<MemberUpdate>,
        /// Whether more members follow this page.
        more: bool,
    },
}

/// A request or response of an exchange, with its header.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct ExchangeMessage<T> {
    /// The sender's header.
    pub header: Header,
    /// The request or response.
    pub body: T,
}

impl Header {
    /// Returns whether all values are within their limits.
    pub(super) fn is_plausible(&self) -> bool {
        self.incarnation.is_plausible() && self.load.waiting_bytes <= NUMBER_MAX
    }
}

impl Datagram {
    /// Returns whether all values are within their limits.
    pub(super) fn is_plausible(&self) -> bool {
        self.header.is_plausible() && self.updates.iter().all(MemberUpdate::is_plausible)
    }
}

/// Returns whether a page and its updates are within their limits.
pub(super) fn is_plausible_page(members: &[MemberUpdate]) -> bool {
    members.len() <= PAGE_MEMBERS_MAX.normal() && members.iter().all(MemberUpdate::is_plausible)
}
