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
    pub(crate) fn tells(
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
            let detail =
                format!("partition {partition}: machines {first} and {machine} both lead epoch {epoch}");
            findings.violated("OneLeaderPerEpoch", detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::samples::{HOLDS, P, broken};

    #[test]
    fn whoever_leads_next_does_so_in_another_epoch() {
        let mut leaders = OneLeaderPerEpoch::default();
        let mut tells = |machine, partition, message| {
            broken(|findings| leaders.tells(machine, partition, &message, findings))
        };
        let leads = |epoch| ReplicaMessage::Match { epoch, version: 1, round: 1, starts: vec![] };
        assert_eq!(tells(0, P, leads(Epoch(1))), HOLDS);
        assert_eq!(tells(1, P, ReplicaMessage::Unmatched { epoch: Epoch(1), round: 1 }), HOLDS);
        assert_eq!(tells(1, PartitionId(2), leads(Epoch(1))), HOLDS);
        assert_eq!(tells(1, P, leads(Epoch(2))), HOLDS);
        // The old leader has not yet learned that it was deposed.
        assert_eq!(tells(0, P, leads(Epoch(1))), HOLDS);
        assert_eq!(tells(0, P, leads(Epoch(2))), ["OneLeaderPerEpoch"]);
    }
}
