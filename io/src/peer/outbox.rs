//! The send queue of one connection: FIFO, and bounded in bytes and in frames.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::task::{Poll, Waker};

use sprawl_core::ids::DiskId;
use sprawl_core::small_limits::Limit;

use super::frame::{Frame, Kind};
use super::lock;

/// Maximum number of queued frames per connection.
pub(super) const FRAMES_MAX: usize = 8_192;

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
    bytes: usize,
    closed: bool,
    /// The task that is waiting for a frame.
    writer: Option<Waker>,
}

/// The send queue of one connection.
pub(super) struct Outbox {
    queue: Mutex<Queue>,
    bytes_max: usize,
}

impl Outbox {
    pub(super) fn new(bytes_max: usize) -> Self {
        let queue = Queue { items: VecDeque::new(), bytes: 0, closed: false, writer: None };
        Self { queue: Mutex::new(queue), bytes_max }
    }

    pub(super) fn push(&self, item: QueuedFrame) -> Result<(), PushError> {
        let mut queue = lock(&self.queue);
        let bytes = queue.bytes + item.frame.wire_bytes();
        if queue.closed {
            return Err(PushError::Closed);
        }
        if bytes > self.bytes_max
            || Limit::PeerOutboxFrames.is_reached(queue.items.len(), FRAMES_MAX)
        {
            return Err(PushError::Full);
        }
        queue.bytes = bytes;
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
        queue.bytes -= bytes;
        assert!(
            queue.bytes == 0 || !queue.items.is_empty(),
            "the queue is empty but accounts for {} bytes",
            queue.bytes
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
            queue.bytes -= item.frame.wire_bytes();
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
        for id in 0..FRAMES_MAX as u64 {
            assert_eq!(many.push(request(id, 0)), Ok(()));
        }
        assert_eq!(many.push(request(0, 0)), Err(PushError::Full));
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
