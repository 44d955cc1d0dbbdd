//! Decides which refused clients get a log line, so that a flood hides no other cause.

use std::collections::BTreeMap;
use std::net::IpAddr;

/// The number of addresses that get a line in one window, for each protocol and reason.
const LINES_MAX: usize = 5;
/// The number of addresses among which a summary finds the most frequent.
const ADDRESSES_MAX: usize = 1_024;

/// The reason why a client was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refusal {
    /// Its credential is wrong, or cannot be verified at present.
    Authentication,
    /// It sent no usable credential.
    NoCredential,
    /// It has too many connections.
    Limit,
    /// Its TLS handshake failed, or it did not use TLS.
    Tls,
    /// A proxy sent no valid PROXY header.
    Proxy,
    /// It broke the rules of the listener's protocol.
    Protocol,
    /// It is a web page of an origin that is not allowed, or it used an unknown host name.
    Origin,
    /// Its MQTT session could not be opened.
    Session,
}

impl Refusal {
    /// Returns the name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Authentication => "authentication",
            Self::NoCredential => "no_credential",
            Self::Limit => "limit",
            Self::Tls => "tls",
            Self::Proxy => "proxy",
            Self::Protocol => "protocol",
            Self::Origin => "origin",
            Self::Session => "session",
        }
    }
}

/// The name of a protocol, and a reason.
type Cause = (&'static str, Refusal);

/// The refusals since the start, and those of the current window.
#[derive(Debug, Default)]
pub(crate) struct RefusalLog {
    pub(crate) totals: BTreeMap<Cause, u64>,
    window: BTreeMap<Cause, Window>,
}

#[derive(Debug, Default)]
struct Window {
    unlogged: u64,
    by_address: BTreeMap<IpAddr, u64>,
}

impl RefusalLog {
    /// Counts a refusal, and returns whether it gets a line.
    pub(crate) fn record(&mut self, cause: Cause, address: IpAddr) -> bool {
        *self.totals.entry(cause).or_default() += 1;
        let Window { unlogged, by_address } = self.window.entry(cause).or_default();
        let is_new = !by_address.contains_key(&address);
        let gets_line = is_new && by_address.len() < LINES_MAX;
        if !is_new || by_address.len() < ADDRESSES_MAX {
            *by_address.entry(address).or_default() += 1;
        }
        *unlogged += u64::from(!gets_line);
        gets_line
    }

    /// Starts a new window. Returns the number of refusals without a line, and the most frequent
    /// address, of each cause that has any.
    pub(crate) fn end_window(&mut self) -> Vec<(Cause, u64, IpAddr)> {
        let summaries = std::mem::take(&mut self.window).into_iter().filter_map(|(cause, seen)| {
            let (address, _) = seen.by_address.into_iter().max_by_key(|(_, count)| *count)?;
            (seen.unlogged > 0).then_some((cause, seen.unlogged, address))
        });
        summaries.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_is_summarized_and_hides_no_other_cause() {
        let mut log = RefusalLog::default();
        let cause = ("mqtt", Refusal::Authentication);
        let address = |number: u32| IpAddr::from(number.to_be_bytes());
        assert_eq!((0..100).filter(|_| log.record(cause, address(7))).count(), 1);
        assert_eq!((0..5_000).filter(|one| log.record(cause, address(*one))).count(), 4);
        assert_eq!(log.window[&cause].by_address.len(), ADDRESSES_MAX);
        assert!(log.record(("mqtt", Refusal::Tls), address(7)));
        assert_eq!(log.end_window(), [(cause, 5_095, address(7))]);
        assert!(log.record(cause, address(7)));
        assert_eq!(log.totals[&cause], 5_101);
    }
}
