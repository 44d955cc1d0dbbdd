//! Reads and writes frames on a connection, with keepalives and a read timeout.

use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;

use super::counters::Counters;
use super::frame::{Frame, HEADER_BYTES, Kind, Packer};
use super::outbox::{Item, Outbox};
use super::{Pace, frame};
use crate::sync::deadline::Alarm;

/// Approximate number of bytes of small frames coalesced into one write.
const WRITE_BYTES_MAX: usize = 128 << 10;
/// Bodies of at least this size are written directly instead of being copied.
const LARGE_BYTES: usize = 16 << 10;
/// The read buffer grows by `READ_BYTES` when less than `SPARE_BYTES_MIN` is free.
const READ_BYTES: usize = 64 << 10;
const ROOM_BYTES_MIN: usize = 4 << 10;
/// Maximum growth of the read buffer in one step, for a partly received frame.
const GROWTH_BYTES_MAX: usize = 1 << 20;

/// The reason why a connection closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Ended {
    /// The peer closed it.
    Closed,
    /// An I/O error.
    Broken(String),
    /// The read timeout expired.
    Silent,
    /// The peer violated the protocol.
    Nonsense(String),
    /// A newer connection from the same node replaced it.
    Replaced,
    /// It carried no messages for too long.
    Idle,
    /// This node's identity changed, so it must reconnect.
    Renewed,
    /// The peer belongs to another cluster.
    OtherCluster,
}

impl Ended {
    /// Increments the counter for this reason.
    pub(super) fn count(&self, counters: &Counters) {
        match self {
            Self::Closed | Self::Idle | Self::Renewed => {}
            Self::Broken(_) => counters.broken.more(),
            Self::Silent => counters.silent.more(),
            Self::Nonsense(_) => counters.nonsense.more(),
            Self::Replaced => counters.replaced.more(),
            Self::OtherCluster => counters.refused.more(),
        }
    }
}

/// Reads frames.
pub(super) struct FrameReader<'a, R> {
    reader: R,
    read: BytesMut,
    silence_max: Duration,
    /// The read timeout.
    silent: Alarm,
    counters: &'a Counters,
}

impl<'a, R: AsyncRead + Unpin> FrameReader<'a, R> {
    pub(super) fn new(reader: R, pace: &Pace, counters: &'a Counters) -> Self {
        let (read, silent) = (BytesMut::new(), Alarm::default());
        Self { reader, read, silence_max: pace.silence_max, silent, counters }
    }

    /// Returns the next frame that is not a keepalive.
    pub(super) async fn next(&mut self) -> Result<Frame, Ended> {
        loop {
            let taken = frame::take(&mut self.read);
            match taken.map_err(|bad| Ended::Nonsense(bad.to_string()))? {
                Some(Frame { kind: Kind::Alive, .. }) => self.counters.frames_received.more(),
                Some(frame) => {
                    self.counters.frames_received.more();
                    return Ok(frame);
                }
                None => self.fill().await?,
            }
        }
    }

    /// Reads the available bytes. Only time spent waiting here counts towards the read timeout, so
    /// backpressure from a full inbox does not close the connection.
    async fn fill(&mut self) -> Result<(), Ended> {
        let wanted = frame::wanted_bytes(&self.read).unwrap_or(HEADER_BYTES);
        let missing = wanted.saturating_sub(self.read.len()).min(GROWTH_BYTES_MAX);
        let spare = self.read.capacity() - self.read.len();
        if spare < missing.max(ROOM_BYTES_MIN) {
            self.read.reserve(missing.max(READ_BYTES));
        }
        self.silent.set(Some(Instant::now() + self.silence_max));
        let read = tokio::select! {
            biased;
            read = self.reader.read_buf(&mut self.read) => read,
            () = &mut self.silent => return Err(Ended::Silent),
        };
        match read {
            Ok(0) => Err(Ended::Closed),
            Ok(count) => {
                self.counters.bytes_received.add(count);
                Ok(())
            }
            Err(error) => Err(Ended::Broken(error.to_string())),
        }
    }
}

/// Writes the outbox's frames until the connection breaks. Skips frames that `should_send` rejects,
/// coalesces small ones, and compresses large ones if enabled.
pub(super) async fn write<W: AsyncWrite + Unpin>(
    outbox: &Outbox,
    writer: &mut W,
    (pace, packs): (&Pace, bool),
    counters: &Counters,
    mut wanted: impl FnMut(&Item) -> bool,
) -> Ended {
    let mut gathered = BytesMut::with_capacity(WRITE_BYTES_MAX);
    let mut batch = Vec::new();
    let (mut alive, mut packer) = (Alarm::default(), packs.then(Packer::default));
    loop {
        alive.set(Some(Instant::now() + pace.alive_every));
        tokio::select! {
            biased;
            () = outbox.filled() => outbox.take(WRITE_BYTES_MAX, &mut batch),
            () = &mut alive => batch.push(Item { frame: Frame::alive(), only: None }),
        }
        batch.retain(&mut wanted);
        if let Err(error) =
            write_batch(&mut batch, &mut gathered, writer, packer.as_mut(), counters).await
        {
            return Ended::Broken(error.to_string());
        }
    }
}

async fn write_batch<W: AsyncWrite + Unpin>(
    batch: &mut Vec<Item>,
    gathered: &mut BytesMut,
    writer: &mut W,
    mut packer: Option<&mut Packer>,
    counters: &Counters,
) -> std::io::Result<()> {
    counters.frames_sent.add(batch.len());
    for Item { frame, .. } in batch.drain(..) {
        let packed = packer.as_mut().and_then(|packer| packer.pack(&frame));
        frame.put_header(packed.as_ref(), gathered);
        let body = packed.unwrap_or(frame.body);
        counters.bytes_sent.add(HEADER_BYTES + body.len());
        if body.len() < LARGE_BYTES {
            gathered.extend_from_slice(&body);
        } else {
            counters.writes.add(2);
            writer.write_all(gathered).await?;
            gathered.clear();
            writer.write_all(&body).await?;
        }
    }
    if !gathered.is_empty() {
        counters.writes.more();
        writer.write_all(gathered).await?;
        gathered.clear();
    }
    writer.flush().await
}
