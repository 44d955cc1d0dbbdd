//! The options of TLS for clients, which need no TLS library.

use sprawl_io::certificates::TlsFiles;

/// The settings of TLS for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientTlsOptions {
    /// The node's certificate and key, and the CAs of client certificates.
    pub files: TlsFiles,
    /// Whether a client must present a certificate, if `files` has CAs.
    pub requires_certificate: bool,
    /// Whether connections without TLS are served too.
    pub allows_plain: bool,
}
