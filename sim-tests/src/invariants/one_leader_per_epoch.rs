//! OneLeaderPerEpoch: at most one machine acts as a partition's leader in each leader epoch.

use std::collections::BTreeMap;

use sprawl_core::broker::replication::message::ReplicaMessage;
use sprawl_core::ids::{Epoch, PartitionId};

use super::Findings;

/// Remembers which machine has sent leader messages in each epoch.
#[derive(Debug, Default)]
pub(crate) struct OneLeaderPerEpoch {
    leaders: BTreeMap<(PartitionId, Epoch), usize>,
}

impl OneLeaderPerEpoch {
    /// Checks a replication message that a machine sends.
    pub(crate) fn on_send(
        &mut self,
        machine: usize,
        partition: PartitionId,
        message: &ReplicaMessage,
        findings: &Findings,
    ) {
        use ReplicaMessage::{Append, Install, Match};
        let (Match { epoch, .. } | Append { epoch, .. } | Install { epoch, .. }) = message else {
            return;
        };
        let first = *self.leaders.entry((partition, *epoch)).or_insert(machine);
        if first != machine {
            let detail = format!(
                "partition {partition}: machines {first} and {machine} both lead epoch {epoch}"
            );
            findings.violated("OneLeaderPerEpoch", detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, P, violations_of};

    #[test]
    fn new_leader_must_use_a_new_epoch() {
        let mut leaders = OneLeaderPerEpoch::default();
        let mut send = |machine, partition, message| {
            violations_of(|findings| leaders.on_send(machine, partition, &message, findings))
        };
        let leads = |epoch| ReplicaMessage::Match { epoch, version: 1, round: 1, starts: vec![] };
        assert_eq!(send(0, P, leads(Epoch(1))), HOLDS);
        assert_eq!(send(1, P, ReplicaMessage::Unmatched { epoch: Epoch(1), round: 1 }), HOLDS);
        assert_eq!(send(1, PartitionId(2), leads(Epoch(1))), HOLDS);
        assert_eq!(send(1, P, leads(Epoch(2))), HOLDS);
        // The old leader has not yet learned that it was deposed.
        assert_eq!(send(0, P, leads(Epoch(1))), HOLDS);
        assert_eq!(send(0, P, leads(Epoch(2))), ["OneLeaderPerEpoch"]);
    }
}
