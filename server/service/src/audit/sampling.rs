//! Limits the rate of recorded failures and denials, so that a client cannot flood the audit log.

use std::collections::BTreeMap;

use sprawl_core::ids::Source;

/// The maximum number of recorded failures and denials per window, from one client address.
const CLIENT_EVENTS_MAX: u32 = 100;
/// The maximum number of recorded failures and denials per window, from all clients.
const NODE_EVENTS_MAX: u32 = 1_000;

/// The failures and denials of the current window.
#[derive(Debug, Default)]
pub(super) struct Sampler {
    recorded: u32,
    by_client: BTreeMap<Source, u32>,
    suppressed: u64,
}

impl Sampler {
    /// Returns whether a client's event is recorded.
    pub(super) fn admit(&mut self, source: Source) -> bool {
        let own = self.by_client.get(&source).copied().unwrap_or(0);
        if own >= CLIENT_EVENTS_MAX || self.recorded >= NODE_EVENTS_MAX {
            self.suppressed += 1;
            return false;
        }
        self.recorded += 1;
        self.by_client.insert(source, own + 1);
        true
    }

    /// Starts a new window, and returns the number of events that the old one suppressed.
    pub(super) fn end_window(&mut self) -> u64 {
        std::mem::take(self).suppressed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_from_one_client_does_not_hide_another() {
        let mut sampler = Sampler::default();
        assert_eq!((0..5_000).filter(|_| sampler.admit(Source(1))).count(), 100);
        assert!(sampler.admit(Source(2)));
        assert_eq!(sampler.end_window(), 4_900);
        assert!(sampler.admit(Source(1)));
    }

    #[test]
    fn many_clients_share_the_limit_of_the_node() {
        let mut sampler = Sampler::default();
        assert_eq!((0..5_000).filter(|client| sampler.admit(Source(*client))).count(), 1_000);
        assert_eq!(sampler.by_client.len(), 1_000);
    }
}
