//! A stand-in for TLS between nodes, because rustls does not run in simulation. Its handshake takes
//! one round trip, and it masks each byte, so that plaintext on a connection stands out.

use std::io;
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use sprawl_io::peer::{ChannelBinding, PeerStream, PeerTls, TlsHandshake};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};

use crate::plan::SimRng;

/// The start of a TLS handshake record.
const RECORD_START: [u8; 3] = [0x16, 3, 1];
/// Added to each byte. XOR would cancel itself on a relayed connection, which is masked twice.
const MASK: u8 = 0xa5;

/// The TLS of one process. Its RNG provides the channel bindings.
#[derive(Debug)]
pub(super) struct SimTls(pub(super) Mutex<SimRng>);

impl PeerTls for SimTls {
    fn connect(&self, mut stream: PeerStream) -> TlsHandshake<'_> {
        let binding = self.0.lock().unwrap_or_else(PoisonError::into_inner).entropy();
        Box::pin(async move {
            stream.writer.write_all(&[&RECORD_START[..], &binding].concat()).await?;
            read_record_start(&mut stream).await?;
            Ok((masked(stream), binding))
        })
    }

    fn accept(&self, mut stream: PeerStream) -> TlsHandshake<'_> {
        Box::pin(async move {
            let mut binding = ChannelBinding::default();
            read_record_start(&mut stream).await?;
            stream.reader.read_exact(&mut binding).await?;
            stream.writer.write_all(&RECORD_START).await?;
            Ok((masked(stream), binding))
        })
    }
}

async fn read_record_start(stream: &mut PeerStream) -> io::Result<()> {
    let mut start = [0; RECORD_START.len()];
    stream.reader.read_exact(&mut start).await?;
    if start != RECORD_START {
        return Err(io::ErrorKind::InvalidData.into());
    }
    Ok(())
}

fn masked(PeerStream { reader, writer }: PeerStream) -> PeerStream {
    PeerStream::new(Masked(reader), Masked(writer))
}

/// One half of a connection, whose bytes are masked in transit.
struct Masked<T>(T);

impl<T: AsyncRead + Unpin> AsyncRead for Masked<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.0).poll_read(context, buffer))?;
        buffer.filled_mut()[before..].iter_mut().for_each(|byte| *byte = byte.wrapping_sub(MASK));
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Masked<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let masked: Vec<u8> = bytes.iter().map(|byte| byte.wrapping_add(MASK)).collect();
        Pin::new(&mut self.0).poll_write(context, &masked)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
