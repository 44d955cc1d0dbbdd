//! TLS building blocks that the peer transport, the server and the command-line client share.

use std::sync::{Arc, LazyLock};

use rustls::crypto::CryptoProvider;
use rustls::{ClientConfig, RootCertStore};

mod client;
mod libpq;
mod material;
mod reload;
mod roots;
mod secp521r1;
mod version1;
mod x509;

pub use crate::certificates::TlsFiles;
pub use client::{reloading_client_config, reloading_identity};
pub(crate) use client::{server_verifier, verify_chain};
pub use libpq::{private_ca_client_config, unverified_client_config};
pub use material::{TlsError, TlsMaterial, read_certificates};
pub use reload::Reloadable;
pub use roots::{pem_roots, system_roots, trusted_roots};
pub use version1::client_verifier;
pub use x509::CertificateInfo;

/// Returns the cryptography that every TLS connection uses.
#[must_use]
#[expect(deprecated, reason = "ring lacks post-quantum key exchange, but is already linked for S3")]
pub fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> =
        LazyLock::new(|| Arc::new(secp521r1::add_to(rustls::crypto::ring::default_provider())));
    PROVIDER.clone()
}

/// Returns the settings of a client that trusts `roots` and has no certificate of its own.
#[must_use]
pub fn client_config(roots: RootCertStore) -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(provider());
    let builder = builder.with_safe_default_protocol_versions();
    builder
        .expect("ring supports TLS 1.2 and 1.3")
        .with_root_certificates(roots)
        .with_no_client_auth()
}
