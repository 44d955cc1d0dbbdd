//! The positional form of a [`ControlMessage`], which feature level 10 sends.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::cluster::message::{
    ControlMessage, Heartbeat, HeartbeatResponse, JoinAttempt, JoinResponse, LogEnds, LogEndsQuery,
    ReplicaReport, SubscriptionPartitions,
};
use crate::cluster::metadata::Registration;
use crate::ids::{Boot, ChangeIndex, ClusterId, DiskId};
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
    LogEnds(LogEnds),
    ReplicaReport(ReplicaReport),
    JoinResponse(DiskId, Boot, JoinResponse),
    StartsQuery(SubscriptionPartitions),
    StartsCommitted(SubscriptionPartitions),
    Shutdown,
    Rebalance,
    JoinWithHistory(Box<JoinAttempt>),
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
            ControlMessage::LogEnds(ends) => Self::LogEnds(ends),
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
            Positional::LogEnds(ends) => Self::LogEnds(ends),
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
