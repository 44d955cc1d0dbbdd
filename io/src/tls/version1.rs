//! X.509 version 1 certificates, which `openssl x509 -req` creates and rustls rejects.
//!
//! Such a certificate has no extensions. It is accepted only if a trusted CA without name
//! constraints has signed it directly, so there is no path to build and no constraint to evaluate.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{
    verify_tls12_signature, verify_tls13_signature, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};
use x509_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::X509Version;

use super::{TlsError, provider};

const NOT_DIRECTLY_SIGNED: &str = "an X.509 version 1 certificate must be signed directly by a CA \
     in --tls-client-ca that has no name constraints; otherwise issue a version 3 certificate";

/// Returns a verifier of client certificates of versions 1 and 3.
///
/// # Errors
///
/// Fails if `roots` is empty.
pub fn client_verifier(
    roots: Arc<RootCertStore>,
    is_required: bool,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let builder = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider());
    let builder = if is_required { builder } else { builder.allow_unauthenticated() };
    let version3 = builder.build().map_err(|error| TlsError::Rejected(error.to_string()))?;
    Ok(Arc::new(Verifier { roots, version3 }))
}

/// Parses a certificate, if it is a well-formed one of version 1.
pub(super) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    let (rest, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let is_version1 =
        certificate.version() == X509Version::V1 && certificate.extensions().is_empty();
    let is_consistent = certificate.signature_algorithm == certificate.tbs_certificate.signature;
    (rest.is_empty() && is_version1 && is_consistent).then_some(certificate)
}

#[derive(Debug)]
struct Verifier {
    roots: Arc<RootCertStore>,
    version3: Arc<dyn ClientCertVerifier>,
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.version3.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.version3.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let Some(certificate) = parse(leaf) else {
            return self.version3.verify_client_cert(leaf, intermediates, now);
        };
        check_validity(&certificate, now)?;
        if is_signed_by_root(&self.roots, leaf, &certificate) != Some(true) {
            let why = TlsError::Rejected(NOT_DIRECTLY_SIGNED.to_owned());
            return Err(CertificateError::Other(OtherError(Arc::new(why))).into());
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.version3.supported_verify_schemes()
    }
}

pub(super) fn is_signed_by_root(
    roots: &RootCertStore,
    der: &[u8],
    certificate: &X509Certificate<'_>,
) -> Option<bool> {
    let (issuer, _) = split(certificate.issuer().as_raw())?;
    let (fields, _) = split(der)?;
    let (_, after_body) = split(fields)?;
    let (algorithm_id, _) = split(after_body)?;
    let body = certificate.tbs_certificate.as_ref();
    let signature = &certificate.signature_value.data;
    let algorithms = provider().signature_verification_algorithms.all;
    let mut issuers = roots
        .roots
        .iter()
        .filter(|root| *root.subject == *issuer && root.name_constraints.is_none());
    Some(issuers.any(|root| {
        let mut named = algorithms.iter().filter(|one| *one.signature_alg_id() == *algorithm_id);
        named.any(|one| verifies(*one, &root.subject_public_key_info, body, signature))
    }))
}

pub(super) fn check_validity(
    certificate: &X509Certificate<'_>,
    now: UnixTime,
) -> Result<(), Error> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < certificate.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > certificate.validity().not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    Ok(())
}

/// Checks the signature of a TLS 1.2 handshake, for a certificate of version 1 or 3.
pub(super) fn verify_tls12(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let supported = provider().signature_verification_algorithms;
    let Some(parsed) = parse(certificate) else {
        return verify_tls12_signature(message, certificate, signed, &supported);
    };
    let (key_info, _) = split(parsed.public_key().raw).ok_or(CertificateError::BadEncoding)?;
    let mapping = supported.mapping.iter();
    let mut algorithms =
        mapping.filter(|(scheme, _)| *scheme == signed.scheme).flat_map(|(_, all)| *all);
    match algorithms.any(|one| verifies(*one, key_info, message, signed.signature())) {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(CertificateError::BadSignature.into()),
    }
}

/// Checks the signature of a TLS 1.3 handshake, for a certificate of version 1 or 3.
pub(super) fn verify_tls13(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let supported = provider().signature_verification_algorithms;
    let Some(parsed) = parse(certificate) else {
        return verify_tls13_signature(message, certificate, signed, &supported);
    };
    verify_tls13_signature_with_raw_key(
        message,
        &parsed.public_key().raw.into(),
        signed,
        &supported,
    )
}

/// Checks a signature against the content of a `SubjectPublicKeyInfo`.
fn verifies(
    algorithm: &dyn SignatureVerificationAlgorithm,
    key_info: &[u8],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let Some((key_type, rest)) = split(key_info) else { return false };
    // A bit string starts with its number of unused bits.
    let Some(([0, key @ ..], [])) = split(rest) else { return false };
    *algorithm.public_key_alg_id() == *key_type
        && algorithm.verify_signature(key, message, signature).is_ok()
}

/// Returns the content of the first DER element, and the bytes after it.
fn split(der: &[u8]) -> Option<(&[u8], &[u8])> {
    Any::from_der(der).ok().map(|(rest, element)| (element.data, rest))
}
