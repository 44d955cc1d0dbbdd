//! The options of TLS and keys between nodes.

use std::path::PathBuf;

use sprawl_io::peer::PeerTlsMode;

use super::security_option;
use crate::config::options::{OptionId, OptionSpec, ValueKind};
use crate::config::{Config, ConfigError, RawOptions, path};

const KEY_FILE: OptionSpec = security_option(
    ValueKind::Path,
    ["cluster-key-file", "SPRAWL_CLUSTER_KEY_FILE"],
    "FILE",
    "File with one cluster key per line, in place of --cluster-key. The first key is used and all \
     are accepted. Reloaded when it changes [default: none]",
);
const CERT: OptionSpec = security_option(
    ValueKind::Path,
    ["peer-tls-cert", "SPRAWL_PEER_TLS_CERT"],
    "FILE",
    "PEM certificate chain for mutual TLS between nodes, which also needs a cluster key. Reloaded \
     when it changes [default: none]",
);
const KEY: OptionSpec = security_option(
    ValueKind::Path,
    ["peer-tls-key", "SPRAWL_PEER_TLS_KEY"],
    "FILE",
    "PEM private key of --peer-tls-cert",
);
const CA: OptionSpec = security_option(
    ValueKind::Path,
    ["peer-tls-ca", "SPRAWL_PEER_TLS_CA"],
    "FILE",
    "PEM certificates of the CAs that issue the certificates of nodes",
);
const MODE: OptionSpec = security_option(
    ValueKind::Text,
    ["peer-tls-mode", "SPRAWL_PEER_TLS_MODE"],
    "MODE",
    "Step of moving a running cluster to TLS: accept (TLS and plain connections), prefer (also \
     dial TLS) or required (only TLS) [default: required]",
);

pub(super) const OPTIONS: &[OptionSpec] = &[KEY_FILE, CERT, KEY, CA, MODE];

/// The validated options of TLS and keys between nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerSecurityConfig {
    /// The file of cluster keys.
    pub key_file: Option<PathBuf>,
    /// TLS between nodes; `None` turns it off.
    pub tls: Option<PeerTlsOptions>,
}

/// The files and the mode of TLS between nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerTlsOptions {
    /// The node's certificate chain.
    pub cert: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// The CAs of all nodes.
    pub ca: PathBuf,
    /// The connections that use TLS.
    pub mode: PeerTlsMode,
}

impl RawOptions {
    pub(super) fn validate_peer_security(&self, config: &mut Config) -> Result<(), ConfigError> {
        if config.in_memory {
            let why = "cannot be used with --storage-type memory, which runs a single node";
            return self.reject_peer_options(OPTIONS, why);
        }
        if self.0.contains_key(&OptionId::ClusterKey) {
            let why = "cannot be used with --cluster-key; put that key into the file";
            self.reject_peer_options(&[KEY_FILE], why)?;
        }
        let key_file = self.parsed(KEY_FILE.key, path)?;
        let tls = self.peer_tls()?;
        if key_file.is_none() && config.cluster_key.is_none() {
            let why = "requires --cluster-key-file or --cluster-key, which encrypts gossip and \
                 identifies the members of the cluster";
            self.reject_peer_options(&[CERT], why)?;
        }
        if tls.as_ref().is_some_and(|tls| tls.mode != PeerTlsMode::Required) {
            let warning = "connections between nodes may be unencrypted, and can then be read or \
                 altered despite client authentication; finish with --peer-tls-mode required";
            config.warnings.push(warning.to_owned());
        }
        config.security.peer = PeerSecurityConfig { key_file, tls };
        Ok(())
    }

    fn peer_tls(&self) -> Result<Option<PeerTlsOptions>, ConfigError> {
        let mode = self.parsed(MODE.key, mode)?.unwrap_or(PeerTlsMode::Required);
        let file = |option: OptionSpec| self.parsed(option.key, path);
        if let (Some(cert), Some(key), Some(ca)) = (file(CERT)?, file(KEY)?, file(CA)?) {
            return Ok(Some(PeerTlsOptions { cert, key, ca, mode }));
        }
        let why = "TLS between nodes requires --peer-tls-cert, --peer-tls-key and --peer-tls-ca";
        self.reject_peer_options(&[CERT, KEY, CA, MODE], why).map(|()| None)
    }

    /// Fails if any of `options` is set.
    fn reject_peer_options(&self, options: &[OptionSpec], why: &str) -> Result<(), ConfigError> {
        let given = options.iter().find_map(|option| self.0.get(&option.key));
        given.map_or(Ok(()), |(source, _)| Err(ConfigError::Value(source.clone(), why.to_owned())))
    }
}

fn mode(text: &str) -> Result<PeerTlsMode, &'static str> {
    match text.to_ascii_lowercase().as_str() {
        "accept" => Ok(PeerTlsMode::Accept),
        "prefer" => Ok(PeerTlsMode::Prefer),
        "required" => Ok(PeerTlsMode::Required),
        _ => Err("must be accept, prefer or required"),
    }
}
