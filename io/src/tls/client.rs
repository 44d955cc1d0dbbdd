//! TLS settings of the node's long-lived clients, whose files are read again at each
//! [reload request](crate::reload).

use std::fmt::Display;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    ResolvesClientCert, Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name,
};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::{TlsError, TlsFiles, TlsMaterial, client_config, provider};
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
    let algorithms = provider().signature_verification_algorithms;
    let mut config = client_config(RootCertStore::empty());
    config.dangerous().set_certificate_verifier(Arc::new(ServerVerifier { roots, algorithms }));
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

/// The standard checks of a server's chain and name, against CAs that may change.
#[derive(Debug)]
struct ServerVerifier {
    roots: Reloaded<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let leaf = ParsedCertificate::try_from(leaf)?;
        let roots = self.roots.current();
        let algorithms = self.algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&leaf, &roots, intermediates, now, algorithms)?;
        verify_server_name(&leaf, name).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
