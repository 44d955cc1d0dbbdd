//! The HTTP client for a collector, and its TLS settings.

use reqwest::blocking::Client;
use reqwest::redirect::Policy;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use sprawl_io::tls::{client_config, provider, read_certificates, system_roots, trusted_roots};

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
    let roots = match &endpoint.ca {
        Some(ca) => trusted_roots(Some(&ca.value)).map_err(|error| ca.invalid(error))?,
        None if endpoint.url.scheme() == "https" => system_roots(),
        None => RootCertStore::empty(),
    };
    let Some((certificate, key)) = &endpoint.identity else { return Ok(client_config(roots)) };
    let chain =
        read_certificates(&certificate.value).map_err(|error| certificate.invalid(error))?;
    // The parser's errors may quote the key.
    let private = PrivateKeyDer::from_pem_file(&key.value).map_err(|_| {
        key.invalid(format!("cannot read a PEM private key from {}", key.value.display()))
    })?;
    let builder = ClientConfig::builder_with_provider(provider());
    let builder = builder.with_safe_default_protocol_versions();
    let builder = builder.expect("ring supports TLS 1.2 and 1.3").with_root_certificates(roots);
    builder.with_client_auth_cert(chain, private).map_err(|error| key.invalid(error))
}
