//! Mutual TLS 1.3 between nodes, with rustls.
//!
//! Nodes dial IP addresses, which may change, so a certificate only has to chain to the peer CA.
//! The cluster key proof, which is bound to the session, then shows that the peer is a member.

use std::io;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{ChannelBinding, PeerStream, PeerTls, TlsHandshake};
use crate::tls::{
    Reloadable, TlsError, TlsFiles, TlsMaterial, provider, server_verifier, verify_chain,
};

/// The exporter label of the channel binding (RFC 9266).
const BINDING_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// The rustls settings of both ends of a connection between nodes.
#[derive(Debug)]
pub struct PeerTlsConfig {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

/// Loads a node's certificate, its key and the peer CAs.
///
/// # Errors
///
/// Fails if the files are unusable, or if nodes with the same CAs would reject the certificate.
pub fn open(files: TlsFiles) -> Result<Arc<Reloadable<PeerTlsConfig>>, TlsError> {
    Reloadable::open("peer", files, build)
}

fn build(material: &TlsMaterial) -> Result<PeerTlsConfig, TlsError> {
    let no_ca = || TlsError::Rejected("TLS between nodes needs a CA".to_owned());
    let roots = material.roots.clone().ok_or_else(no_ca)?;
    let provider = provider();
    let dialers = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    let dialers = dialers.build().map_err(|error| TlsError::Rejected(error.to_string()))?;
    check_own_certificate(&material.certified.cert, &roots, &*dialers)?;
    let acceptors =
        server_verifier(move |leaf, chain, _, now| verify_chain(&roots, leaf, chain, now));

    let mut client = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(acceptors)
        .with_client_cert_resolver(material.resolver());
    let mut server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(dialers)
        .with_cert_resolver(material.resolver());
    // A resumed session would skip the check of the certificate.
    client.resumption = Resumption::disabled();
    server.send_tls13_tickets = 0;
    client.enable_sni = false;
    Ok(PeerTlsConfig { client: Arc::new(client), server: Arc::new(server) })
}

/// Checks this node's certificate as its peers will. [`Reloadable`] handles the validity period.
fn check_own_certificate(
    chain: &[CertificateDer<'_>],
    roots: &RootCertStore,
    dialers: &dyn ClientCertVerifier,
) -> Result<(), TlsError> {
    let (leaf, intermediates) =
        chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
    let now = UnixTime::now();
    let verified = verify_chain(roots, leaf, intermediates, now)
        .and_then(|()| dialers.verify_client_cert(leaf, intermediates, now));
    match verified {
        Ok(_)
        | Err(rustls::Error::InvalidCertificate(
            CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. },
        )) => Ok(()),
        Err(error) => Err(TlsError::Rejected(format!(
            "other nodes would reject --peer-tls-cert ({error}); it must chain to --peer-tls-ca, \
             and allow both server and client authentication"
        ))),
    }
}

impl PeerTls for Reloadable<PeerTlsConfig> {
    fn connect(&self, PeerStream { reader, writer }: PeerStream) -> TlsHandshake<'_> {
        let connector = TlsConnector::from(self.current().client.clone());
        Box::pin(async move {
            // rustls requires a name. It is neither sent nor checked.
            let name = ServerName::try_from("peer").map_err(io::Error::other)?;
            let stream = connector.connect(name, tokio::io::join(reader, writer)).await;
            let stream = stream.map_err(explain)?;
            let binding = stream.get_ref().1.export_keying_material([0; 32], BINDING_LABEL, None);
            split(stream, binding)
        })
    }

    fn accept(&self, PeerStream { reader, writer }: PeerStream) -> TlsHandshake<'_> {
        let acceptor = TlsAcceptor::from(self.current().server.clone());
        Box::pin(async move {
            let stream = acceptor.accept(tokio::io::join(reader, writer)).await.map_err(explain)?;
            let binding = stream.get_ref().1.export_keying_material([0; 32], BINDING_LABEL, None);
            split(stream, binding)
        })
    }
}

fn split(
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
    binding: Result<ChannelBinding, rustls::Error>,
) -> io::Result<(PeerStream, ChannelBinding)> {
    let (reader, writer) = tokio::io::split(stream);
    Ok((PeerStream::new(reader, writer), binding.map_err(io::Error::other)?))
}

/// Adds the remedy to a handshake error. The text of a lasting problem stays the same, because each
/// distinct text is logged.
fn explain(error: io::Error) -> io::Error {
    let why = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { .. })) => {
            "the peer's certificate has expired".to_owned()
        }
        Some(rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext {
            ..
        })) => "the peer's certificate is not valid yet; check the clocks".to_owned(),
        Some(other) => format!("{other}; check that all nodes have the same --peer-tls-ca"),
        None => format!("{error}; check that the peer has --peer-tls-cert"),
    };
    io::Error::new(error.kind(), format!("TLS handshake failed: {why}"))
}
