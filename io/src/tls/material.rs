//! Reads and checks the PEM files of one TLS endpoint: a certificate chain, its key, and CAs.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{InconsistentKeys, RootCertStore};
use sha2::{Digest as _, Sha256};

use super::x509::CertificateInfo;
use crate::certificates::{TlsFiles, Validity};

/// Maximum size of a PEM file.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Pairs a chain with its key.
type Certify = fn(
    Vec<CertificateDer<'static>>,
    PrivateKeyDer<'static>,
    &CryptoProvider,
) -> Result<CertifiedKey, rustls::Error>;

/// The reason that TLS files cannot be used. It never quotes their content.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// A file is unreadable or invalid.
    #[error("cannot use {0:?}: {1}")]
    File(PathBuf, String),
    /// The files are valid, but do not suit the endpoint.
    #[error("{0}")]
    Rejected(String),
}

impl From<rustls::Error> for TlsError {
    fn from(error: rustls::Error) -> Self {
        Self::Rejected(error.to_string())
    }
}

/// A certificate chain with its matching key, and the trusted CAs.
#[derive(Clone, Debug)]
pub struct TlsMaterial {
    /// The chain and the key.
    pub certified: Arc<CertifiedKey>,
    /// The CAs of [`TlsFiles::ca`]; never empty.
    pub roots: Option<Arc<RootCertStore>>,
    /// The first certificate of the chain.
    pub leaf: CertificateInfo,
    /// The validity of the CA that expires first, among the intermediates and `roots`.
    pub ca: Option<Validity>,
}

impl TlsMaterial {
    /// Reads and checks the files. Blocks on the disk.
    ///
    /// # Errors
    ///
    /// Fails if a file is unreadable or invalid, or if the key is not the certificate's.
    pub fn load(files: &TlsFiles) -> Result<Self, TlsError> {
        Self::parse(files, &Contents::read(files)?)
    }

    /// Like [`load`](Self::load), for a client, whose certificate may also be of X.509 version 1.
    ///
    /// # Errors
    ///
    /// As for [`load`](Self::load).
    pub fn load_client(files: &TlsFiles) -> Result<Self, TlsError> {
        Self::parse_with(files, &Contents::read(files)?, certify_client)
    }

    /// Returns a resolver that presents the certificate, as a server or as a client.
    #[must_use]
    pub fn resolver(&self) -> Arc<SingleCertAndKey> {
        Arc::new(self.certified.clone().into())
    }

    pub(super) fn parse(files: &TlsFiles, contents: &Contents) -> Result<Self, TlsError> {
        Self::parse_with(files, contents, CertifiedKey::from_der)
    }

    fn parse_with(
        files: &TlsFiles,
        contents: &Contents,
        certify: Certify,
    ) -> Result<Self, TlsError> {
        let (chain, mut infos) = parse_certificates(&files.cert, &contents.cert)?;
        let leaf = infos.remove(0);
        let key = parse_key(&files.key, &contents.key)?;
        let certified = certify(chain, key, &super::provider());
        let certified = certified.map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => invalid(
                &files.key,
                format!("it is not the key of the first certificate in {:?}", files.cert),
            ),
            rustls::Error::InvalidCertificate(_) => {
                invalid(&files.cert, format!("{error}; an X.509 version 3 certificate is required"))
            }
            _ => invalid(
                &files.key,
                "the key must be RSA of 2048 to 4096 bits, ECDSA P-256, P-384 or P-521, or Ed25519",
            ),
        })?;
        let mut roots = None;
        if let Some(path) = &files.ca {
            let (certificates, more) = parse_certificates(path, &contents.ca)?;
            roots = Some(Arc::new(root_store(path, certificates)?));
            infos.extend(more);
        }
        let ca = infos.iter().map(|info| info.validity).min_by_key(|validity| validity.until);
        Ok(Self { certified: Arc::new(certified), roots, leaf, ca })
    }
}

/// Reads the certificates of a PEM file. Blocks on the disk.
///
/// # Errors
///
/// Fails if the file is unreadable or invalid, or has no certificate.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    Ok(parse_certificates(path, &read(path)?)?.0)
}

/// The bytes of the files at one moment.
pub(super) struct Contents {
    cert: Vec<u8>,
    key: Vec<u8>,
    ca: Vec<u8>,
}

impl Contents {
    pub(super) fn read(files: &TlsFiles) -> Result<Self, TlsError> {
        let cert = read(&files.cert)?;
        let key = read(&files.key)?;
        Ok(Self { cert, key, ca: files.ca.as_deref().map(read).transpose()?.unwrap_or_default() })
    }

    pub(super) fn digest(&self) -> [u8; 32] {
        let mut digest = Sha256::new();
        for part in [&self.cert, &self.key, &self.ca] {
            digest.update(part.len().to_le_bytes());
            digest.update(part);
        }
        digest.finalize().into()
    }
}

fn invalid(path: &Path, why: impl ToString) -> TlsError {
    TlsError::File(path.to_owned(), why.to_string())
}

/// Reads a file. Drops byte order marks and indentation, which editors and YAML leave behind.
fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    if path.as_os_str().as_encoded_bytes().windows(10).any(|part| part == b"-----BEGIN") {
        let why = "PEM text was given in place of a file name; write it to a file";
        return Err(TlsError::Rejected(why.to_owned()));
    }
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(|error| invalid(path, error))?;
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| invalid(path, error))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(invalid(path, format!("it is larger than {} MiB", FILE_BYTES_MAX >> 20)));
    }
    let lines = bytes.split(|byte| matches!(byte, b'\n' | b'\r'));
    let lines = lines.map(|line| line.strip_prefix(b"\xef\xbb\xbf").unwrap_or(line).trim_ascii());
    Ok(lines.collect::<Vec<_>>().join(&b'\n'))
}

/// Parses one or more certificates.
fn parse_certificates(
    path: &Path,
    pem: &[u8],
) -> Result<(Vec<CertificateDer<'static>>, Vec<CertificateInfo>), TlsError> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let certificates = certificates.map_err(|_| invalid(path, "its PEM text is corrupt"))?;
    if certificates.is_empty() {
        let why = "it has no certificate in PEM format (-----BEGIN CERTIFICATE-----, in UTF-8)";
        return Err(invalid(path, why));
    }
    let infos: Option<Vec<_>> = certificates.iter().map(|der| CertificateInfo::of(der)).collect();
    let infos = infos.ok_or_else(|| invalid(path, "a certificate in it is not valid X.509"))?;
    Ok((certificates, infos))
}

fn certify_client(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, rustls::Error> {
    let leaf = chain.first().and_then(|leaf| super::version1::parse(leaf));
    let Some(public) = leaf.map(|leaf| leaf.public_key().raw.to_vec()) else {
        return CertifiedKey::from_der(chain, key, provider);
    };
    let key = provider.key_provider.load_private_key(key)?;
    if key.public_key().is_some_and(|own| *own != *public) {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(CertifiedKey::new(chain, key))
}

fn parse_key(path: &Path, pem: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(pem).map_err(|_| {
        let why = if pem.windows(9).any(|word| word == b"ENCRYPTED") {
            "the key has a passphrase; remove it with `openssl pkey`"
        } else {
            "it has no complete private key in PEM format (-----BEGIN PRIVATE KEY-----, in UTF-8)"
        };
        invalid(path, why)
    })
}

pub(super) fn root_store(
    path: &Path,
    certificates: Vec<CertificateDer<'static>>,
) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots.add(certificate).map_err(|error| invalid(path, error))?;
    }
    Ok(roots)
}
