//! Verifies servers as libpq does, which accepts certificates that the rules of the web reject:
//! self-signed ones that are marked as a CA, those of version 1, and those with only a common name.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use x509_parser::parse_x509_certificate;

use super::roots::pem_roots;
use super::x509::CertificateInfo;
use super::{client_config, provider, version1};

/// Returns the settings of a client that trusts the certificates in `pem`, and compares the
/// server's name only if `checks_name`. Returns `None` if `pem` is invalid.
#[must_use]
pub fn private_ca_client_config(pem: &str, checks_name: bool) -> Option<ClientConfig> {
    let certificates = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect();
    Some(with_trust(Some(Trust { roots: pem_roots(pem)?, certificates, checks_name })))
}

/// Returns the settings of a client that encrypts, but accepts any server.
#[must_use]
pub fn unverified_client_config() -> ClientConfig {
    with_trust(None)
}

fn with_trust(trust: Option<Trust>) -> ClientConfig {
    let mut config = client_config(RootCertStore::empty());
    config.dangerous().set_certificate_verifier(Arc::new(Verifier(trust)));
    config
}

#[derive(Debug)]
struct Verifier(Option<Trust>);

#[derive(Debug)]
struct Trust {
    roots: RootCertStore,
    /// The certificates of `roots`. A server may present one of them as its own.
    certificates: Vec<CertificateDer<'static>>,
    checks_name: bool,
}

impl Trust {
    fn check_issuer(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if self.certificates.iter().any(|trusted| trusted[..] == leaf[..]) {
            let (_, parsed) =
                parse_x509_certificate(leaf).map_err(|_| CertificateError::BadEncoding)?;
            return version1::check_validity(&parsed, now);
        }
        if let Some(parsed) = version1::parse(leaf) {
            if version1::is_signed_by_root(&self.roots, leaf, &parsed) != Some(true) {
                return Err(CertificateError::UnknownIssuer.into());
            }
            return version1::check_validity(&parsed, now);
        }
        let parsed = ParsedCertificate::try_from(leaf)?;
        let algorithms = provider().signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, chain, now, algorithms)
    }

    fn check_name(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
    ) -> Result<(), Error> {
        let info = CertificateInfo::of(leaf).ok_or(CertificateError::BadEncoding)?;
        // Name constraints were applied to the alternative names only.
        let is_constrained = self.roots.roots.iter().any(|root| root.name_constraints.is_some())
            || chain.iter().any(|issuer| may_constrain_names(issuer));
        if !info.hosts.is_empty() || is_constrained {
            return verify_server_name(&ParsedCertificate::try_from(leaf)?, name);
        }
        match info.name.is_some_and(|common| common.eq_ignore_ascii_case(&name.to_str())) {
            true => Ok(()),
            false => Err(CertificateError::NotValidForName.into()),
        }
    }
}

fn may_constrain_names(der: &[u8]) -> bool {
    let Ok((_, certificate)) = parse_x509_certificate(der) else { return true };
    !matches!(certificate.name_constraints(), Ok(None))
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(trust) = &self.0 {
            trust.check_issuer(leaf, chain, now)?;
            if trust.checks_name {
                trust.check_name(leaf, chain, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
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
