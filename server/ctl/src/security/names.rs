//! Parses the names of nodes and clients, their hosts, and validity periods.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use rustls::pki_types::DnsName;
use sprawl_server_formats::duration;

/// Maximum length of a name, which is that of a common name in X.509.
const NAME_BYTES_MAX: usize = 64;
/// Minimum validity of a certificate.
const VALIDITY_MIN: Duration = Duration::from_secs(60);

/// A node as given on the command line.
#[derive(Clone, Debug)]
pub(super) struct NodeSpec {
    pub(super) name: String,
    /// The DNS names and IP addresses of the node. The first is advertised.
    pub(super) hosts: Vec<String>,
}

/// Parses `NAME[=HOST,...]`.
pub(super) fn node(text: &str) -> anyhow::Result<NodeSpec> {
    let (given, hosts) = match text.split_once('=') {
        Some((given, hosts)) => (given, hosts.split(',').map(host).collect::<Result<_, _>>()?),
        None => (text, Vec::new()),
    };
    Ok(NodeSpec { name: name(given)?, hosts })
}

/// Parses a name, which becomes a file name and the common name of a certificate.
pub(super) fn name(text: &str) -> anyhow::Result<String> {
    let text = text.trim();
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-@".contains(c);
    let starts_well = text.starts_with(|c: char| c.is_ascii_alphanumeric());
    if starts_well && text.len() <= NAME_BYTES_MAX && text.chars().all(is_allowed) {
        return Ok(text.to_owned());
    }
    Err(anyhow!(
        "a name starts with a letter or digit, and has at most {NAME_BYTES_MAX} letters, digits \
         and characters of . _ - @"
    ))
}

/// Parses the validity period of a certificate.
pub(super) fn validity(text: &str) -> anyhow::Result<Duration> {
    let period = duration::parse(text)?;
    ensure!(period >= VALIDITY_MIN, "must be at least 1m; write a unit, as in 90d");
    Ok(period)
}

fn host(text: &str) -> anyhow::Result<String> {
    let text = text.trim();
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    match bare.parse::<IpAddr>() {
        Ok(address) if !address.is_unspecified() => Ok(address.to_string()),
        Err(_) if DnsName::try_from(text).is_ok() => {
            Ok(text.trim_end_matches('.').to_ascii_lowercase())
        }
        Ok(_) | Err(_) => Err(anyhow!(
            "{text:?} is not a host; give the DNS name or IP address at which the node is \
             reached, without a port"
        )),
    }
}
