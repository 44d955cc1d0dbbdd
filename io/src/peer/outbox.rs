//! The send queue of one connection: FIFO, and bounded in bytes and in frames.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::task::{Poll, Waker};

use sprawl_core::ids::DiskId;
use sprawl_core::small_limits::Limit;

use super::frame::{Frame, Kind};
use super::lock;
use crate::memory::{self, Charge, PEER_OUTBOXES};

/// Maximum number of queued frames per connection.
pub(super) const FRAMES_MAX: Limit<usize> = Limit::new(8_192, "peer-outbox-frames", &[64, 256]);
/// All send queues together have this fraction of the memory limit. It exceeds the shares of the
/// queues to one peer, so that one stalled peer does not slow down the others.
const NODE_SHARE_DIVISOR: usize = 4;
/// A queue keeps this fraction of its share however full the others are, so that replication to
/// healthy peers continues.
const KEPT_SHARE_DIVISOR: usize = 16;

/// A queued frame.
#[derive(Debug)]
pub(super) struct QueuedFrame {
    pub(super) frame: Frame,
    /// If set, the frame is sent only to the node with this disk id.
    pub(super) required_disk: Option<DiskId>,
}

/// The reason why a frame was not enqueued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PushError {
    Full,
    Closed,
}

struct Queue {
    items: VecDeque<QueuedFrame>,
    /// The size of `items`.
    charge: Charge,
    closed: bool,
    /// The task that is waiting for a frame.
    writer: Option<Waker>,
}

/// The send queue of one connection.
pub(super) struct Outbox {
    queue: Mutex<Queue>,
    bytes_max: usize,
    /// The part of `bytes_max` for which the memory limit has room.
    share: usize,
    /// The size of all send queues of the node from which `share` shrinks.
    node_share: usize,
}

impl Outbox {
    pub(super) fn new(bytes_max: usize) -> Self {
        let charge = PEER_OUTBOXES.charge(0);
        let queue = Queue { items: VecDeque::new(), charge, closed: false, writer: None };
        let share = memory::scaled(bytes_max);
        let node_share = memory::limit() / NODE_SHARE_DIVISOR;
        Self { queue: Mutex::new(queue), bytes_max, share, node_share }
    }

    pub(super) fn push(&self, item: QueuedFrame) -> Result<(), PushError> {
        let mut queue = lock(&self.queue);
        let bytes = queue.charge.bytes() + item.frame.wire_bytes();
        if queue.closed {
            return Err(PushError::Closed);
        }
        if bytes > self.bytes_max
            || FRAMES_MAX.is_reached(queue.items.len())
            || self.lacks_share(&queue.charge, &item.frame)
        {
            return Err(PushError::Full);
        }
        queue.charge.set(bytes);
        queue.items.push_back(item);
        let writer = queue.writer.take();
        drop(queue);
        writer.into_iter().for_each(Waker::wake);
        Ok(())
    }

    /// Moves about `bytes_max` bytes of frames from the front of the queue to `batch`.
    pub(super) fn take(&self, bytes_max: usize, batch: &mut Vec<QueuedFrame>) {
        let mut queue = lock(&self.queue);
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some(item) = queue.items.pop_front()
        {
            bytes += item.frame.wire_bytes();
            batch.push(item);
        }
        let left = queue.charge.bytes() - bytes;
        queue.charge.set(left);
        assert!(
            left == 0 || !queue.items.is_empty(),
            "the queue is empty but accounts for {left} bytes"
        );
    }

    /// Removes and returns all queued frames.
    pub(super) fn drain(&self) -> Vec<QueuedFrame> {
        let mut all = Vec::new();
        self.take(usize::MAX, &mut all);
        all
    }

    /// Removes a request whose caller stopped waiting.
    pub(super) fn withdraw(&self, id: u64) {
        let mut queue = lock(&self.queue);
        let is_match = |item: &QueuedFrame| item.frame.kind == Kind::Ask && item.frame.id == id;
        if let Some(at) = queue.items.iter().position(is_match)
            && let Some(item) = queue.items.remove(at)
        {
            let left = queue.charge.bytes() - item.frame.wire_bytes();
            queue.charge.set(left);
        }
    }

    /// Closes the queue if it is empty. Returns whether it is closed.
    pub(super) fn close_if_empty(&self) -> bool {
        let mut queue = lock(&self.queue);
        queue.closed |= queue.items.is_empty();
        queue.closed
    }

    /// Closes the queue, and returns the frames still in it.
    pub(super) fn close(&self) -> Vec<QueuedFrame> {
        lock(&self.queue).closed = true;
        self.drain()
    }

