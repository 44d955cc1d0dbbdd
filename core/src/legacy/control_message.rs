//! The positional form of a [`ControlMessage`], which feature level 10 sends.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::cluster::message::{
    ControlMessage, Heartbeat, HeartbeatResponse, JoinAttempt, JoinResponse, LogEnd, LogEnds,
    LogEndsQuery, ReplicaReport, SubscriptionPartitions,
};
use crate::cluster::metadata::Registration;
use crate::ids::{Boot, ChangeIndex, ClusterId, DiskId, EntryIndex, Epoch, PartitionId};
use crate::time::WallTime;

/// The bit of a heartbeat's send time that marks an unreachable sender. Release 0.3.0 echoes it in
/// its response.
const UNREACHABLE_BIT: u64 = 1 << 63;

impl Serialize for ControlMessage {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() {
            // This is the derived function, not the method of the trait.
            ControlMessage::serialize(self, to)
        } else {
            Positional::from(self.clone()).serialize(to)
        }
    }
}

impl<'de> Deserialize<'de> for ControlMessage {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if from.is_human_readable() {
            ControlMessage::deserialize(from)
        } else {
            Positional::deserialize(from).map(ControlMessage::from)
        }
    }
}

/// The order of the variants and of their fields is the format.
#[derive(Serialize, Deserialize)]
enum Positional {
    Heartbeat(u64, WallTime, ChangeIndex, bool),
    HeartbeatResponse(HeartbeatResponse),
    Join(Registration, Option<ClusterId>, Option<DiskId>),
    LogEndsQuery(LogEndsQuery),
    LogEnds(u64, Vec<(PartitionId, PositionalLogEnd)>),
    ReplicaReport(ReplicaReport),
    JoinResponse(DiskId, Boot, JoinResponse),
    StartsQuery(SubscriptionPartitions),
    StartsCommitted(SubscriptionPartitions),
    Shutdown,
    Rebalance,
    JoinWithHistory(Box<JoinAttempt>),
}

/// If the log has entries, an epoch of 0 means that it is unverified, and a commit index of 0 that
/// it is cold.
#[derive(Serialize, Deserialize)]
struct PositionalLogEnd {
    epoch: Epoch,
    last: EntryIndex,
    commit: EntryIndex,
    damaged: bool,
}

impl From<LogEnd> for PositionalLogEnd {
    fn from(end: LogEnd) -> Self {
        let commit = if end.is_cold { EntryIndex(0) } else { end.commit };
        Self { epoch: end.verified_epoch(), last: end.last, commit, damaged: end.damaged }
    }
}

impl From<PositionalLogEnd> for LogEnd {
    fn from(old: PositionalLogEnd) -> Self {
        let PositionalLogEnd { epoch, last, commit, damaged } = old;
        let is_unverified = last > EntryIndex(0) && epoch == Epoch(0);
        let is_cold = last > EntryIndex(0) && commit == EntryIndex(0);
        Self { epoch, last, commit, damaged, is_unverified, is_cold }
    }
}

impl From<ControlMessage> for Positional {
    fn from(message: ControlMessage) -> Self {
        match message {
            ControlMessage::Heartbeat(heartbeat) => {
                let Heartbeat { sent, wall, applied, is_full, is_unreachable } = heartbeat;
                let mark = if is_unreachable { UNREACHABLE_BIT } else { 0 };
                Self::Heartbeat(sent | mark, wall, applied, is_full)
            }
            ControlMessage::HeartbeatResponse(response) => Self::HeartbeatResponse(response),
            ControlMessage::Join(attempt) if attempt.history.runs().is_empty() => {
                Self::Join(attempt.registration, attempt.cluster, attempt.via)
            }
            ControlMessage::Join(attempt) => Self::JoinWithHistory(attempt),
            ControlMessage::LogEndsQuery(query) => Self::LogEndsQuery(query),
            ControlMessage::LogEnds(LogEnds { number, ends }) => {
                Self::LogEnds(number, ends.into_iter().map(|(id, end)| (id, end.into())).collect())
            }
            ControlMessage::ReplicaReport(report) => Self::ReplicaReport(report),
            ControlMessage::JoinResponse { disk, boot, response } => {
                Self::JoinResponse(disk, boot, response)
            }
            ControlMessage::StartsQuery(partitions) => Self::StartsQuery(partitions),
            ControlMessage::StartsCommitted(partitions) => Self::StartsCommitted(partitions),
            ControlMessage::Shutdown => Self::Shutdown,
            ControlMessage::Rebalance => Self::Rebalance,
        }
    }
}

impl From<Positional> for ControlMessage {
    fn from(old: Positional) -> Self {
        match old {
            Positional::Heartbeat(marked, wall, applied, is_full) => {
                let sent = marked & !UNREACHABLE_BIT;
                let is_unreachable = marked & UNREACHABLE_BIT != 0;
                Self::Heartbeat(Heartbeat { sent, wall, applied, is_full, is_unreachable })
            }
            Positional::HeartbeatResponse(response) => {
                let sent = response.sent & !UNREACHABLE_BIT;
                Self::HeartbeatResponse(HeartbeatResponse { sent, ..response })
            }
            Positional::Join(registration, cluster, via) => {
                JoinAttempt { cluster, via, ..JoinAttempt::first(registration) }.into_message()
            }
            Positional::JoinWithHistory(attempt) => Self::Join(attempt),
            Positional::LogEndsQuery(query) => Self::LogEndsQuery(query),
            Positional::LogEnds(number, ends) => {
                let ends = ends.into_iter().map(|(id, end)| (id, end.into())).collect();
                Self::LogEnds(LogEnds { number, ends })
            }
            Positional::ReplicaReport(report) => Self::ReplicaReport(report),
            Positional::JoinResponse(disk, boot, response) => {
                Self::JoinResponse { disk, boot, response }
            }
            Positional::StartsQuery(partitions) => Self::StartsQuery(partitions),
            Positional::StartsCommitted(partitions) => Self::StartsCommitted(partitions),
            Positional::Shutdown => Self::Shutdown,
            Positional::Rebalance => Self::Rebalance,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{self, tagged};

    #[test]
    fn states_of_a_log_end_are_zeros_only_at_level_10() {
        let message =
            |end| ControlMessage::LogEnds(LogEnds { number: 9, ends: vec![(PartitionId(1), end)] });
        let end = LogEnd {
            epoch: Epoch(2),
            last: EntryIndex(7),
            commit: EntryIndex(5),
            damaged: false,
            is_unverified: true,
            is_cold: true,
        };
        assert_eq!(tagged::decode(&tagged::encode(&message(end))), Ok(message(end)));

        let frame = wire::encode(&message(end));
        assert_eq!(frame, [1, 4, 9, 1, 1, 0, 7, 0, 0]);
        let zeroed = LogEnd { epoch: Epoch(0), commit: EntryIndex(0), ..end };
        assert_eq!(wire::decode(&frame), Ok(message(zeroed)));
    }
}
