//! Parses IP addresses, host names and seeds in options. An IPv6 address may be in brackets.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use sprawl_core::cluster::bootstrap::SEEDS_MAX;

use super::value_error::ValueError;

/// The maximum length of a DNS name.
const HOST_BYTES_MAX: usize = 253;

pub(super) fn ip(text: &str) -> Result<IpAddr, &'static str> {
    if text.eq_ignore_ascii_case("localhost") {
        return Ok(Ipv4Addr::LOCALHOST.into());
    }
    let address = bracketed(text).unwrap_or(text).parse();
    address.map_err(|_| "must be an IP address such as 127.0.0.1 or ::, without a port")
}

/// Parses an IP address or a host name; the result has no brackets.
pub(super) fn host(text: &str) -> Result<String, &'static str> {
    let host = bracketed(text).unwrap_or(text);
    let is_name = host.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c));
    if host.is_empty() || !(is_name || host.parse::<Ipv6Addr>().is_ok()) {
        return Err("must be an IP address or a host name, without a port");
    }
    Ok(host.to_owned())
}

/// Parses `host` or `host:port` as an address to which clients connect.
pub(super) fn reachable(text: &str) -> Result<(String, Option<u16>), &'static str> {
    let with_port = || seed(text).ok().map(|(host, port)| (host, Some(port)));
    let parsed = host(text).ok().map(|host| (host, None)).or_else(with_port);
    let parsed = parsed.filter(|(host, _)| host.len() <= HOST_BYTES_MAX);
    let (host, port) = parsed.ok_or("must be HOST, HOST:PORT or [IPv6]:PORT")?;
    if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        return Err("must be an address that clients can reach");
    }
    Ok((host, port))
}

/// Parses `host:port` entries that are separated by commas or white space.
pub(super) fn seeds(text: &str) -> Result<Vec<(String, u16)>, ValueError> {
    let all = text.split(|c: char| c == ',' || c.is_whitespace());
    let all: Vec<&str> = all.filter(|seed| !seed.is_empty()).collect();
    if all.len() > SEEDS_MAX {
        return Err(ValueError::TooMany { max: SEEDS_MAX, items: "seeds" });
    }
    all.into_iter().map(seed).collect()
}

fn seed(text: &str) -> Result<(String, u16), ValueError> {
    let wrong = || ValueError::Seed(super::printable(text));
    let (host_part, port) = text.rsplit_once(':').ok_or_else(wrong)?;
    let port = port.parse().ok().filter(|port| *port != 0).ok_or_else(wrong)?;
    // Without brackets, the last group of an IPv6 address could be mistaken for the port.
    if host_part.contains(':') && bracketed(host_part).is_none() {
        return Err(wrong());
    }
    Ok((host(host_part).map_err(|_| wrong())?, port))
}

fn bracketed(text: &str) -> Option<&str> {
    text.strip_prefix('[')?.strip_suffix(']')
}
