//! Verifies servers as libpq does, which accepts certificates that the rules of the web reject:
//! self-signed ones that are marked as a CA, those of version 1, and those with only a common name.

use rustls::client::verify_server_name;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, Error, RootCertStore};
use x509_parser::parse_x509_certificate;

use super::roots::pem_roots;
use super::x509::CertificateInfo;
use super::{client_config, server_verifier, verify_chain, version1};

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
    let verifier = server_verifier(move |leaf, chain, name, now| {
        let Some(trust) = &trust else { return Ok(()) };
        trust.check_issuer(leaf, chain, now)?;
        if trust.checks_name {
            trust.check_name(leaf, chain, name)?;
        }
        Ok(())
    });
    let mut config = client_config(RootCertStore::empty());
    config.dangerous().set_certificate_verifier(verifier);
    config
}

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
        verify_chain(&self.roots, leaf, chain, now)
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
