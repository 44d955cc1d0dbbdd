//! Serves one client connection on a port that has TLS.

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::http::header::CONNECTION;
use sprawl_io::tls::CertificateInfo;
use sprawl_server_service::access::quota::ConnectionPermit;
use sprawl_server_service::clients::{Connection, TrackedStream};
use sprawl_server_service::net::lazy_flush::LazyFlush;
use sprawl_server_service::tls::{Accepted, ClientTls};
use tokio::net::TcpStream;

use super::connection::{ConnectionContext, serve_stream};
use super::write_timeout::WriteTimeout;
use crate::problem::{Kind, Problem};

/// The protocols that ALPN offers, the preferred first.
const PROTOCOLS: [&str; 3] = ["h2", "http/1.1", "http/1.0"];

/// Answers every plain request to a port that requires TLS.
static TLS_REQUIRED: LazyLock<Router> = LazyLock::new(|| {
    Router::new().fallback(|| async {
        let problem = Problem::new(Kind::Malformed, "this port requires TLS; use https://");
        ([(CONNECTION, "close")], problem)
    })
});

/// Opens a connection and serves it until it closes. `permit` gets the client's certificate.
pub async fn serve_connection(
    socket: TcpStream,
    connection: Arc<Connection>,
    tls: Arc<ClientTls>,
    permit: impl FnOnce(Option<CertificateInfo>) -> ConnectionPermit,
    ctx: ConnectionContext,
) {
    let wrap = |socket| {
        WriteTimeout::new(TrackedStream::new(socket, connection.clone()), ctx.limits.write_wait_max)
    };
    let idle_max = ctx.limits.head_wait_max;
    let accepted = tokio::select! {
        biased;
        accepted = tls.accept(socket, &connection, &PROTOCOLS, idle_max, wrap) => accepted,
        () = ctx.stopping.cancelled() => return,
    };
    match accepted {
        Ok(Accepted::Tls(stream, certificate)) => {
            serve_stream(stream, permit(certificate), &ctx).await;
        }
        Ok(Accepted::Plain(stream)) => {
            serve_stream(LazyFlush::new(stream), permit(None), &ctx).await
        }
        Ok(Accepted::Rejected(stream)) => {
            let ctx = ConnectionContext { router: TLS_REQUIRED.clone(), short_path: None, ..ctx };
            serve_stream(LazyFlush::new(stream), permit(None), &ctx).await;
        }
        Err(error) => tracing::debug!(%error, "connection closed before its first request"),
    }
}
