//! TLS settings of the node's long-lived clients, whose files are read again at each
//! [reload request](crate::reload).

use std::fmt::{self, Display};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    ResolvesClientCert, Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::{TlsError, TlsFiles, TlsMaterial, client_config, provider, version1};
use crate::reload::Reloaded;

/// Returns the settings of a client that trusts the CAs that `load` last returned.
///
/// # Errors
///
/// Fails if the first call of `load` does.
pub fn reloading_client_config<E: Display>(
    load: impl Fn() -> Result<RootCertStore, E> + Send + 'static,
) -> Result<ClientConfig, E> {
    let roots = Reloaded::load(load)?;
    let verifier = server_verifier(move |leaf, chain, name, now| {
        verify_chain(&roots.current(), leaf, chain, now)?;
        verify_server_name(&ParsedCertificate::try_from(leaf)?, name)
    });
    let mut config = client_config(RootCertStore::empty());
    config.dangerous().set_certificate_verifier(verifier);
    // A resumed session would outlast a CA that was removed.
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Returns a resolver that presents the client certificate in `files`.
///
/// # Errors
///
/// Fails if the files are unusable now.
pub fn reloading_identity(files: TlsFiles) -> Result<Arc<dyn ResolvesClientCert>, TlsError> {
    Ok(Arc::new(Reloaded::load(move || TlsMaterial::load_client(&files))?))
}

impl ResolvesClientCert for Reloaded<TlsMaterial> {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current().certified.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Checks that a server's certificate chains to one of `roots`.
pub(crate) fn verify_chain(
    roots: &RootCertStore,
    leaf: &CertificateDer<'_>,
    chain: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), Error> {
    let leaf = ParsedCertificate::try_from(leaf)?;
    let algorithms = provider().signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&leaf, roots, chain, now, algorithms)
}

/// Returns a verifier that accepts a server if `check` accepts its certificate, and the server
/// proves that it has the certificate's key.
pub(crate) fn server_verifier(
    check: impl Fn(&CertificateDer, &[CertificateDer], &ServerName, UnixTime) -> Result<(), Error>
    + Send
    + Sync
    + 'static,
) -> Arc<dyn ServerCertVerifier> {
    Arc::new(ServerVerifier(check))
}

struct ServerVerifier<F>(F);

impl<F> fmt::Debug for ServerVerifier<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ServerVerifier")
    }
}

impl<F> ServerCertVerifier for ServerVerifier<F>
where
    F: Fn(&CertificateDer, &[CertificateDer], &ServerName, UnixTime) -> Result<(), Error>,
    F: Send + Sync,
{
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        (self.0)(leaf, intermediates, name, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        version1::verify_tls12(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        version1::verify_tls13(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
