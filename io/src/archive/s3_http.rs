//! The HTTP clients for S3, with proxies and trusted certificates taken from the standard
//! environment variables.

use std::path::Path;

use aws_sdk_s3::config::SharedHttpClient;
use aws_smithy_http_client::proxy::ProxyConfig;
use aws_smithy_http_client::tls::rustls_provider::CryptoMode;
use aws_smithy_http_client::tls::{Provider, TlsContext, TrustStore};
use aws_smithy_http_client::{Builder, Connector};

/// Certificates that are trusted in addition to the system's.
#[derive(Clone, Debug, Default)]
pub struct CaBundle {
    pem: String,
}

/// The reason why `AWS_CA_BUNDLE` cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("AWS_CA_BUNDLE names {path}, which {reason}")]
pub struct CaBundleError {
    path: String,
    reason: String,
}

impl CaBundle {
    /// Reads the file that `AWS_CA_BUNDLE` names. The bundle is empty if the variable is not set.
    ///
    /// # Errors
    ///
    /// The file cannot be read, or holds no certificate.
    pub fn from_env() -> Result<Self, CaBundleError> {
        let path = std::env::var_os("AWS_CA_BUNDLE").filter(|path| !path.is_empty());
        path.map_or_else(|| Ok(Self::default()), |path| Self::read(Path::new(&path)))
    }

    fn read(path: &Path) -> Result<Self, CaBundleError> {
        let error = |reason| CaBundleError { path: path.display().to_string(), reason };
        let bytes = std::fs::read(path).map_err(|why| error(format!("cannot be read: {why}")))?;
        // The SDK panics on a certificate that rustls rejects, so only valid ones are passed on.
        let is_valid = |block: &&str| crate::tls::pem_roots(block).is_some();
        let text = String::from_utf8_lossy(&bytes);
        let blocks = text.split_inclusive("-----END CERTIFICATE-----");
        let blocks = blocks.map(|block| block.trim_start_matches('\u{feff}'));
        let pem = blocks.filter(is_valid).collect::<Vec<_>>().join("\n");
        if pem.is_empty() {
            return Err(error("holds no valid PEM certificate".to_owned()));
        }
        Ok(Self { pem })
    }
}

/// The client for the bucket. It honours `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY`.
pub(super) fn bucket_client(bundle: &CaBundle) -> SharedHttpClient {
    client(bundle, ProxyConfig::from_env())
}

/// The client for credentials. Only HTTPS requests use the proxy: the platform's credential
/// endpoints speak plain HTTP, and a proxy must neither see their responses nor answer for them.
pub(super) fn credentials_client(bundle: &CaBundle) -> SharedHttpClient {
    let variable = |names: &[&str]| {
        let mut values = names.iter().filter_map(|name| std::env::var_os(name)?.into_string().ok());
        values.find(|value| !value.is_empty())
    };
    let proxy = variable(&["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"]);
    let proxy = proxy.map(|url| if url.contains("://") { url } else { format!("http://{url}") });
    let exceptions = variable(&["NO_PROXY", "no_proxy"]).unwrap_or_default();
    let proxy = proxy.and_then(|url| ProxyConfig::https(url).ok());
    client(bundle, proxy.map_or_else(ProxyConfig::disabled, |proxy| proxy.no_proxy(exceptions)))
}

fn client(bundle: &CaBundle, proxy: ProxyConfig) -> SharedHttpClient {
    let trusted = TrustStore::default().with_pem_certificate(bundle.pem.as_bytes());
    let tls = TlsContext::builder().with_trust_store(trusted).build().expect("a trust store");
    Builder::new().build_with_connector_fn(move |settings, components| {
        let mut builder = Connector::builder().proxy_config(proxy.clone());
        builder.set_connector_settings(settings.cloned());
        builder.set_sleep_impl(components.and_then(|components| components.sleep_impl()));
        builder.tls_provider(Provider::Rustls(CryptoMode::Ring)).tls_context(tls.clone()).build()
    })
}
