//! The text of a further listener: `[IP]:PORT?KEY=VALUE&...`.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use sprawl_io::certificates::TlsFiles;
use sprawl_server_kafka::UnknownMethod;
use sprawl_server_service::tls_options::ClientTlsOptions;

use super::Config;

/// The keys that [`tls`] reads.
pub(super) const TLS_KEYS: [&str; 5] = ["tls", "cert", "key", "client-ca", "client-auth"];

/// The reason why a list of Kafka or MQTT listeners is invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum ListenerError {
    #[error("at most {max} listeners are allowed")]
    TooMany { max: usize },
    #[error("write NAME://[IP]:PORT?KEY=VALUE&...")]
    MissingName,
    #[error("a name has 1 to {bytes_max} letters, digits, _ or -")]
    InvalidName { bytes_max: usize },
    #[error("{0} is the name of the listener of --kafka-port")]
    ReservedName(String),
    #[error("listener {0} is given twice")]
    DuplicateName(String),
    /// An error in the settings of a named listener.
    #[error("listener {name}: {cause}")]
    Named { name: String, cause: Box<ListenerError> },
    #[error("the bind address must be :PORT, IPv4:PORT or [IPv6]:PORT")]
    BindAddress,
    #[error("unknown key {key:?}; valid keys: {known}")]
    UnknownKey { key: String, known: String },
    #[error("{0} needs exactly one value")]
    NotOneValue(String),
    #[error("advertise {0}")]
    Advertise(&'static str),
    #[error("{0}")]
    Tls(&'static str),
    #[error(transparent)]
    Authentication(UnknownMethod),
    #[error("auth=certificate requires TLS with a client CA")]
    NoClientCa,
}

/// Returns the bind address and the values. Only the `known` keys are allowed.
pub(super) fn parse<'a>(
    text: &'a str,
    known: &[&str],
    config: &Config,
) -> Result<(SocketAddr, BTreeMap<&'a str, &'a str>), ListenerError> {
    let (bind, query) = text.split_once('?').unwrap_or((text, ""));
    let bind = match bind.strip_prefix(':') {
        Some(port) => port.parse().ok().map(|port| SocketAddr::new(config.http.ip(), port)),
        None => bind.parse().ok(),
    };
    let bind = bind.ok_or(ListenerError::BindAddress)?;
    let mut keys = BTreeMap::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        if !known.contains(&key) {
            return Err(ListenerError::UnknownKey { key: key.to_owned(), known: known.join(", ") });
        }
        if value.is_empty() || keys.insert(key, value).is_some() {
            return Err(ListenerError::NotOneValue(key.to_owned()));
        }
    }
    Ok((bind, keys))
}

/// Returns the TLS settings of a listener, which are the node's unless its keys say otherwise.
pub(super) fn tls(
    keys: &BTreeMap<&str, &str>,
    node: Option<&ClientTlsOptions>,
) -> Result<Option<ClientTlsOptions>, &'static str> {
    let [mode, cert, key, ca, client_auth] = TLS_KEYS.map(|key| keys.get(key).copied());
    let requires_certificate = match client_auth {
        None => ca.is_some(),
        Some(_) if ca.is_none() => return Err("client-auth requires client-ca"),
        Some("required") => true,
        Some("optional") => false,
        Some(_) => return Err("client-auth must be required or optional"),
    };
    match (mode, cert, key) {
        (None, Some(cert), Some(key)) => {
            let files = TlsFiles { cert: cert.into(), key: key.into(), ca: ca.map(Into::into) };
            Ok(Some(ClientTlsOptions { files, requires_certificate, allows_plain: false }))
        }
        (_, None, None) if ca.is_some() => Err("client-ca requires cert and key"),
        (Some("off"), None, None) => Ok(None),
        (Some("node"), None, None) if node.is_none() => Err("tls=node requires --tls-cert"),
        (None | Some("node"), None, None) => Ok(node.cloned()),
        (Some(_), ..) => Err("tls must be node or off, and excludes cert and key"),
        (None, ..) => Err("cert and key require each other"),
    }
}
