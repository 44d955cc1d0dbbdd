//! The HTTP clients for S3, with proxies and trusted certificates taken from the standard
//! environment variables.

use std::convert::Infallible;
use std::path::{Path, PathBuf};

use aws_sdk_s3::config::SharedHttpClient;
use reqwest::{NoProxy, Proxy};
use rustls::{ClientConfig, RootCertStore};

use super::s3_transport::http_client;
use crate::tls::{pem_roots, reloading_client_config, system_roots};

/// Certificates that are trusted in addition to the system's.
#[derive(Clone, Debug, Default)]
pub struct CaBundle {
    tls: Option<ClientConfig>,
}

/// The reason why a bundle cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{setting} names {path}, which {reason}")]
pub struct CaBundleError {
    setting: &'static str,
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
        path.map_or_else(|| Ok(Self::default()), |path| Self::load("AWS_CA_BUNDLE", path.into()))
    }

    /// Reads the file that `setting` names.
    pub(super) fn load(setting: &'static str, path: PathBuf) -> Result<Self, CaBundleError> {
        Ok(Self { tls: Some(reloading_client_config(move || Self::read(setting, &path))?) })
    }

    pub(super) fn tls_config(&self) -> ClientConfig {
        self.tls.clone().unwrap_or_else(|| {
            let Ok(config) = reloading_client_config(|| Ok::<_, Infallible>(system_roots()));
            config
        })
    }

    fn read(setting: &'static str, path: &Path) -> Result<RootCertStore, CaBundleError> {
        let error = |reason| CaBundleError { setting, path: path.display().to_string(), reason };
        let bytes = std::fs::read(path).map_err(|why| error(format!("cannot be read: {why}")))?;
        let text = String::from_utf8_lossy(&bytes);
        let blocks = text.split_inclusive("-----END CERTIFICATE-----");
        // Bundles often hold a few unusable certificates.
        let valid = blocks.filter_map(|block| pem_roots(block.trim_start_matches('\u{feff}')));
        let mut roots: RootCertStore = valid.flat_map(|store| store.roots).collect();
        if roots.is_empty() {
            return Err(error("holds no valid PEM certificate".to_owned()));
        }
        roots.extend(system_roots().roots);
        Ok(roots)
    }
}

/// The client for the bucket. It honours `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY`.
pub(super) fn bucket_client(tls: ClientConfig) -> SharedHttpClient {
    http_client(tls, |builder| builder)
}

/// The client for credentials. Only HTTPS requests use the proxy: the platform's credential
/// endpoints speak plain HTTP, and a proxy must neither see their responses nor answer for them.
pub(super) fn credentials_client(tls: ClientConfig) -> SharedHttpClient {
    let variable = |names: &[&str]| {
        let mut values = names.iter().filter_map(|name| std::env::var_os(name)?.into_string().ok());
        values.find(|value| !value.is_empty())
    };
    let proxy = variable(&["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"]);
    let proxy = proxy.map(|url| if url.contains("://") { url } else { format!("http://{url}") });
    let exceptions = variable(&["NO_PROXY", "no_proxy"]).unwrap_or_default();
    let proxy = proxy.and_then(|url| Proxy::https(url).ok());
    let proxy = proxy.map(|proxy| proxy.no_proxy(NoProxy::from_string(&exceptions)));
    http_client(tls, move |builder| match proxy.clone() {
        Some(proxy) => builder.no_proxy().proxy(proxy),
        None => builder.no_proxy(),
    })
}

/// Returns a client for the AWS SDK that takes nothing from the environment.
#[must_use]
pub fn direct_client(tls: ClientConfig) -> SharedHttpClient {
    http_client(tls, reqwest::ClientBuilder::no_proxy)
}
