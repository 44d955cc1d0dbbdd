//! Full-duplex WebSocket I/O: reads and writes progress independently, so neither blocks the other.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::{SinkExt as _, StreamExt as _};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use sprawl_core::broker::request::{AckToken, Delivered, TokenScope};
use sprawl_server_service::access::quota::Reservation;
use sprawl_server_service::net::metered::MeteredStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Error;
use tokio_tungstenite::tungstenite::error::CapacityError;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Message, Role, WebSocketConfig};

use super::frame;

/// Size of the read buffer and of the write buffer.
const BUFFER_BYTES: usize = 16 << 10;
/// Time allowed for the closing handshake.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// An item in the send queue. Messages are encoded only when they are sent, so that the queue does
/// not hold a second copy.
pub(super) enum Outgoing {
    /// A delivery that is not yet encoded.
    Message(Delivered, Option<TokenScope>),
    /// An encoded frame.
    Frame(Message),
}

/// An event on the socket.
pub(super) enum TransportEvent {
    /// A frame was received.
    Frame(Message),
    /// The send queue was flushed.
    Sent,
    /// The connection has ended. Holds the close code to send, if one can still be sent.
    Closed(Option<CloseCode>),
}

/// A WebSocket and its send queue. The caller must limit the length of the queue.
pub(super) struct WsTransport {
    socket: WebSocketStream<MeteredStream<TokioIo<Upgraded>>>,
    send_queue: VecDeque<Outgoing>,
    /// Whether the socket may hold unflushed data.
    needs_flush: bool,
}

impl WsTransport {
    /// Wraps an upgraded connection. Frames are limited to `frame_bytes_max`, and large ones are
    /// charged to `reservation`.
    pub(super) async fn new(
        stream: Upgraded,
        reservation: Reservation,
        frame_bytes_max: usize,
    ) -> Self {
        let config = WebSocketConfig::default()
            .read_buffer_size(BUFFER_BYTES)
            .write_buffer_size(BUFFER_BYTES)
            .max_message_size(Some(frame_bytes_max))
            .max_frame_size(Some(frame_bytes_max));
        let stream = MeteredStream::new(TokioIo::new(stream), reservation);
        let socket = WebSocketStream::from_raw_socket(stream, Role::Server, Some(config)).await;
        Self { socket, send_queue: VecDeque::new(), needs_flush: false }
    }

    /// Returns the length of the send queue.
    pub(super) fn queued(&self) -> usize {
        self.send_queue.len()
    }

    /// Returns whether everything has been sent and flushed.
    pub(super) fn is_idle(&self) -> bool {
        self.send_queue.is_empty() && !self.needs_flush
    }

    /// Appends an item to the send queue.
    pub(super) fn push(&mut self, item: Outgoing) {
        self.send_queue.push_back(item);
    }

    /// Removes the deliveries from the send queue, and returns their tokens.
    pub(super) fn take_unsent(&mut self) -> Vec<AckToken> {
        let mut tokens = Vec::new();
        self.send_queue.retain(|item| match item {
            Outgoing::Message(delivered, _) => {
                tokens.push(delivered.token);
                false
            }
            Outgoing::Frame(_) => true,
        });
        tokens
    }

    /// Sends queued items and, if `can_read`, reads a frame. Returns the first event. Cancel-safe.
    pub(super) async fn next_event(&mut self, can_read: bool) -> TransportEvent {
        poll_fn(|context| self.poll_event(context, can_read)).await
    }

    fn poll_event(&mut self, context: &mut Context<'_>, can_read: bool) -> Poll<TransportEvent> {
        if !self.is_idle() {
            match self.poll_send(context) {
                Poll::Ready(Ok(())) => return Poll::Ready(TransportEvent::Sent),
                Poll::Ready(Err(error)) => {
                    return Poll::Ready(TransportEvent::Closed(close_code_for(&error)));
                }
                Poll::Pending => {}
            }
        }
        if !can_read {
            return Poll::Pending;
        }
        self.socket.poll_next_unpin(context).map(|read| match read {
            Some(Ok(frame)) => {
                // Control frames can arrive between the fragments of a data frame, and must not
                // reset the count.
                if frame.is_text() || frame.is_binary() {
                    self.socket.get_mut().end_frame();
                }
                TransportEvent::Frame(frame)
            }
            Some(Err(error)) => TransportEvent::Closed(close_code_for(&error)),
            None => TransportEvent::Closed(None),
        })
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        while !self.send_queue.is_empty() {
            std::task::ready!(self.socket.poll_ready_unpin(context))?;
            let frame = match self.send_queue.pop_front() {
                Some(Outgoing::Message(delivered, scope)) => frame::message(&delivered, scope),
                Some(Outgoing::Frame(frame)) => frame,
                None => break,
            };
            self.needs_flush = true;
            self.socket.start_send_unpin(frame)?;
        }
        std::task::ready!(self.socket.poll_flush_unpin(context))?;
        self.needs_flush = false;
        Poll::Ready(Ok(()))
    }

    /// Flushes the queue, sends a close frame if there is a code, and waits for the peer to close.
    pub(super) async fn close(mut self, code: Option<CloseCode>, reason: &'static str) {
        if let Some(code) = code {
            let frame = CloseFrame { code, reason: reason.into() };
            self.push(Outgoing::Frame(Message::Close(Some(frame))));
        }
        let closed =
            async { while !matches!(self.next_event(true).await, TransportEvent::Closed(_)) {} };
        // Drop the connection if the peer does not close in time.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, closed).await;
    }
}

/// Returns the close code for an error caused by the peer, or `None` if no close frame can be sent.
fn close_code_for(error: &Error) -> Option<CloseCode> {
    match error {
        Error::Capacity(CapacityError::MessageTooLong { .. }) => Some(CloseCode::Size),
        Error::Utf8(_) => Some(CloseCode::Invalid),
        Error::Protocol(_) => Some(CloseCode::Protocol),
        Error::Io(error) if error.kind() == io::ErrorKind::OutOfMemory => Some(CloseCode::Again),
        _ => None,
    }
}
