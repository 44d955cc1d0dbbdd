//! Inbound messages, requests with their responders, and datagrams.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;

use super::counters::Counters;
use super::frame::{Frame, Kind};
use super::outbox::{Outbox, QueuedFrame};
use super::{Lane, PeerIdentity};
use crate::memory::Charge;

/// A message or a request from another node.
#[derive(Debug)]
pub struct Incoming {
    /// The sender, as established by the handshake.
    pub from: Arc<PeerIdentity>,
    /// The lane on which the message arrived.
    pub lane: Lane,
    /// The payload.
    pub body: Bytes,
    /// The responder, or `None` for a one-way message.
    pub answer: Option<Responder>,
    /// Space in the lane's inbox, released on drop.
    pub(super) _permit: OwnedSemaphorePermit,
    pub(super) _charge: Charge,
}

impl Incoming {
    /// Splits a one-way message into its sender, body and inbox permit. Hold the permit until the
    /// message is handled.
    pub(crate) fn into_message(self) -> (Arc<PeerIdentity>, Bytes, OwnedSemaphorePermit) {
        (self.from, self.body, self._permit)
    }
}

/// A datagram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Datagram {
    /// The claimed source address. It is not authenticated.
    pub from: SocketAddr,
    /// The payload.
    pub body: Bytes,
}

/// Responds to one request. Dropping it tells the requester that there will be no response.
pub struct Responder {
    outbox: Arc<Outbox>,
    counters: Arc<Counters>,
    lane: Lane,
    id: u64,
    has_responded: bool,
}

impl std::fmt::Debug for Responder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Responder").field("lane", &self.lane).field("id", &self.id).finish()
    }
}

impl Responder {
    pub(super) fn new(outbox: Arc<Outbox>, counters: Arc<Counters>, lane: Lane, id: u64) -> Self {
        Self { outbox, counters, lane, id, has_responded: false }
    }

    /// Sends the response.
    ///
    /// The response is lost if the connection has broken or its queue is full, and the call then
    /// ends with an unknown outcome. A response that exceeds the lane's frame size limit is not
    /// sent, and the requester is told that there is none.
    pub fn answer(mut self, body: Bytes) {
        let fits = body.len() <= self.lane.body_bytes_max();
        if fits {
            self.send(Kind::Answer, body);
        }
    }

    /// Tells the requester that the request was not accepted.
    pub(super) fn decline(mut self, kind: Kind) {
        self.send(kind, Bytes::new());
    }

    fn send(&mut self, kind: Kind, body: Bytes) {
        self.has_responded = true;
        let frame = Frame { kind, lane: self.lane, id: self.id, body };
        if self.outbox.push(QueuedFrame { frame, required_disk: None }).is_err() {
            self.counters.answers_dropped.increment();
        }
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if !self.has_responded {
            self.send(Kind::Unanswered, Bytes::new());
        }
    }
}
