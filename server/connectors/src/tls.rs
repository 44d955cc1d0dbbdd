//! The certificate authorities that a connector trusts.

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use serde::{Deserialize, Serialize};

use crate::error::ConfigError;

/// PEM certificates that a connector trusts in place of the system's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct CaPem(String);

impl TryFrom<String> for CaPem {
    type Error = ConfigError;

    fn try_from(text: String) -> Result<Self, ConfigError> {
        if text.contains("PRIVATE KEY") {
            return Err(ConfigError::invalid("ca_pem must not hold a private key"));
        }
        let pem = Self(text);
        match RootCertStore::empty().add_parsable_certificates(pem.certificates()) {
            (1.., 0) => Ok(pem),
            _ => Err(ConfigError::invalid("ca_pem must hold valid PEM certificates")),
        }
    }
}

impl CaPem {
    pub(crate) fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    fn certificates(&self) -> Vec<CertificateDer<'static>> {
        let found = CertificateDer::pem_slice_iter(self.as_bytes());
        found.collect::<Result<_, _>>().unwrap_or_default()
    }
}

/// Returns the settings of a client that trusts `ca`, or else the system's authorities.
pub(crate) async fn client_config(ca: Option<&CaPem>) -> ClientConfig {
    let certificates = match ca {
        Some(ca) => ca.certificates(),
        None => {
            let found = tokio::task::spawn_blocking(rustls_native_certs::load_native_certs).await;
            found.map(|found| found.certs).unwrap_or_default()
        }
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    sprawl_io::tls::client_config(roots)
}

/// Checks that a text holds CA certificates in PEM, and no private key.
///
/// # Errors
///
/// The reason why it does not.
pub fn check_ca_pem(pem: &str) -> Result<(), ConfigError> {
    CaPem::try_from(pem.to_owned()).map(drop)
}

/// Returns the settings of a client that trusts the CAs in `pem`, or else the system's.
///
/// # Errors
///
/// As for [`check_ca_pem`].
pub async fn tls_client_config(pem: Option<&str>) -> Result<ClientConfig, ConfigError> {
    let ca = pem.map(|pem| CaPem::try_from(pem.to_owned())).transpose()?;
    Ok(client_config(ca.as_ref()).await)
}
