//! Packets over a link. Reads and writes progress independently, and an idle connection holds no
//! buffer.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use rmqtt_codec::v5::Packet;
use sprawl_server_service::statistics::mqtt::MqttStatistics;

use sprawl_core::small_limits::Limit;

use crate::codec::{self, Decoder, PacketError, Version};
use crate::count;
use crate::link::{Link, Socket};

/// The number of unsent bytes from which a connection produces no further output.
const OUTPUT_BYTES_MAX: Limit<usize> = Limit::new(64 << 10, "mqtt-output-bytes", &[1, 100]);
/// The time allowed for the last packets to be sent, and for the client to close its side.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(1);

/// The reason why no further packet can be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Packet(#[from] PacketError),
}

/// The bytes that a connection has transferred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Traffic {
    received: usize,
    sent: usize,
}

/// A link, and the packets that are partly received or not yet sent.
pub(crate) struct Transport<S> {
    link: Link<S>,
    decoder: Decoder,
    input: BytesMut,
    output: BytesMut,
    needs_flush: bool,
    /// The size of the largest packet that the client accepts.
    pub(crate) client_bytes_max: usize,
    /// The traffic that has not been counted yet.
    traffic: Traffic,
}

impl<S: Socket> Transport<S> {
    pub(crate) fn new(link: Link<S>, packet_bytes_max: usize) -> Self {
        Self {
            link,
            decoder: Decoder::new(packet_bytes_max),
            input: BytesMut::new(),
            output: BytesMut::new(),
            needs_flush: false,
            client_bytes_max: usize::MAX,
            traffic: Traffic::default(),
        }
    }

    /// Returns the protocol version. Until the client has named one, it is the oldest.
    pub(crate) fn version(&self) -> Version {
        self.decoder.version().unwrap_or(Version::V3)
    }

    /// Returns the next packet, and its size in bytes.
    pub(crate) fn poll_packet(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<(Packet, usize), ReadError>> {
        loop {
            let before = self.input.len();
            let packet = self.decoder.decode(&mut self.input)?;
            if self.input.is_empty() {
                self.input = BytesMut::new();
            }
            if let Some(packet) = packet {
                self.link.end_frame();
                return Poll::Ready(Ok((packet, before - self.input.len())));
            }
            self.traffic.received += ready!(self.link.poll_read(context, &mut self.input))?;
        }
    }

    /// Queues a packet. Returns `false` if the client cannot take it.
    pub(crate) fn send(&mut self, packet: Packet) -> bool {
        let version = self.version();
        let before = self.output.len();
        let is_sent = codec::encode(version, packet, self.client_bytes_max, &mut self.output);
        self.traffic.sent += self.output.len() - before;
        self.needs_flush |= is_sent;
        is_sent
    }

    /// Returns whether so much output is unsent that no more should be produced.
    pub(crate) fn is_congested(&self) -> bool {
        OUTPUT_BYTES_MAX.is_reached(self.output.len())
    }

    /// Adds the traffic since the previous call to the node's counters.
    pub(crate) fn count_traffic(&mut self, statistics: &MqttStatistics) {
        let Traffic { received, sent } = std::mem::take(&mut self.traffic);
        count(&statistics.received_bytes, received);
        count(&statistics.sent_bytes, sent);
    }

    /// Sends the queued packets.
    pub(crate) fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.needs_flush {
            ready!(self.link.poll_write(context, &mut self.output))?;
            self.output = BytesMut::new();
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Sends the queued packets, and discards input until the client closes. Closing with unread
    /// input would reset the connection, and the client could miss the last packet.
    pub(crate) async fn close(&mut self) {
        let closing = async {
            poll_fn(|context| self.poll_flush(context)).await?;
            poll_fn(|context| self.link.poll_close(context)).await?;
            loop {
                self.input.clear();
                self.link.end_frame();
                poll_fn(|context| self.link.poll_read(context, &mut self.input)).await?;
            }
        };
        // The connection is closed whatever the result.
        let _: Result<io::Result<()>, _> = tokio::time::timeout(CLOSE_WAIT_MAX, closing).await;
    }
}
