//! Opens an accepted connection, with TLS if it is configured, and hands it to the front end of a
//! protocol that is not based on HTTP.

use sprawl_server_http::net::write_timeout::WriteTimeout;
use sprawl_server_kafka::Kafka;
use sprawl_server_mqtt::Mqtt;
use sprawl_server_service::Service;
use sprawl_server_service::access::quota::ConnectionPermit;
use sprawl_server_service::clients::{ClientProtocol, TrackedStream};
use sprawl_server_service::origins::AllowedOrigins;
use sprawl_server_service::settings::SecuritySettings;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// A protocol that runs directly on a byte stream.
pub(crate) trait FrontEnd: Clone + Send + 'static {
    /// The protocol in the list of clients.
    const PROTOCOL: ClientProtocol;
    /// The protocols that ALPN offers, the preferred first.
    #[cfg(not(madsim))]
    const ALPN: &'static [&'static str];

    /// Spawns the task that serves an open stream.
    fn spawn<S>(self, stream: S, permit: ConnectionPermit)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static;
}

impl FrontEnd for Kafka {
    const PROTOCOL: ClientProtocol = ClientProtocol::Kafka;
    #[cfg(not(madsim))]
    const ALPN: &'static [&'static str] = &[];

    fn spawn<S>(self, stream: S, permit: ConnectionPermit)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        tokio::spawn(sprawl_server_kafka::serve_connection(stream, permit, self));
    }
}

/// The MQTT front end, with the web origins whose pages may connect over WebSocket.
#[derive(Clone)]
pub(crate) struct MqttFrontEnd {
    pub(crate) mqtt: Mqtt,
    pub(crate) origins: AllowedOrigins,
}

impl FrontEnd for MqttFrontEnd {
    const PROTOCOL: ClientProtocol = ClientProtocol::Mqtt;
    #[cfg(not(madsim))]
    const ALPN: &'static [&'static str] = &sprawl_server_mqtt::ALPN_PROTOCOLS;

    fn spawn<S>(self, stream: S, permit: ConnectionPermit)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        tokio::spawn(sprawl_server_mqtt::serve_connection(stream, permit, self.mqtt, self.origins));
    }
}

/// Starts to serve an accepted connection. A TLS handshake runs in a task of its own, so that an
/// open connection does not keep its memory.
#[cfg_attr(madsim, expect(unused_variables, reason = "TLS is not simulated"))]
pub(crate) fn open(
    front_end: impl FrontEnd,
    socket: TcpStream,
    permit: ConnectionPermit,
    service: Service,
    security: &SecuritySettings,
) {
    #[cfg(not(madsim))]
    if let Some(tls) = security.tls.clone() {
        tokio::spawn(open_with_tls(front_end, socket, permit, service, tls));
        return;
    }
    let socket = TrackedStream::new(socket, permit.connection.clone());
    front_end.spawn(WriteTimeout::new(socket, service.limits().write_wait_max), permit);
}

/// Adds the client's verified certificate to the permit of its connection.
#[cfg(not(madsim))]
pub(crate) fn with_certificate(
    mut permit: ConnectionPermit,
    verified: Option<sprawl_io::tls::CertificateInfo>,
) -> ConnectionPermit {
    permit.certificate = verified.and_then(|info| {
        let name = info.name?;
        let expires = info.validity.until;
        Some(std::sync::Arc::new(sprawl_server_service::ClientCertificate { name, expires }))
    });
    permit
}

#[cfg(not(madsim))]
async fn open_with_tls<F: FrontEnd>(
    front_end: F,
    socket: TcpStream,
    permit: ConnectionPermit,
    service: Service,
    tls: std::sync::Arc<sprawl_server_service::tls::ClientTls>,
) {
    use sprawl_server_service::tls::Accepted;
    let limits = *service.limits();
    let connection = permit.connection.clone();
    let wrap = |socket| {
        WriteTimeout::new(TrackedStream::new(socket, connection.clone()), limits.write_wait_max)
    };
    let accepted = tokio::select! {
        biased;
        accepted = tls.accept(socket, &connection, F::ALPN, limits.head_wait_max, wrap) => accepted,
        () = service.shutting_down() => return,
    };
    match accepted {
        Ok(Accepted::Tls(stream, verified)) => {
            front_end.spawn(stream, with_certificate(permit, verified));
        }
        Ok(Accepted::Plain(stream)) => front_end.spawn(stream, permit),
        Ok(Accepted::Rejected(_)) => {}
        Err(error) => tracing::debug!(%error, "connection closed before its first request"),
    }
}
