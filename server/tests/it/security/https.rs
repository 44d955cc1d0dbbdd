//! HTTP clients over TLS.

use std::io;
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use sprawl_io::tls::{self, TlsFiles, TlsMaterial};

use super::pki::Issued;
use crate::http::Connection;

/// Returns the settings of a client that trusts `ca`, and presents `identity` if there is one.
pub(super) fn client_config(ca: &str, identity: Option<&Issued>) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(tls::read_certificates(Path::new(ca)).expect("a CA"));
    let mut config = tls::client_config(roots);
    if let Some(Issued { cert, key }) = identity {
        let files = TlsFiles { cert: cert.into(), key: key.into(), ca: None };
        config.client_auth_cert_resolver = TlsMaterial::load(&files).expect("a pair").resolver();
    }
    Arc::new(config)
}

/// Connects to a node on 127.0.0.1. The first request performs the handshake.
pub(super) fn connect(
    address: &str,
    config: Arc<ClientConfig>,
) -> Connection<impl io::Read + io::Write> {
    Connection::open(address).expect("the node listens").over(|socket| secure(socket, config))
}

pub(super) fn secure(
    socket: TcpStream,
    config: Arc<ClientConfig>,
) -> StreamOwned<ClientConnection, TcpStream> {
    let name = "127.0.0.1".try_into().expect("a valid name");
    StreamOwned::new(ClientConnection::new(config, name).expect("a session"), socket)
}
