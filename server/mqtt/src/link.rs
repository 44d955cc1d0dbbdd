//! The byte stream beneath MQTT: the connection itself, or the binary messages of a WebSocket.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use futures_util::{SinkExt as _, StreamExt as _};
use sprawl_core::small_limits::Limit;
use sprawl_server_service::access::quota::ConnectionPermit;
use sprawl_server_service::clients::{Refusal, is_same_origin};
use sprawl_server_service::net::metered::MeteredStream;
use sprawl_server_service::origins::AllowedOrigins;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Error;
use tokio_tungstenite::tungstenite::handshake::server::{
    Callback, ErrorResponse, Request, Response,
};
use tokio_tungstenite::tungstenite::http::header::{ORIGIN, SEC_WEBSOCKET_PROTOCOL};
use tokio_tungstenite::tungstenite::http::{HeaderValue, StatusCode};
use tokio_tungstenite::tungstenite::protocol::{Message, WebSocketConfig};

/// The most bytes that one read takes from the connection.
const READ_BYTES_MAX: Limit<usize> = Limit::new(16 << 10, "mqtt-read-bytes", &[7, 100]);
/// The size of a WebSocket's read buffer, which an idle connection holds too.
const WEBSOCKET_BUFFER_BYTES: usize = 2 << 10;
/// The number of bytes by which a WebSocket message, which may hold several packets, can exceed
/// the packet size limit.
const WEBSOCKET_EXTRA_BYTES: usize = 64 << 10;
/// The WebSocket subprotocols, the preferred first.
const SUBPROTOCOLS: [&str; 2] = ["mqtt", "mqttv3.1"];

/// A client's connection, with or without TLS.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// A socket whose first byte can be inspected.
type Peekable<S> = MeteredStream<BufReader<S>>;

/// A byte stream.
pub(crate) enum Link<S> {
    Direct(Peekable<S>),
    WebSocket { socket: Box<WebSocketStream<Peekable<S>>>, owes_pong: bool },
}

/// The decision on a WebSocket handshake.
struct Upgrade<'a>(&'a AllowedOrigins, &'a mut ConnectionPermit);

impl<S: Socket> Link<S> {
    /// Waits for the first byte, and runs the WebSocket handshake if that starts an HTTP GET.
    pub(crate) async fn open(
        socket: S,
        permit: &mut ConnectionPermit,
        origins: &AllowedOrigins,
        packet_bytes_max: usize,
    ) -> io::Result<Self> {
        let reservation = permit.quota.reserve(0).map_err(io::Error::other)?;
        let mut socket = BufReader::with_capacity(1, socket);
        let is_http = socket.fill_buf().await? == b"G";
        let stream = MeteredStream::new(socket, reservation);
        if !is_http {
            return Ok(Self::Direct(stream));
        }
        let bytes_max = Some(packet_bytes_max + WEBSOCKET_EXTRA_BYTES);
        let config = WebSocketConfig::default()
            .read_buffer_size(WEBSOCKET_BUFFER_BYTES)
            .write_buffer_size(0)
            .max_message_size(bytes_max)
            .max_frame_size(bytes_max);
        let upgrade = Upgrade(origins, permit);
        let accepted =
            tokio_tungstenite::accept_hdr_async_with_config(stream, upgrade, Some(config));
        let accepted = Box::pin(accepted).await;
        if let Err(Error::Protocol(error)) = &accepted {
            permit.connection.refuse(Refusal::Protocol, error);
        }
        let socket = Box::new(accepted.map_err(io::Error::other)?);
        Ok(Self::WebSocket { socket, owes_pong: false })
    }

