//! The state of the node's TLS certificates, and their health checks.

use sprawl_core::time::WallTime;
use sprawl_io::certificates::{CertificateStatus, Validity};
use sprawl_io::peer::PeerSecurity;
use sprawl_server_formats::duration::rfc3339;

use crate::Service;
use crate::cluster::health_code::HealthCode;

/// Maximum time before its expiry at which a certificate causes a warning, in milliseconds.
const WARNING_MILLIS_MAX: u64 = 30 * 86_400_000;

/// A problem with a certificate.
pub(crate) struct CertificateProblem {
    pub(crate) code: HealthCode,
    /// Whether new connections fail because of it.
    pub(crate) is_critical: bool,
    pub(crate) detail: String,
}

impl Service {
    /// Returns the state of each listener's certificate.
    pub fn certificates(&self) -> Vec<CertificateStatus> {
        self.0.security.certificates.iter().map(|source| source.status()).collect()
    }

    /// Returns the number of client connections so far by outcome, if the node has TLS.
    #[cfg(not(madsim))]
    pub fn tls_connection_counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        use sprawl_io::certificates::CertificateSource as _;

        let security = &self.0.security;
        let main = security.tls.iter().flat_map(|tls| tls.connection_counts());
        let named = security.certificates.iter().flat_map(|source| source.connection_counts());
        let mut totals = std::collections::BTreeMap::new();
        main.chain(named).for_each(|(outcome, count)| *totals.entry(outcome).or_default() += count);
        totals.into_iter()
    }

    /// Returns the keys and TLS between nodes, if the node has a cluster key.
    pub fn peer_security(&self) -> Option<&PeerSecurity> {
        self.0.security.peer.as_ref()
    }

    pub(crate) fn certificate_problems(&self) -> Vec<CertificateProblem> {
        self.certificates().iter().flat_map(|status| problems(status, self.now())).collect()
    }
}

fn problems(status: &CertificateStatus, now: WallTime) -> Vec<CertificateProblem> {
    let listener = status.listener;
    let warning = |code, detail| CertificateProblem { code, is_critical: false, detail };
    let is_valid = status.leaf.contains(now);
    let leaf = describe(status.leaf, now).map(|state| CertificateProblem {
        code: if is_valid {
            HealthCode::CertificateExpiring
        } else {
            HealthCode::CertificateInvalid
        },
        is_critical: !is_valid,
        detail: format!(
            "the certificate for {listener} connections {state}; replace its files, which needs no \
             restart"
        ),
    });
    // A bundle may still hold an old, unused CA, so this is never critical.
    let ca = status.ca.and_then(|ca| describe(ca, now)).map(|state| {
        let detail = format!("a CA for {listener} connections {state}; replace or remove it");
        warning(HealthCode::CaExpiring, detail)
    });
    let reload = status.problem.as_ref().map(|why| {
        let detail = format!(
            "the changed TLS files for {listener} connections are not in use; correct them before \
             the next restart: {why}"
        );
        warning(HealthCode::TlsReloadFailed, detail)
    });
    [leaf, ca, reload].into_iter().flatten().collect()
}

/// Describes a validity that needs attention. The warning covers at most the last fifth of the
/// period, so that short-lived certificates that are renewed on time never cause one.
fn describe(Validity { from, until }: Validity, now: WallTime) -> Option<String> {
    let notice = (until.0.saturating_sub(from.0) / 5).min(WARNING_MILLIS_MAX);
    if now > until {
        Some(format!("expired at {}", rfc3339(until)))
    } else if now < from {
        Some(format!("is not valid before {}", rfc3339(from)))
    } else {
        (until.0 - now.0 <= notice).then(|| format!("expires at {}", rfc3339(until)))
    }
}
