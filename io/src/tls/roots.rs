//! The certificate authorities that a client trusts: from a file, a text or the system.

use std::path::Path;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::material::{TlsError, read_certificates, root_store};

/// Loads only the CAs in the PEM file `ca`, or else the system's. Blocks on the disk.
///
/// # Errors
///
/// Fails if the file is unreadable or invalid, or has no certificate.
pub fn trusted_roots(ca: Option<&Path>) -> Result<RootCertStore, TlsError> {
    ca.map_or_else(|| Ok(system_roots()), |path| root_store(path, read_certificates(path)?))
}

/// Loads the system's CAs, or those that `SSL_CERT_FILE` or `SSL_CERT_DIR` names. Blocks on the
/// disk. Skips unusable certificates, which system bundles often hold.
#[must_use]
pub fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

/// Returns the CAs in a PEM text, or `None` if it has no certificate or an invalid one.
#[must_use]
pub fn pem_roots(pem: &str) -> Option<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        roots.add(certificate.ok()?).ok()?;
    }
    (!roots.is_empty()).then_some(roots)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn given_certificates_must_all_be_valid_and_replace_the_systems() {
        let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]);
        let valid = issued.expect("a certificate").cert.pem();
        let invalid = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("ca.pem");
        assert!(trusted_roots(Some(&file)).is_err(), "the file is missing");
        for (pem, count) in
            [(valid.repeat(2), Some(2)), (valid + invalid, None), (String::new(), None)]
        {
            std::fs::write(&file, &pem).expect("a writable folder");
            assert_eq!(trusted_roots(Some(&file)).ok().map(|roots| roots.len()), count, "{pem}");
            assert_eq!(pem_roots(&pem).map(|roots| roots.len()), count, "{pem}");
        }
    }
}
