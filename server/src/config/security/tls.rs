//! The options of TLS for clients.

use sprawl_io::certificates::TlsFiles;
use sprawl_server_service::tls_options::ClientTlsOptions;

use super::security_option;
use crate::config::options::{OptionSpec, ValueKind};
use crate::config::{Config, ConfigError, RawOptions, path};

const CERT: OptionSpec = security_option(
    ValueKind::Path,
    ["tls-cert", "SPRAWL_TLS_CERT"],
    "FILE",
    "Certificate chain in PEM, which turns on TLS for clients; reloaded when it changes",
);
const KEY: OptionSpec = security_option(
    ValueKind::Path,
    ["tls-key", "SPRAWL_TLS_KEY"],
    "FILE",
    "Private key of --tls-cert, in PEM",
);
const CLIENT_CA: OptionSpec = security_option(
    ValueKind::Path,
    ["tls-client-ca", "SPRAWL_TLS_CLIENT_CA"],
    "FILE",
    "CAs of client certificates, in PEM, which turn on mutual TLS",
);
const CLIENT_AUTH: OptionSpec = security_option(
    ValueKind::Text,
    ["tls-client-auth", "SPRAWL_TLS_CLIENT_AUTH"],
    "required|optional",
    "Whether every client needs a certificate from --tls-client-ca [default: required]",
);
const MODE: OptionSpec = security_option(
    ValueKind::Text,
    ["tls-mode", "SPRAWL_TLS_MODE"],
    "required|optional",
    "Whether every client must use TLS; optional also serves plain HTTP on the same port \
     [default: required]",
);

pub(super) const OPTIONS: &[OptionSpec] = &[CERT, KEY, CLIENT_CA, CLIENT_AUTH, MODE];

/// Pairs of an option and another that it needs.
const DEPENDENCIES: [(OptionSpec, OptionSpec); 5] =
    [(CERT, KEY), (KEY, CERT), (CLIENT_CA, CERT), (MODE, CERT), (CLIENT_AUTH, CLIENT_CA)];

/// The validated options of TLS for clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientTlsConfig {
    /// The settings; `None` if TLS is off.
    pub options: Option<ClientTlsOptions>,
}

impl RawOptions {
    pub(super) fn validate_client_tls(&self, config: &mut Config) -> Result<(), ConfigError> {
        for (option, needed) in DEPENDENCIES {
            if !self.0.contains_key(&needed.key) {
                self.reject_tls_option(&option, &format!("requires --{}", needed.flag))?;
            }
        }
        let cert = self.parsed(CERT.key, path)?;
        let key = self.parsed(KEY.key, path)?;
        let Some((cert, key)) = cert.zip(key) else { return Ok(()) };
        let ca = self.parsed(CLIENT_CA.key, path)?;
        let requires_certificate =
            ca.is_some() && self.parsed(CLIENT_AUTH.key, is_required)?.unwrap_or(true);
        let allows_plain = self.parsed(MODE.key, is_required)? == Some(false);
        if allows_plain && requires_certificate {
            let why = "optional lets clients in without a certificate, so it requires \
                       --tls-client-auth optional";
            self.reject_tls_option(&MODE, why)?;
        }
        let files = TlsFiles { cert, key, ca };
        let options = ClientTlsOptions { files, requires_certificate, allows_plain };
        config.security.tls.options = Some(options);
        Ok(())
    }

    /// Fails with `why` if the option is set.
    fn reject_tls_option(&self, option: &OptionSpec, why: &str) -> Result<(), ConfigError> {
        let Some((source, _)) = self.0.get(&option.key) else { return Ok(()) };
        Err(ConfigError::Value(source.clone(), why.to_owned()))
    }
}

fn is_required(text: &str) -> Result<bool, &'static str> {
    match text.to_ascii_lowercase().as_str() {
        "required" => Ok(true),
        "optional" => Ok(false),
        _ => Err("must be required or optional"),
    }
}
