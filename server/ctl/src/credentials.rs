//! The global options that secure a connection: the token, the trusted CAs and the client
//! certificate.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use rustls::{ClientConfig, RootCertStore};
use sprawl_io::tls::{self, TlsFiles, TlsMaterial};

use crate::trust::NodeVerifier;

const HEADING: &str = "Security options";
/// The id of `--key`.
const KEY_ID: &str = "client_key_path";

/// The credentials and trust settings of the client.
#[derive(Clone, Default, clap::Args)]
pub(crate) struct Credentials {
    /// The token to authenticate with. Prefer the variable, which is not in the process list
    #[arg(long = "token", global = true, value_name = "TOKEN", help_heading = HEADING)]
    #[arg(env = "SPRAWL_TOKEN", hide_env_values = true, allow_hyphen_values = true)]
    pub(crate) bearer_token: Option<String>,
    /// The CAs that sign the nodes' certificates, in PEM [default: those of the system]
    #[arg(long = "ca-cert", global = true, value_name = "FILE", help_heading = HEADING)]
    #[arg(env = "SPRAWL_CA_CERT", hide_env_values = true)]
    pub(crate) trusted_ca_path: Option<OsString>,
    /// The client certificate, in PEM
    #[arg(long = "cert", global = true, value_name = "FILE", help_heading = HEADING)]
    #[arg(env = "SPRAWL_CERT", hide_env_values = true)]
    pub(crate) client_cert_path: Option<OsString>,
    /// The private key of the client certificate, in PEM [default: in the file of --cert]
    #[arg(long = "key", alias = "cert-key", global = true, value_name = "FILE")]
    #[arg(env = "SPRAWL_KEY", hide_env_values = true, help_heading = HEADING)]
    pub(crate) client_key_path: Option<OsString>,
}

/// Returns the replacement of the global `--key` for a command whose `--key` is a message key.
pub(crate) fn renamed_key_option() -> clap::Arg {
    clap::Arg::new(KEY_ID)
        .long("cert-key")
        .value_name("FILE")
        .value_parser(clap::value_parser!(OsString))
        .help("The private key of the client certificate; the same as --key before the command")
        .help_heading(HEADING)
}

impl Credentials {
    /// Fails if an option is empty. Otherwise a variable that a script failed to set would make the
    /// command run with a profile's credentials, with none, or without TLS.
    pub(crate) fn check_none_is_empty(&self) -> anyhow::Result<()> {
        ensure!(
            self.token() != Some(""),
            "--token (SPRAWL_TOKEN) is empty; give a token, or unset it"
        );
        let files = [
            ("--ca-cert (SPRAWL_CA_CERT)", &self.trusted_ca_path),
            ("--cert (SPRAWL_CERT)", &self.client_cert_path),
            ("--key (SPRAWL_KEY)", &self.client_key_path),
        ];
        for (option, file) in files {
            let is_empty = file.as_ref().is_some_and(|file| file.is_empty());
            ensure!(!is_empty, "{option} is empty; name a file, or unset it");
        }
        Ok(())
    }

    /// Returns whether a TLS option is set, which makes `https` the default scheme.
    pub(crate) fn implies_tls(&self) -> bool {
        path(self.trusted_ca_path.as_ref()).or(path(self.client_cert_path.as_ref())).is_some()
    }

    /// Returns the token, without the white space that a file or a paste leaves around it.
    pub(crate) fn token(&self) -> Option<&str> {
        self.bearer_token.as_deref().map(str::trim)
    }

    /// Returns the headers of every request.
    pub(crate) fn headers(&self) -> anyhow::Result<HeaderMap> {
        let Some(token) = self.token() else { return Ok(HeaderMap::new()) };
        let mut value = HeaderValue::try_from(format!("Bearer {token}"))
            .context("the token contains a line break or another control character")?;
        value.set_sensitive(true);
        Ok(HeaderMap::from_iter([(AUTHORIZATION, value)]))
    }

    /// Builds the TLS configuration. The system's CAs are loaded only if `has_https_node`.
    pub(crate) fn tls_config(&self, has_https_node: bool) -> anyhow::Result<ClientConfig> {
        let builder = ClientConfig::builder_with_provider(tls::provider())
            .with_safe_default_protocol_versions()?;
        let builder = if let Some(file) = path(self.trusted_ca_path.as_ref()) {
            let verifier = NodeVerifier::new(tls::read_certificates(&file).context("--ca-cert")?)?;
            builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
        } else {
            let roots = if has_https_node { tls::system_roots() } else { RootCertStore::empty() };
            builder.with_root_certificates(roots)
        };
        Ok(match (path(self.client_cert_path.as_ref()), path(self.client_key_path.as_ref())) {
            (Some(cert), key) => {
                let files = TlsFiles { key: key.unwrap_or_else(|| cert.clone()), cert, ca: None };
                let material = TlsMaterial::load_client(&files).context("--cert and --key")?;
                builder.with_client_cert_resolver(material.resolver())
            }
            (None, Some(_)) => bail!("--key (SPRAWL_KEY) is the key of a certificate; add --cert"),
            (None, None) => builder.with_no_client_auth(),
        })
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

/// Returns the path of an option.
pub(crate) fn path(value: Option<&OsString>) -> Option<PathBuf> {
    value.map(PathBuf::from)
}
