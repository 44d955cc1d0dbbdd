//! The proxies that may report a client's address.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::ops::RangeInclusive;

use http::HeaderMap;
use ipnet::IpNet;

/// The networks of trusted proxies, and the ports on which they use the PROXY protocol. By default,
/// no proxy is trusted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustedProxies {
    networks: Vec<RangeInclusive<IpAddr>>,
    ports: Vec<u16>,
}

/// An invalid setting of [`TrustedProxies`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProxyError {
    /// An entry is not an address or a network.
    #[error("{0:?} is not an IP address or a network such as 10.0.0.0/24")]
    Network(String),
    /// An entry is not a port.
    #[error("{0:?} is not a port from 1 to 65535")]
    Port(String),
    /// There are ports, but no proxies.
    #[error("the PROXY protocol needs --trusted-proxies")]
    NoProxies,
    /// A port has no listener.
    #[error("the node has no listener for clients on port {0}")]
    NoListener(u16),
}

impl TrustedProxies {
    /// Parses a comma-separated list of addresses and networks.
    ///
    /// # Errors
    ///
    /// Fails if an entry is invalid.
    pub fn parse(networks: &str) -> Result<Self, ProxyError> {
        let network = |text: &str| parse_network(text).ok_or(ProxyError::Network(text.to_owned()));
        let networks = entries(networks).map(network).collect::<Result<Vec<_>, _>>()?;
        Ok(Self { networks, ports: Vec::new() })
    }

    /// Turns the PROXY protocol on for a comma-separated list of ports.
    ///
    /// # Errors
    ///
    /// Fails if an entry is not one of the `listening` ports, or if no proxy is trusted.
    pub fn with_proxy_protocol(
        mut self,
        ports: &str,
        listening: &[u16],
    ) -> Result<Self, ProxyError> {
        for text in entries(ports) {
            let port = text.parse::<NonZeroU16>().map_err(|_| ProxyError::Port(text.to_owned()))?;
            if self.networks.is_empty() {
                return Err(ProxyError::NoProxies);
            }
            if !listening.contains(&port.get()) {
                return Err(ProxyError::NoListener(port.get()));
            }
            self.ports.push(port.get());
        }
        Ok(self)
    }

    /// Returns whether a connection from `peer` to `port` must start with a PROXY header. It is
    /// never optional: behind a proxy that sends none, a client could send its own.
    pub fn expects_header(&self, peer: IpAddr, port: u16) -> bool {
        self.ports.contains(&port) && self.trusts(peer)
    }

    /// Returns the client that `X-Forwarded-For` names, if `sender` is trusted.
    ///
    /// Each proxy appends the address that it saw. The last untrusted entry is thus the client,
    /// which may have made up all entries before it.
    pub(crate) fn forwarded_for(&self, sender: IpAddr, headers: &HeaderMap) -> Option<IpAddr> {
        if !self.trusts(sender) {
            return None;
        }
        // Split as bytes, so that a client's invalid text cannot hide the proxy's entry.
        let lines = headers.get_all("x-forwarded-for").into_iter().rev();
        let hops = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
        let mut client = None;
        for hop in hops.map_while(parse_hop) {
            client = Some(hop);
            if !self.trusts(hop) {
                break;
            }
        }
        client
    }

    pub(crate) fn trusts(&self, address: IpAddr) -> bool {
        self.networks.iter().any(|network| network.contains(&address.to_canonical()))
    }
}

/// Parses an IP address, or a network in CIDR notation, as the range of its addresses.
pub fn parse_network(text: &str) -> Option<RangeInclusive<IpAddr>> {
    let single = || text.parse::<IpAddr>().ok().map(IpNet::from);
    let network = text.parse::<IpNet>().ok().or_else(single)?;
    let first = network.network();
    let last = network.broadcast();
    let is_v4 = first.to_canonical().is_ipv4();
    Some(if is_v4 { first.to_canonical()..=last.to_canonical() } else { first..=last })
}

fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|entry| !entry.is_empty())
}

/// Parses an address, to which some proxies add the port.
fn parse_hop(bytes: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(bytes).ok()?.trim();
    let with_port = || text.parse::<SocketAddr>().ok().map(|address| address.ip());
    text.trim_matches(['[', ']']).parse().ok().or_else(with_port)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn client_is_the_last_address_that_is_not_a_proxy() {
        let proxies = TrustedProxies::parse("10.0.0.0/24, fd00::1").expect("valid");
        for (sender, lines, client) in [
            ("10.0.1.1", "192.0.2.1", ""),
            ("10.0.0.1", "192.0.2.9, 192.0.2.1, 10.0.0.2", "192.0.2.1"),
            ("::ffff:10.0.0.1", "192.0.2.9\n192.0.2.1:80", "192.0.2.1"),
            ("fd00::1", "é, [2001:db8::1]:80", "2001:db8::1"),
            ("10.0.0.1", "10.0.0.3, 10.0.0.2", "10.0.0.3"),
            ("10.0.0.1", "192.0.2.9, unknown", ""),
        ] {
            let mut headers = HeaderMap::new();
            for line in lines.lines() {
                let value = HeaderValue::from_bytes(line.as_bytes()).expect("a header value");
                headers.append("x-forwarded-for", value);
            }
            let found = proxies.forwarded_for(sender.parse().expect("an address"), &headers);
            assert_eq!(found, client.parse::<IpAddr>().ok(), "{sender} {lines}");
        }
    }

    #[test]
    fn invalid_settings_are_rejected() {
        let parse = |networks: &str, ports: &str| {
            TrustedProxies::parse(networks).and_then(|all| all.with_proxy_protocol(ports, &[80]))
        };
        assert_eq!(parse("", ""), Ok(TrustedProxies::default()));
        assert_eq!(parse("10.0.0.0/33", ""), Err(ProxyError::Network("10.0.0.0/33".to_owned())));
        assert_eq!(parse("::1", "0"), Err(ProxyError::Port("0".to_owned())));
        assert_eq!(parse("", "80"), Err(ProxyError::NoProxies));
        assert_eq!(parse("::1", "80,81"), Err(ProxyError::NoListener(81)));
    }
}
