//! Reads the header of the PROXY protocol, version 1 or 2, with which a proxy starts a connection.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use proxy_header::{ParseConfig, ProxyHeader};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::time::timeout;

/// The time that a proxy has to send the header.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The size of the shortest header of either version.
const BYTES_MIN: usize = "PROXY UNKNOWN\r\n".len();
/// The size of the fixed part of version 2, which ends with the size of the rest.
const V2_FIXED_BYTES: usize = 16;

/// The reason why a connection has no usable PROXY header.
#[derive(Debug, thiserror::Error)]
pub enum PreambleError {
    /// The connection ended first, as that of a health check does.
    #[error(transparent)]
    Closed(#[from] io::Error),
    /// The first bytes are something else.
    #[error("the port is in --proxy-protocol, but the proxy sent no valid PROXY header")]
    Invalid,
    /// The header is late.
    #[error("the proxy sent no PROXY header within {} s", WAIT_MAX.as_secs())]
    TimedOut,
}

/// Returns the client's address, or `None` for a connection of the proxy itself. It reads no byte
/// beyond the header, so TLS or any protocol can take over the socket.
///
/// # Errors
///
/// Fails unless a valid header arrives in time.
pub async fn read_proxy_header(
    socket: &mut (impl AsyncRead + Unpin),
) -> Result<Option<SocketAddr>, PreambleError> {
    timeout(WAIT_MAX, read(socket)).await.map_err(|_| PreambleError::TimedOut)?
}

async fn read(socket: &mut (impl AsyncRead + Unpin)) -> Result<Option<SocketAddr>, PreambleError> {
    let mut bytes = Vec::new();
    loop {
        let filled = bytes.len();
        bytes.resize(filled + bytes_missing(&bytes), 0);
        socket.read_exact(&mut bytes[filled..]).await?;
        match ProxyHeader::parse(&bytes, ParseConfig::default()) {
            Ok((header, _)) => return Ok(header.proxied_address().map(|ends| ends.source)),
            Err(proxy_header::Error::BufferTooShort) if bytes_missing(&bytes) > 0 => {}
            Err(_) => return Err(PreambleError::Invalid),
        }
    }
}

/// Returns a number of bytes that a header with this start certainly still has.
fn bytes_missing(start: &[u8]) -> usize {
    match start {
        [] | [b'P', .., b'\r'] => 1,
        [b'P', .., b'\n'] => 0,
        [b'P', ..] => BYTES_MIN.saturating_sub(start.len()).max("\r\n".len()),
        [.., high, low] if start.len() == V2_FIXED_BYTES => {
            u16::from_be_bytes([*high, *low]).into()
        }
        _ => V2_FIXED_BYTES.saturating_sub(start.len()),
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    fn v2(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        [&b"\r\n\r\n\0\r\nQUIT\n"[..], &[command, family, 0, rest.len() as u8], rest].concat()
    }

    #[tokio::test]
    async fn header_is_read_and_nothing_more() {
        let with_padding = [192, 0, 2, 1, 10, 0, 0, 1, 0, 5, 0, 80, 4, 0, 1, 0];
        for (header, client) in [
            (b"PROXY TCP4 192.0.2.1 10.0.0.1 5 80\r\n".to_vec(), "192.0.2.1:5"),
            (b"PROXY TCP4 192.0.2.1 10.0.0.1 55 80\r\n".to_vec(), "192.0.2.1:55"),
            (b"PROXY TCP6 2001:db8::1 ::1 5 80\r\n".to_vec(), "[2001:db8::1]:5"),
            (b"PROXY UNKNOWN\r\n".to_vec(), ""),
            (v2(0x21, 0x11, &with_padding), "192.0.2.1:5"),
            (v2(0x20, 0, &[]), ""),
        ] {
            let sent = [&header[..], b"rest"].concat();
            let mut socket = &sent[..];
            let found = read_proxy_header(&mut socket).await.expect("a valid header");
            assert_eq!((found, socket), (client.parse::<SocketAddr>().ok(), &b"rest"[..]));
        }
    }

    #[tokio::test]
    async fn other_bytes_are_rejected() {
        for sent in [
            b"G".to_vec(),
            b"POST /publish HTTP/1.1\r\n".to_vec(),
            b"PROXY TCP4 192.0.2.1\r\n".to_vec(),
            format!("PROXY UNKNOWN {}", "x".repeat(200)).into_bytes(),
            v2(0x21, 0x11, &[1, 2]),
            v2(0x31, 0, &[]),
        ] {
            let found = read_proxy_header(&mut &sent[..]).await;
            assert!(matches!(found, Err(PreambleError::Invalid)), "{sent:?}: {found:?}");
        }
    }
}
