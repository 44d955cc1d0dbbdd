//! The certificate authorities that a connector trusts.

use rustls::{ClientConfig, RootCertStore};
use serde::{Deserialize, Serialize};
use sprawl_io::tls::{pem_roots, system_roots};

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
        match pem_roots(&text) {
            Some(_) => Ok(Self(text)),
            None => Err(ConfigError::invalid("ca_pem must hold valid PEM certificates")),
        }
    }
}

impl CaPem {
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

/// Returns the settings of a client that trusts `ca`, or else the system's authorities.
pub(crate) async fn client_config(ca: Option<&CaPem>) -> ClientConfig {
    let roots = match ca {
        Some(ca) => pem_roots(&ca.0),
        None => tokio::task::spawn_blocking(system_roots).await.ok(),
    };
    sprawl_io::tls::client_config(roots.unwrap_or_else(RootCertStore::empty))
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
