//! Gossip counters. They feed metrics and affect no decision.

/// The reason why an incoming message or update was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DropReason {
    /// The message exceeds the size limit.
    TooLong,
    /// The message uses another gossip version.
    Version,
    /// The message cannot be decoded or has out-of-range values.
    Malformed,
    /// The message has no HMAC although this node has a cluster key, or is not encrypted although
    /// this node requires TLS.
    Unsealed,
    /// The message has an HMAC or is encrypted, but this node has no cluster key.
    Sealed,
    /// The HMAC or the encryption matches none of this node's cluster keys.
    Forged,
    /// The sender belongs to another cluster.
    Foreign,
    /// The sender was retired.
    Retired,
    /// The sender has this node's disk id.
    Own,
    /// The probe is for another node, which previously had this address.
    Misdirected,
    /// The response matches no pending request.
    Late,
    /// The update is about a new member, and the member table is full.
    Full,
}

impl DropReason {
    /// All reasons with their metric labels.
    pub const ALL: [(Self, &'static str); 12] = [
        (Self::TooLong, "too_long"),
        (Self::Version, "version"),
        (Self::Malformed, "malformed"),
        (Self::Unsealed, "unsealed"),
        (Self::Sealed, "sealed"),
        (Self::Forged, "forged"),
        (Self::Foreign, "foreign"),
        (Self::Retired, "retired"),
        (Self::Own, "own"),
        (Self::Misdirected, "misdirected"),
        (Self::Late, "late"),
        (Self::Full, "full"),
    ];
}

/// Gossip counters since the process started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct GossipCounters {
    /// Datagrams received.
    pub datagrams_in: u64,
    /// Bytes received in datagrams.
    pub bytes_in: u64,
    /// Datagrams sent.
    pub datagrams_out: u64,
    /// Bytes sent in datagrams.
    pub bytes_out: u64,
    /// Exchanges (gossip requests over a stream) that this node started.
    pub exchanges: u64,
    /// Exchanges that got no response.
    pub exchanges_failed: u64,
    /// Probes started.
    pub probes: u64,
    /// Probes that got no response.
    pub probes_failed: u64,
    /// Probes that succeeded only over a stream, which suggests that datagrams are blocked.
    pub probes_by_stream: u64,
    /// Suspicions opened on this node, by its own probe or by an update.
    pub suspicions: u64,
    /// Updates about this node that it refuted by raising its incarnation.
    pub refutations: u64,
    /// Members that this node declared failed.
    pub failures_declared: u64,
    /// Stalls of this process that were long enough to extend probe and suspicion timeouts.
    pub late_wakes: u64,
    /// Dropped messages by reason, in the order of [`DropReason::ALL`].
    pub dropped: [u64; 12],
}

impl GossipCounters {
    /// Returns the number of messages dropped for this reason.
    #[must_use]
    pub fn dropped(&self, reason: DropReason) -> u64 {
        self.dropped[reason as usize]
    }

    pub(super) fn record_drop(&mut self, reason: DropReason) {
        self.dropped[reason as usize] += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_drop_reason_has_its_own_counter() {
        let mut counters = GossipCounters::default();
        for (at, (reason, _)) in DropReason::ALL.into_iter().enumerate() {
            counters.record_drop(reason);
            assert_eq!((reason as usize, counters.dropped(reason)), (at, 1));
        }
    }
}
