//! TLS for client connections, independent of the protocol that runs over it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustls::ServerConfig;
use rustls::server::WebPkiClientVerifier;
use sprawl_io::certificates::{CertificateSource, CertificateStatus};
use sprawl_io::tls::{self, CertificateInfo, Reloadable, TlsError, TlsMaterial};
use sprawl_server_formats::duration::wall_now;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::clients::{Connection, Refusal};
use crate::tls_options::ClientTlsOptions;

/// Time allowed for a handshake, from its first byte.
const HANDSHAKE_WAIT_MAX: Duration = Duration::from_secs(10);
/// Maximum time for which a rejected connection is read before it is closed.
const LINGER_MAX: Duration = Duration::from_secs(1);
/// Maximum number of bytes that are read from a rejected connection.
const LINGER_BYTES_MAX: u64 = 1 << 20;
/// The first byte of a TLS connection: the record type of a handshake (RFC 8446, 5.1).
const HANDSHAKE_RECORD: u8 = 22;

/// The TLS state that all client listeners of a node share.
#[derive(Debug)]
pub struct ClientTls {
    config: Arc<Reloadable<ServerConfig>>,
    allows_plain: bool,
    established: AtomicU64,
    failed: AtomicU64,
    plain: AtomicU64,
}

/// The result of opening a client connection.
pub enum Accepted<S> {
    /// A TLS connection, with the client's verified certificate if it sent one.
    Tls(Box<TlsStream<S>>, Option<CertificateInfo>),
    /// A plain connection that is allowed.
    Plain(S),
    /// A plain connection that is not allowed. The listener says so in its own protocol.
    Rejected(S),
}

impl ClientTls {
    /// Loads the files, and spawns the task that reloads them. Metrics and health checks report the
    /// certificate as `listener`.
    ///
    /// # Errors
    ///
    /// Fails if a file is unusable.
    pub fn start(
        listener: &'static str,
        options: &ClientTlsOptions,
    ) -> Result<Arc<Self>, TlsError> {
        let requires_certificate = options.requires_certificate;
        let config = Reloadable::open(listener, options.files.clone(), move |material| {
            server_config(material, requires_certificate)
        })?;
        config.watch();
        Ok(Arc::new(Self {
            config,
            allows_plain: options.allows_plain,
            established: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            plain: AtomicU64::new(0),
        }))
    }

    /// Returns the source of the certificate's state.
    pub fn certificate(&self) -> Arc<dyn CertificateSource> {
        self.config.clone()
    }

    /// Returns whether the port also serves clients without TLS.
    pub(crate) fn allows_plain(&self) -> bool {
        self.allows_plain
    }

    /// Waits up to `idle_max` for the first byte, and runs the handshake if that starts one. Call
    /// it in the connection's own task, so that a slow client delays no other.
    ///
    /// `protocols` are offered by ALPN, the preferred first. `wrap` adds layers beneath TLS.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: TcpStream,
        connection: &Connection,
        protocols: &[&str],
        idle_max: Duration,
        wrap: impl FnOnce(TcpStream) -> S,
    ) -> io::Result<Accepted<S>> {
        let mut first = [0];
        if timeout(idle_max, socket.peek(&mut first)).await?? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let stream = wrap(socket);
        if first != [HANDSHAKE_RECORD] {
            self.plain.fetch_add(1, Ordering::Relaxed);
            return Ok(match self.allows_plain {
                true => Accepted::Plain(stream),
                false => {
                    connection.refuse(Refusal::Tls, &"the port requires TLS");
                    Accepted::Rejected(stream)
                }
            });
        }
        let result = self.handshake(stream, protocols).await;
        let count = if result.is_ok() { &self.established } else { &self.failed };
        count.fetch_add(1, Ordering::Relaxed);
        result.inspect_err(|error| connection.refuse(Refusal::Tls, error))
    }

    async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        protocols: &[&str],
    ) -> io::Result<Accepted<S>> {
        let mut config = ServerConfig::clone(&self.config.current());
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        let handshake = TlsAcceptor::from(Arc::new(config)).accept(stream).into_fallible();
        let stream = match timeout(HANDSHAKE_WAIT_MAX, handshake).await? {
            Ok(stream) => stream,
            Err((error, stream)) => {
                linger(stream).await;
                return Err(error);
            }
        };
        let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let certificate = leaf.map(|leaf| {
            // A resumed session skips verification, and may outlast the certificate.
            let info = CertificateInfo::of(leaf).filter(|info| info.validity.contains(wall_now()));
            info.ok_or_else(|| io::Error::other("the client certificate is expired or malformed"))
        });
        Ok(Accepted::Tls(Box::new(stream), certificate.transpose()?))
    }
}

/// Builds a configuration with a session cache of its own, so that no session from before a reload
/// resumes under a CA that was removed.
impl CertificateSource for ClientTls {
    fn status(&self) -> CertificateStatus {
        self.config.status()
    }

    fn connection_counts(&self) -> Vec<(&'static str, u64)> {
        let plain = if self.allows_plain { "plain" } else { "plain_rejected" };
        let counts =
            [("established", &self.established), ("failed", &self.failed), (plain, &self.plain)];
        counts.map(|(outcome, count)| (outcome, count.load(Ordering::Relaxed))).to_vec()
    }
}

fn server_config(material: &TlsMaterial, is_required: bool) -> Result<ServerConfig, TlsError> {
    let verifier = match material.roots.clone() {
        Some(roots) => tls::client_verifier(roots, is_required)?,
        None => WebPkiClientVerifier::no_client_auth(),
    };
    let builder = ServerConfig::builder_with_provider(tls::provider());
    let builder = builder.with_safe_default_protocol_versions()?;
    Ok(builder.with_client_cert_verifier(verifier).with_cert_resolver(material.resolver()))
}

/// Closes a rejected connection without a reset, which would discard the alert that tells the
/// client why. In TLS 1.3, the client has already sent its first request by then.
async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let drain = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(LINGER_BYTES_MAX), &mut tokio::io::sink()).await
    };
    // The connection is closed whatever the result.
    let _ = timeout(LINGER_MAX, drain).await;
}
