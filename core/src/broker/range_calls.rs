//! The commands that a shard's partitions send to other partitions of their topics.

use std::collections::{BTreeMap, VecDeque};

use super::command::{Command, PartitionCommand, RangeCommand};
use crate::cluster::metadata::Partition;
use crate::ids::{PartitionId, RequestId};
use crate::time::Time;

/// The range commands of one shard that have no response yet. A leader has at most one for its
/// transfer, and one for each barrier.
#[derive(Debug, Default)]
pub(crate) struct RangeCalls {
    /// Commands that the shard has yet to route.
    queued: VecDeque<(RequestId, PartitionCommand)>,
    /// `Prepare` commands with their times. Each waits for the publishes that were in the admission
    /// queue at that time (rule V6).
    preparing: VecDeque<(Time, RequestId, PartitionCommand)>,
    senders: BTreeMap<RequestId, PartitionId>,
    last: RequestId,
}

impl RangeCalls {
    /// Queues a command for partition number `to` of the sender's topic, and returns its id.
    pub(crate) fn push(
        &mut self,
        sender: &Partition,
        to: u32,
        command: RangeCommand,
        now: Time,
    ) -> RequestId {
        self.last = self.last.next();
        self.senders.insert(self.last, sender.id);
        let is_prepare = matches!(command, RangeCommand::Prepare(_));
        let topic = sender.topic.clone();
        let command = Command::Range(command);
        let command = PartitionCommand { topic, partition: to, of: None, command };
        if is_prepare {
            self.preparing.push_back((now, self.last, command));
        } else {
            self.queued.push_back((self.last, command));
        }
        self.last
    }

    /// Removes the next command to route. `is_admitted` says whether every publish that arrived by
    /// a given time has left the admission queue.
    pub(crate) fn pop(
        &mut self,
        is_admitted: impl FnOnce(Time) -> bool,
    ) -> Option<(RequestId, PartitionCommand)> {
        self.queued.pop_front().or_else(|| {
            let (_, id, command) = self.preparing.pop_front_if(|(at, ..)| is_admitted(*at))?;
            Some((id, command))
        })
    }

    /// Ends a call, and returns the partition that made it.
    pub(crate) fn finish(&mut self, id: RequestId) -> Option<PartitionId> {
        self.senders.remove(&id)
    }
}
