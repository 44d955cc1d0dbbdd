//! Bounded per-lane queues for inbound messages.

use std::sync::Arc;

use bytes::Bytes;
use sprawl_core::small_limits::Limit;
use tokio::sync::{Semaphore, mpsc};

use super::incoming::{Datagram, Incoming, Responder};
use super::{Lane, PeerIdentity};
use crate::memory::{self, PEER_INBOXES};

/// Maximum number of queued messages per lane.
pub(super) const INBOX_FRAMES_MAX: Limit<usize> = Limit::new(4_096, "peer-inbox-frames", &[16, 64]);
/// Maximum number of queued datagrams. Further ones are dropped.
pub(super) const DATAGRAMS_MAX: Limit<usize> = Limit::new(4_096, "peer-datagrams", &[4, 16]);

/// The receivers of all lanes. Each can be taken once. Requests on a lane whose receiver was
/// dropped are declined.
#[derive(Debug)]
pub struct Inbound {
    lanes: [Option<mpsc::Receiver<Incoming>>; Lane::ALL.len()],
    datagrams: Option<mpsc::Receiver<Datagram>>,
}

impl Inbound {
    /// Takes the receiver of a lane.
    ///
    /// # Panics
    ///
    /// If it was already taken.
    pub fn lane(&mut self, lane: Lane) -> mpsc::Receiver<Incoming> {
        self.lanes[usize::from(lane.number())].take().expect("a lane's receiver is taken only once")
    }

    /// Takes the datagram receiver.
    ///
    /// # Panics
    ///
    /// If it was already taken.
    pub(crate) fn datagrams(&mut self) -> mpsc::Receiver<Datagram> {
        self.datagrams.take().expect("the datagram receiver is taken only once")
    }
}

struct Inbox {
    sender: mpsc::Sender<Incoming>,
    /// The inbox's free space, as one permit per byte.
    permits: Arc<Semaphore>,
    bytes_max: usize,
}

/// The senders of all lanes.
pub(super) struct Inboxes {
    lanes: [Inbox; Lane::ALL.len()],
    datagrams: mpsc::Sender<Datagram>,
}

impl Inboxes {
    pub(super) fn new() -> (Self, Inbound) {
        let mut receivers = Lane::ALL.map(|_| None);
        let lanes = Lane::ALL.map(|lane| {
            let (sender, receiver) = mpsc::channel(INBOX_FRAMES_MAX.get());
            receivers[usize::from(lane.number())] = Some(receiver);
            let mut bytes_max = lane.inbox_bytes_max();
            if lane.follows_memory_limit() {
                bytes_max = memory::scaled(bytes_max);
            }
            Inbox { sender, permits: Arc::new(Semaphore::new(bytes_max)), bytes_max }
        });
        let (datagrams, received) = mpsc::channel(DATAGRAMS_MAX.get());
        (Self { lanes, datagrams }, Inbound { lanes: receivers, datagrams: Some(received) })
    }

    fn inbox(&self, lane: Lane) -> &Inbox {
        &self.lanes[usize::from(lane.number())]
    }

    /// Whether the lane has a receiver.
    pub(super) fn has_receiver(&self, lane: Lane) -> bool {
        !self.inbox(lane).sender.is_closed()
    }

    /// Delivers a message, waiting for space in the inbox. If the receiver is dropped meanwhile, a
    /// request gets no response.
    pub(super) async fn deliver(
        &self,
        lane: Lane,
        from: Arc<PeerIdentity>,
        body: Bytes,
        answer: Option<Responder>,
    ) {
        let inbox = self.inbox(lane);
        let _charge = PEER_INBOXES.charge(body.len());
        // Under a small memory limit, a frame can be larger than the inbox. It must still pass.
        let bytes = body.len().min(inbox.bytes_max / 2);
        let bytes = u32::try_from(bytes).expect("a frame's length fits in u32");
        let permit = inbox.permits.clone().acquire_many_owned(bytes).await;
        let _permit = permit.expect("the semaphore is never closed");
        // On error the message is dropped, and its responder notifies the requester.
        let _ = inbox.sender.send(Incoming { from, lane, body, answer, _permit, _charge }).await;
    }

    /// Delivers a datagram without waiting. Returns whether it was accepted.
    pub(super) fn deliver_datagram(&self, datagram: Datagram) -> bool {
        self.datagrams.try_send(datagram).is_ok()
    }
}