    /// Appends received bytes to `input`, and returns their number. The end of the stream is an
    /// error.
    pub(crate) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        input: &mut BytesMut,
    ) -> Poll<io::Result<usize>> {
        let before = input.len();
        match self {
            Self::Direct(stream) => {
                // The buffer is on the stack, so that an idle connection holds none.
                let mut space = [MaybeUninit::uninit(); READ_BYTES_MAX.normal()];
                let bytes_max = READ_BYTES_MAX.get();
                let mut buffer = ReadBuf::uninit(&mut space[..bytes_max]);
                ready!(Pin::new(stream).poll_read(context, &mut buffer))?;
                if buffer.filled().is_empty() {
                    return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
                }
                input.extend_from_slice(buffer.filled());
            }
            Self::WebSocket { socket, owes_pong } => {
                // Otherwise the pongs for a client that does not read would accumulate.
                if *owes_pong {
                    ready!(socket.poll_flush_unpin(context)).map_err(io::Error::other)?;
                    *owes_pong = false;
                }
                let message = ready!(socket.poll_next_unpin(context));
                match message.transpose().map_err(io::Error::other)? {
                    Some(Message::Binary(bytes)) => input.extend_from_slice(&bytes),
                    Some(Message::Ping(_)) => *owes_pong = true,
                    Some(Message::Pong(_)) => {}
                    Some(Message::Text(_) | Message::Frame(_)) => {
                        return Poll::Ready(Err(io::Error::other("MQTT needs binary messages")));
                    }
                    Some(Message::Close(_)) | None => {
                        return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
                    }
                }
            }
        }
        Poll::Ready(Ok(input.len() - before))
    }

    /// Writes and flushes all of `output`, and removes from it what has been written.
    pub(crate) fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        output: &mut BytesMut,
    ) -> Poll<io::Result<()>> {
        match self {
            Self::Direct(stream) => {
                while !output.is_empty() {
                    match ready!(Pin::new(&mut *stream).poll_write(context, output))? {
                        0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                        written => output.advance(written),
                    }
                }
                Pin::new(stream).poll_flush(context)
            }
            Self::WebSocket { socket, .. } => {
                // The flush comes first, so that the library buffers at most one message.
                ready!(socket.poll_flush_unpin(context)).map_err(io::Error::other)?;
                if !output.is_empty() {
                    ready!(socket.poll_ready_unpin(context)).map_err(io::Error::other)?;
                    let message = Message::Binary(output.split().freeze());
                    socket.start_send_unpin(message).map_err(io::Error::other)?;
                }
                socket.poll_flush_unpin(context).map_err(io::Error::other)
            }
        }
    }

    /// Ends the sending direction.
    pub(crate) fn poll_close(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Direct(stream) => Pin::new(stream).poll_shutdown(context),
            Self::WebSocket { socket, .. } => {
                socket.poll_close_unpin(context).map_err(io::Error::other)
            }
        }
    }

    /// Stops charging the bytes that have been received so far to the client's quota.
    pub(crate) fn end_frame(&mut self) {
        match self {
            Self::Direct(stream) => stream.end_frame(),
            Self::WebSocket { socket, .. } => socket.get_mut().end_frame(),
        }
    }
}

impl Callback for Upgrade<'_> {
    fn on_request(
        self,
        request: &Request,
        mut response: Response,
    ) -> Result<Response, ErrorResponse> {
        let Self(origins, permit) = self;
        permit.on_request(request.headers());
        if let Err(error) = permit.check_host(request.uri(), request.headers()) {
            return Err(rejection(StatusCode::FORBIDDEN, &error.to_string()));
        }
        let origin = request.headers().get(ORIGIN).map(|value| value.to_str().unwrap_or(""));
        // Client libraries send the address of the listener as their origin.
        if origin.is_some_and(|one| !origins.allows(one) && !is_same_origin(one, request, false)) {
            let reason = "this origin is not in --cors-origins";
            permit.connection.refuse(Refusal::Origin, &reason);
            return Err(rejection(StatusCode::FORBIDDEN, reason));
        }
        let offers = request.headers().get_all(SEC_WEBSOCKET_PROTOCOL);
        let is_offered = |name: &&str| {
            let lists = offers.iter().filter_map(|value| value.to_str().ok());
            lists.flat_map(|list| list.split(',')).any(|offer| offer.trim() == *name)
        };
        let Some(chosen) = SUBPROTOCOLS.into_iter().find(is_offered) else {
            let reason = "the subprotocol must be 'mqtt'";
            permit.connection.refuse(Refusal::Protocol, &reason);
            return Err(rejection(StatusCode::BAD_REQUEST, reason));
        };
        response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(chosen));
        Ok(response)
    }
}

fn rejection(status: StatusCode, reason: &str) -> ErrorResponse {
    let mut response = ErrorResponse::new(Some(reason.to_owned()));
    *response.status_mut() = status;
    response
}
