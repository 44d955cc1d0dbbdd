//! Verifies a node's certificate against `--ca-cert`, and explains failed TLS handshakes.

use std::error::Error as StdError;
use std::io;
use std::sync::Arc;

use anyhow::Context as _;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    AlertDescription, CertificateError, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme,
};
use sprawl_core::time::WallTime;
use sprawl_io::tls::{self, CertificateInfo};

/// Accepts a certificate that one of the given CAs signed, or that is itself one of them.
///
/// The second case is the self-signed certificate of `openssl req -x509`. It is marked as a CA, so
/// rustls alone rejects it. Its validity and host name are still checked.
#[derive(Debug)]
pub(crate) struct NodeVerifier {
    trusted: Vec<CertificateDer<'static>>,
    chains: Arc<WebPkiServerVerifier>,
}

impl NodeVerifier {
    pub(crate) fn new(trusted: Vec<CertificateDer<'static>>) -> anyhow::Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let chains = WebPkiServerVerifier::builder_with_provider(roots.into(), tls::provider());
        Ok(Self { trusted, chains: chains.build().context("--ca-cert has no usable CA")? })
    }
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.trusted.iter().any(|trusted| trusted[..] == leaf[..]) {
            return self.chains.verify_server_cert(leaf, intermediates, name, ocsp, now);
        }
        let info = CertificateInfo::of(leaf).ok_or(CertificateError::BadEncoding)?;
        if !info.validity.contains(WallTime(now.as_secs().saturating_mul(1_000))) {
            return Err(CertificateError::Expired.into());
        }
        verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

/// Returns the cause and the remedy, if `error` comes from TLS.
pub(crate) fn explain(error: &(dyn StdError + 'static)) -> Option<String> {
    let error = tls_cause(error)?;
    let remedy = match error {
        Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => "use a host name that is in the node's certificate",
        Error::InvalidCertificate(
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. },
        ) => "renew the node's certificate, or correct this machine's clock",
        Error::InvalidCertificate(_) => {
            "pass the CA of the node's certificate with --ca-cert or SPRAWL_CA_CERT"
        }
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the node requires a client certificate; pass --cert and --key"
        }
        Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "renew the client certificate"
        }
        Error::AlertReceived(_) => {
            "a client certificate must be from a CA in the node's --tls-client-ca, and X.509 \
             version 3 unless that CA signed it directly"
        }
        Error::InvalidMessage(_) => "the node does not seem to serve TLS; use http://",
        _ => return Some(error.to_string()),
    };
    Some(format!("{error}; {remedy}"))
}

fn tls_cause<'a>(mut error: &'a (dyn StdError + 'static)) -> Option<&'a Error> {
    loop {
        if let Some(found) = error.downcast_ref::<Error>() {
            return Some(found);
        }
        // The `source` of an I/O error skips the error that it wraps.
        error = match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            Some(wrapped) => wrapped,
            None => error.source()?,
        };
    }
}
