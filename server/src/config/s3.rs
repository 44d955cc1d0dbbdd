//! The options of an S3 bucket, and the rules for its endpoint.

use std::net::IpAddr;

use sprawl_io::archive::s3_layout::{S3Addressing, S3Layout, check_virtual_host};

use super::options::{OptionId, OptionSpec, option};
use super::{ConfigError, RawOptions};

pub(super) const OPTIONS: &[OptionSpec] = &[
    option(
        OptionId::S3Bucket,
        "s3-bucket",
        "SPRAWL_STORAGE_S3_BUCKET",
        "NAME",
        "Bucket for --storage-type s3; it must already exist",
    ),
    option(
        OptionId::S3Endpoint,
        "s3-endpoint",
        "MINIO_ENDPOINT",
        "URL",
        "URL of the S3 service, such as http://127.0.0.1:9000 [default: AWS_ENDPOINT_URL_S3, \
         AWS_ENDPOINT_URL, or Amazon S3]",
    ),
    option(
        OptionId::S3AccessKey,
        "s3-access-key",
        "MINIO_ACCESS_KEY",
        "KEY",
        "S3 access key [default: the AWS credential chain: AWS_ACCESS_KEY_ID, a profile, or the \
         instance role]",
    ),
    option(
        OptionId::S3SecretKey,
        "s3-secret-key",
        "MINIO_SECRET_KEY",
        "SECRET",
        "S3 secret key. Prefer the environment variable, which does not appear in the process list",
    ),
    option(
        OptionId::S3Region,
        "s3-region",
        "MINIO_REGION",
        "NAME",
        "Region of the bucket [default: AWS_REGION, AWS_DEFAULT_REGION, or us-east-1]",
    ),
    option(
        OptionId::S3Prefix,
        "s3-prefix",
        "SPRAWL_STORAGE_S3_PREFIX",
        "PATH",
        "Folder of the bucket that holds the archive, such as team/prod [default: none]",
    ),
    option(
        OptionId::S3Addressing,
        "s3-addressing",
        "SPRAWL_STORAGE_S3_ADDRESSING",
        "STYLE",
        "Place of the bucket in URLs: path, virtual (in the host name), or auto (path if an \
         endpoint is set) [default: auto]",
    ),
];

/// The ports that imply HTTPS.
const TLS_PORTS: [&str; 3] = ["443", "8443", "9443"];
/// The top-level domains of private networks.
const PRIVATE_DOMAINS: [&str; 5] = ["internal", "lan", "local", "localhost", "svc"];

impl RawOptions {
    /// Returns the addressing style and the key prefix.
    pub(super) fn s3_layout(&self) -> Result<S3Layout, ConfigError> {
        let text = |key| self.0.get(&key).map(|(_, text)| text.trim());
        let addressing = self.parsed(OptionId::S3Addressing, |style| match style.parse()? {
            S3Addressing::Virtual => {
                let host = text(OptionId::S3Endpoint).map(|url| host_and_port(url).0);
                let bucket = text(OptionId::S3Bucket).unwrap_or_default();
                check_virtual_host(bucket, host).map(|()| S3Addressing::Virtual)
            }
            other => Ok(other),
        })?;
        let prefix = self.parsed(OptionId::S3Prefix, str::parse)?.unwrap_or_default();
        Ok(S3Layout { addressing: addressing.unwrap_or_default(), prefix })
    }

    /// Warns about an endpoint without TLS, unless it is on loopback.
    pub(super) fn plain_s3_endpoint(&self) -> Option<String> {
        let (source, text) = self.0.get(&OptionId::S3Endpoint)?;
        let url = endpoint(text.trim()).ok().filter(|url| url.starts_with("http://"))?;
        let (host, _) = host_and_port(&url);
        (!is_loopback(host)).then(|| {
            format!("{source}: the archive is sent to {host} over plain HTTP; use https:// for TLS")
        })
    }
}

/// Parses an endpoint URL. The scheme defaults to HTTPS. A self-hosted store, such as `minio:9000`,
/// often has no TLS, so its scheme must be given, unless it is on loopback and defaults to HTTP.
pub(super) fn endpoint(text: &str) -> Result<String, &'static str> {
    let (host, port) = host_and_port(text);
    let is_plain = port.map_or_else(|| is_private(host), |port| !TLS_PORTS.contains(&port));
    let default = if is_plain { "http" } else { "https" };
    let (scheme, rest) = text.split_once("://").unwrap_or((default, text));
    if !matches!(scheme, "http" | "https") || host.is_empty() || rest.contains(char::is_whitespace)
    {
        return Err("must be a URL such as http://127.0.0.1:9000");
    }
    if is_plain && !text.contains("://") && !is_loopback(host) {
        return Err("must begin with https://, or with http:// to send the archive unencrypted");
    }
    Ok(format!("{scheme}://{rest}"))
}

/// Splits a URL whose scheme is optional. An IPv6 host is returned without brackets.
fn host_and_port(url: &str) -> (&str, Option<&str>) {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = rest.split(['/', '?']).next().unwrap_or_default();
    let address = authority.rsplit('@').next().unwrap_or_default();
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !address.ends_with(']') => (host, Some(port)),
        Some(_) | None => (address, None),
    };
    (host.trim_matches(['[', ']']), port)
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

fn is_private(host: &str) -> bool {
    match host.parse() {
        Ok(IpAddr::V4(ip)) => ip.is_loopback() || ip.is_private(),
        Ok(IpAddr::V6(ip)) => ip.is_loopback() || ip.is_unique_local(),
        Err(_) => host.trim_end_matches('.').rsplit_once('.').is_none_or(|(_, domain)| {
            PRIVATE_DOMAINS.iter().any(|private| private.eq_ignore_ascii_case(domain))
        }),
    }
}
