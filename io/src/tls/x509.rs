//! Extracts the names and the validity of an X.509 certificate.

use std::net::IpAddr;

use sprawl_core::time::WallTime;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

use crate::certificates::Validity;

/// The fields of a certificate that a node uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    /// The last common name of the subject, which is the most specific. Without one, the first URI,
    /// DNS name or email address among the alternative names.
    pub name: Option<String>,
    /// The DNS names and IP addresses among the alternative names.
    pub hosts: Vec<String>,
    /// The period in which the certificate is valid.
    pub validity: Validity,
}

impl CertificateInfo {
    /// Parses a certificate in DER, without verifying it. Returns `None` if it is malformed.
    #[must_use]
    pub fn of(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let extension = certificate.subject_alternative_name().ok()?;
        let alternatives = extension.as_ref().map_or(&[][..], |names| &names.value.general_names);
        let name = match certificate.subject().iter_common_name().last() {
            Some(common) => common.as_str().ok(),
            None => alternatives.iter().find_map(|name| match name {
                GeneralName::URI(name)
                | GeneralName::DNSName(name)
                | GeneralName::RFC822Name(name) => Some(*name),
                _ => None,
            }),
        };
        let name = name.filter(|name| !name.is_empty() && !name.contains(char::is_control));
        let period = certificate.validity();
        Some(Self {
            name: name.map(str::to_owned),
            hosts: alternatives.iter().filter_map(host).collect(),
            validity: Validity { from: wall(period.not_before), until: wall(period.not_after) },
        })
    }
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
            address.ok().map(|address| address.to_string())
        }
        _ => None,
    }
}

fn wall(time: ASN1Time) -> WallTime {
    WallTime(u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1_000))
}
