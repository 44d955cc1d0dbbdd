//! The files of a node's TLS certificates, and their state for metrics and health checks.

use std::path::PathBuf;

use sprawl_core::time::WallTime;

/// The paths of the PEM files of one TLS endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate, followed by its intermediate CAs.
    pub cert: PathBuf,
    /// The private key. It may be in the certificate's file.
    pub key: PathBuf,
    /// The CAs that the other side's certificate must chain to, if it is verified.
    pub ca: Option<PathBuf>,
}

/// The period in which a certificate is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The first valid moment.
    pub from: WallTime,
    /// The last valid moment.
    pub until: WallTime,
}

impl Validity {
    /// Returns whether the certificate is valid at `now`.
    #[must_use]
    pub fn contains(self, now: WallTime) -> bool {
        self.from <= now && now <= self.until
    }
}

/// The state of one listener's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateStatus {
    /// The listener that presents the certificate: `client` or `peer`.
    pub listener: &'static str,
    /// The validity of the certificate in use.
    pub leaf: Validity,
    /// The validity of the CA that expires first, among the intermediates and the trusted CAs.
    pub ca: Option<Validity>,
    /// The number of times that changed files were loaded.
    pub reloads: u64,
    /// The number of times that changed files were rejected.
    pub reload_failures: u64,
    /// The reason that the files on disk are not in use, if they are not.
    pub problem: Option<String>,
}

/// Reports the state of a certificate that may change while the node runs.
pub trait CertificateSource: std::fmt::Debug + Send + Sync {
    /// Returns the current state, without blocking.
    fn status(&self) -> CertificateStatus;

    /// Returns the number of client connections so far by outcome, if clients use the certificate.
    fn connection_counts(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }
}
