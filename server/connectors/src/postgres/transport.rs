//! The TCP and TLS connection to one PostgreSQL server.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use postgres_protocol::message::frontend;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use sprawl_io::tls::{private_ca_client_config, unverified_client_config};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use super::counted::{CountedStream, counted};
use super::url::SslMode;
use crate::allow_list::Destination;
use crate::error::{ConfigError, ConnectorError};
use crate::tls::{self, CaPem};

/// The time to connect and log in.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The idle time before a TCP keepalive, which also keeps the entries of NAT gateways.
const KEEPALIVE_TIME: Duration = Duration::from_secs(30);

/// A connection with or without TLS.
pub(super) type Socket = CountedStream<Either<TcpStream, Box<TlsStream<TcpStream>>>>;

/// A server, and a way to connect to it.
#[derive(Clone)]
pub(super) struct Endpoint {
    destination: Destination,
    /// The address of the first connection. Later ones use it too, so they reach the same server.
    address: Option<SocketAddr>,
    tls: Option<Arc<ClientConfig>>,
}

/// Returns the TLS settings to try, in order. `None` stands for a connection without TLS.
pub(super) async fn tls_attempts(
    mode: SslMode,
    ca: Option<&CaPem>,
) -> Result<Vec<Option<Arc<ClientConfig>>>, ConfigError> {
    let config = match (mode, ca) {
        (SslMode::Disable, _) => return Ok(vec![None]),
        (_, Some(ca)) => private_ca_client_config(ca.as_str(), mode == SslMode::VerifyFull)
            .ok_or_else(|| ConfigError::invalid("the CA certificates are invalid"))?,
        (SslMode::VerifyCa | SslMode::VerifyFull, None) => tls::client_config(None).await,
        (SslMode::Allow | SslMode::Prefer | SslMode::Require, None) => unverified_client_config(),
    };
    let config = Some(Arc::new(config));
    Ok(match mode {
        SslMode::Allow => vec![None, config],
        SslMode::Prefer => vec![config, None],
        _ => vec![config],
    })
}

impl Endpoint {
    pub(super) fn new(destination: Destination, tls: Option<Arc<ClientConfig>>) -> Self {
        Self { destination, address: None, tls }
    }

    /// Opens a connection, which is then ready for the startup message.
    pub(super) async fn open(&mut self) -> Result<Socket, ConnectorError> {
        let socket = self.negotiate().await;
        socket.map_err(|error| self.unreachable(&error.to_string()))
    }

    pub(super) fn unreachable(&self, cause: &str) -> ConnectorError {
        let destination = &self.destination;
        ConnectorError::retryable(format!("cannot connect to PostgreSQL at {destination}: {cause}"))
    }

    async fn negotiate(&mut self) -> io::Result<Socket> {
        let host = self.destination.host();
        let mut socket = match self.address {
            Some(address) => TcpStream::connect(address).await?,
            None => TcpStream::connect((host, self.destination.port())).await?,
        };
        self.address = Some(socket.peer_addr()?);
        socket.set_nodelay(true)?;
        SockRef::from(&socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_TIME))?;
        let Some(config) = self.tls.clone() else { return Ok(counted(Either::Left(socket))) };
        let mut request = BytesMut::new();
        frontend::ssl_request(&mut request);
        socket.write_all(&request).await?;
        if socket.read_u8().await? != b'S' {
            let reason = "the server does not offer TLS; enable it, or use sslmode=disable";
            return Err(io::Error::other(reason));
        }
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let stream = TlsConnector::from(config).connect(name, socket).await?;
        Ok(counted(Either::Right(Box::new(stream))))
    }
}
