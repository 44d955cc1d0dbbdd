//! The HTTP client for a collector, and its TLS settings.

use reqwest::blocking::Client;
use reqwest::redirect::Policy;
use rustls::{ClientConfig, RootCertStore};
use sprawl_io::tls::{
    TlsFiles, client_config, reloading_client_config, reloading_identity, trusted_roots,
};

use super::config::{Endpoint, TelemetryError};

/// An endpoint, and a blocking client that adds the endpoint's headers to each request.
#[derive(Debug)]
pub(super) struct Collector {
    pub(super) endpoint: Endpoint,
    pub(super) client: Client,
}

impl Collector {
    pub(super) fn new(endpoint: Endpoint) -> Result<Self, TelemetryError> {
        // A redirect or a proxy would get the credentials in the headers.
        let client = Client::builder().redirect(Policy::none()).no_proxy();
        let client = client.default_headers(endpoint.headers.clone()).timeout(endpoint.timeout);
        let client = client.tls_backend_preconfigured(tls_config(&endpoint)?).build();
        let client = client.map_err(|error| TelemetryError::Start(error.to_string()))?;
        Ok(Self { endpoint, client })
    }
}

/// Returns TLS settings that trust only the endpoint's CA, or else the system's certificates.
fn tls_config(endpoint: &Endpoint) -> Result<ClientConfig, TelemetryError> {
    let path = endpoint.ca.as_ref().map(|ca| ca.value.clone());
    let mut config = if path.is_some() || endpoint.url.scheme() == "https" {
        let loaded = reloading_client_config(move || trusted_roots(path.as_deref()));
        loaded.map_err(|error| match &endpoint.ca {
            Some(ca) => ca.invalid(error),
            None => TelemetryError::Start(error.to_string()),
        })?
    } else {
        client_config(RootCertStore::empty())
    };
    if let Some((certificate, key)) = &endpoint.identity {
        let files = TlsFiles { cert: certificate.value.clone(), key: key.value.clone(), ca: None };
        config.client_auth_cert_resolver =
            reloading_identity(files).map_err(|error| certificate.invalid(error))?;
    }
    Ok(config)
}