    /// Waits until the queue is not empty. Only one task may wait at a time.
    pub(super) async fn wait_for_frame(&self) {
        let filled = std::future::poll_fn(|context| {
            let mut queue = lock(&self.queue);
            if !queue.items.is_empty() {
                return Poll::Ready(());
            }
            if !queue.writer.as_ref().is_some_and(|writer| writer.will_wake(context.waker())) {
                queue.writer = Some(context.waker().clone());
            }
            Poll::Pending
        });
        filled.await;
    }

    /// Whether the memory limit leaves no room for a frame. The frame's own size does not count
    /// towards the share, so that the largest one passes under any limit.
    fn lacks_share(&self, queued: &Charge, frame: &Frame) -> bool {
        // Heartbeats and acknowledgements must not be lost behind a large message.
        let is_small = frame.wire_bytes() <= self.share / FRAMES_MAX.normal();
        // A lost response would leave its caller with an unknown outcome.
        let is_new_work = matches!(frame.kind, Kind::Ask | Kind::Tell);
        let is_node_full = queued.meter_bytes() >= self.node_share;
        let share = if is_node_full { self.share / KEPT_SHARE_DIVISOR } else { self.share };
        queued.bytes() >= share && frame.lane.follows_memory_limit() && is_new_work && !is_small
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::Lane;

    fn request(id: u64, bytes: usize) -> QueuedFrame {
        let body = vec![0; bytes].into();
        QueuedFrame {
            frame: Frame { kind: Kind::Ask, lane: Lane::Data, id, body },
            required_disk: None,
        }
    }

    #[test]
    fn bytes_and_frames_are_bounded() {
        let outbox = Outbox::new(300);
        assert_eq!(outbox.push(request(1, 100)), Ok(()));
        assert_eq!(outbox.push(request(2, 300)), Err(PushError::Full));
        assert_eq!(outbox.push(request(3, 100)), Ok(()));
        assert_eq!(outbox.push(request(4, 100)), Err(PushError::Full));
        outbox.withdraw(1);
        assert_eq!(outbox.push(request(5, 100)), Ok(()));
        let ids: Vec<_> = outbox.drain().iter().map(|item| item.frame.id).collect();
        assert_eq!(ids, [3, 5]);
        let many = Outbox::new(usize::MAX);
        for id in 0..FRAMES_MAX.normal() as u64 {
            assert_eq!(many.push(request(id, 0)), Ok(()));
        }
        assert_eq!(many.push(request(0, 0)), Err(PushError::Full));
    }

    #[test]
    fn full_share_rejects_only_large_new_work() {
        let outbox = Outbox { share: 1 << 20, ..Outbox::new(8 << 20) };
        assert_eq!(outbox.push(request(1, 2 << 20)), Ok(()), "one frame may exceed the share");
        assert_eq!(outbox.push(request(2, 1_000)), Err(PushError::Full));
        assert_eq!(outbox.push(request(3, 10)), Ok(()));
        let mut response = request(4, 1_000);
        response.frame.kind = Kind::Answer;
        assert_eq!(outbox.push(response), Ok(()));
        outbox.withdraw(1);
        assert_eq!(outbox.push(request(5, 1_000)), Ok(()));
    }

    #[test]
    fn queue_shrinks_but_keeps_sending_while_others_fill_the_share_of_the_node() {
        let stalled = Outbox::new(8 << 20);
        assert_eq!(stalled.push(request(1, 2 << 20)), Ok(()));
        let mut outbox = Outbox { share: 1 << 20, node_share: 2 << 20, ..Outbox::new(8 << 20) };
        assert_eq!(outbox.push(request(2, 64 << 10)), Ok(()));
        assert_eq!(outbox.push(request(3, 1_000)), Err(PushError::Full));
        assert_eq!(outbox.push(request(4, 10)), Ok(()), "a heartbeat passes");
        // Concurrent tests use the same meter, so draining `stalled` might not make room.
        outbox.node_share = usize::MAX;
        assert_eq!(outbox.push(request(5, 1_000)), Ok(()));
    }

    #[test]
    fn closed_outbox_rejects_frames() {
        let outbox = Outbox::new(300);
        assert_eq!(outbox.push(request(1, 1)), Ok(()));
        assert!(!outbox.close_if_empty(), "a frame is queued");
        assert_eq!(outbox.close().len(), 1);
        assert_eq!(outbox.push(request(1, 1)), Err(PushError::Closed));
    }
}
