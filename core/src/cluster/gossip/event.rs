//! Inputs and effects of the gossip machine.
//!
//! The driver delivers pending datagrams before `Woke`, so that a pause of this process does not
//! make peers look dead.

use core::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;

use crate::cluster::gossip::{GossipSecurity, Load, MemberEvent, Members};
use crate::ids::{ClusterId, DiskId, ExchangeId, RequestId};

/// An input to the gossip machine.
#[derive(Clone, Debug, Hash)]
pub enum GossipInput {
    /// A datagram arrived.
    Received {
        /// The sender's address.
        from: SocketAddr,
        /// The datagram.
        datagram: Bytes,
    },
    /// A peer requests a membership exchange over a stream.
    Asked {
        /// The id to use in the response.
        id: RequestId,
        /// The encoded request.
        request: Bytes,
    },
    /// An exchange that this machine started has completed.
    Answered {
        /// The exchange's id.
        exchange: ExchangeId,
        /// The peer's response; `None` if it was unreachable or the stream failed.
        answer: Option<Bytes>,
    },
    /// Look for the cluster at additional addresses.
    Join {
        /// Addresses of possible members.
        addresses: Vec<SocketAddr>,
    },
    /// These nodes were decommissioned. Updates about them are ignored from now on.
    Retired(Vec<DiskId>),
    /// The node's current load.
    Loaded(Load),
    /// The cluster that the node belongs to, according to its metadata.
    Cluster(ClusterId),
    /// The node is about to stop, and should announce that.
    Leave,
    /// The time returned by `wakeup` has come.
    Woke,
    /// The cluster keys, the feature level or the TLS mode changed.
    Secure(GossipSecurity),
}

/// An action that the gossip machine asks its driver to perform.
#[derive(Clone, Debug, Hash)]
pub enum GossipEffect {
    /// Send a datagram, without delivery confirmation.
    Send {
        /// The destination address.
        to: SocketAddr,
        /// The datagram.
        datagram: Bytes,
    },
    /// Send a request to a peer over a stream. Completes with `Answered` within five seconds.
    Exchange {
        /// The id to use in the completion.
        exchange: ExchangeId,
        /// The peer's address.
        to: SocketAddr,
        /// The encoded request.
        request: Bytes,
    },
    /// Respond to a peer's exchange. The driver closes an exchange that gets no response.
    Answer {
        /// The request's id.
        id: RequestId,
        /// The encoded response.
        answer: Bytes,
    },
    /// Publish the latest membership view.
    Show(Arc<Members>),
    /// Notify listeners of a member's state change.
    Event(MemberEvent),
    /// Report that this node's departure has been announced, so the process may stop.
    Departed,
}
