//! Replaces a connection after a change of the cluster keys or the route, without failing a
//! request (rule W4).
//!
//! The dialer ends its requests with a `Drain` frame. The acceptor returns the frame once it has
//! delivered everything before it, so messages stay in order when the dialer then connects again.
//! The old connection carries only the outstanding responses from then on.

use std::time::Duration;

use bytes::Bytes;
use tokio::io::AsyncRead;
use tokio::time::timeout;

use super::Lane;
use super::frame::{Frame, Kind};
use super::framed::{CloseReason, FrameReader};
use super::outbox::{Outbox, QueuedFrame};

/// Maximum time that a dialer waits for the acceptor's `Drain`, and that an acceptor waits for the
/// `Drain` of a dialer whose key was removed.
pub(super) const DRAIN_START_MAX: Duration = Duration::from_secs(5);
/// Maximum time for which a drained connection carries responses. No call waits longer.
pub(super) const DRAIN_MAX: Duration = Duration::from_secs(60);

/// Enqueues a `Drain` frame. Returns whether there was space for it.
pub(super) fn announce(outbox: &Outbox) -> bool {
    outbox.push(QueuedFrame { frame: frame(), required_disk: None }).is_ok()
}

pub(super) fn frame() -> Frame {
    Frame { kind: Kind::Drain, lane: Lane::Control, id: 0, body: Bytes::new() }
}

/// Confirms a dialer's `Drain`, and waits until the dialer closes the connection.
pub(super) async fn confirm<R: AsyncRead + Unpin>(
    outbox: &Outbox,
    frames: &mut FrameReader<'_, R>,
) -> CloseReason {
    if !announce(outbox) {
        return CloseReason::Drained;
    }
    match timeout(DRAIN_MAX, frames.next()).await {
        Ok(Ok(_)) => CloseReason::Protocol("received a frame on a drained connection".to_owned()),
        Ok(Err(ended)) => ended,
        Err(_) => CloseReason::Drained,
    }
}
