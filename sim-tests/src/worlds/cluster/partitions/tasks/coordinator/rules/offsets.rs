//! FetchedOffsetIsCurrent, by a model of a group's offsets and of its open transactions.
//!
//! A call without a reply may or may not have taken effect, so the model keeps every state that is
//! still possible. Each reply must agree with one of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sprawl_core::broker::log::{CommittedOffset, MarkerKind, TransactionMarker};
use sprawl_core::ids::{KafkaProducer, Offset, PartitionId};
use sprawl_core::tasks::groups::{
    GroupAction, GroupReply, OffsetsAction, OffsetsError, OffsetsReply, PendingOffset,
};

use super::calls::GroupCall;
use super::{Cluster, Verdict, blame};
use crate::limits::Limit;

pub(crate) struct OffsetsModel(BTreeSet<Offsets>);

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Offsets {
    committed: BTreeMap<PartitionId, u64>,
    /// The offsets of open transactions, in the order in which they were sent.
    pending: Vec<Pending>,
    /// The number of each producer id's latest transaction.
    numbers: BTreeMap<u64, u64>,
    open: BTreeSet<KafkaProducer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Pending {
    producer: u64,
    partition: PartitionId,
    offset: u64,
}

/// Returns the commit of an offset, with the metadata that all clients give it.
pub(crate) fn committed_offset(offset: u64) -> CommittedOffset {
    let leader_epoch = (offset > 4).then_some(1);
    CommittedOffset { offset: Offset(offset), metadata: "m".repeat(offset as usize), leader_epoch }
}

impl OffsetsModel {
    /// Checks the calls of a group, and returns the states in which they may have left it.
    pub(crate) fn after(calls: &[GroupCall], cluster: &Cluster) -> Result<Self, String> {
        let mut states = BTreeSet::from([Offsets::default()]);
        for call in calls.iter().filter(|call| !call.is_refused()) {
            let mut next: BTreeSet<Offsets> = match &call.action {
                GroupAction::Marker(marker) => {
                    states.iter().flat_map(|it| it.after_marker(marker, call)).collect()
                }
                GroupAction::Offsets(request) => states
                    .iter()
                    .filter_map(|it| it.after_request(&request.action, call, cluster))
                    .collect(),
                _ => continue,
            };
            if call.reply.is_none() {
                next.append(&mut states);
            }
            if next.is_empty() {
                cluster.log(|| format!("rules: the offsets are one of {states:?}"));
                return Err(blame(
                    call,
                    "the reply contradicts the earlier commits and markers",
                    cluster,
                ));
            }
            states = next;
        }
        Ok(Self(states))
    }

    pub(crate) fn check_cursor(
        &self,
        partition: PartitionId,
        found: Option<&CommittedOffset>,
    ) -> Verdict {
        if self.0.iter().any(|state| state.has(partition, found)) {
            return Ok(());
        }
        let found = found.map_or("no offset".to_owned(), |it| format!("offset {}", it.offset));
        Err(format!("the cursor of partition {partition} has {found}, not the last commit"))
    }
}

impl Offsets {
    /// Returns `None` if the reply is impossible in this state.
    fn after_request(
        &self,
        action: &OffsetsAction,
        call: &GroupCall,
        cluster: &Cluster,
    ) -> Option<Self> {
        let mut next = self.clone();
        let reply = match &call.reply {
            Some(GroupReply::Offsets(reply)) => reply,
            Some(_) => return None,
            None => &OffsetsReply::Stored,
        };
        match (action, reply) {
            // The rules of the members judge these.
            (_, OffsetsReply::Rejected(OffsetsError::Member(_) | OffsetsError::TopicConsumed)) => {}
            (OffsetsAction::Commit { producer: Some(producer), .. }, OffsetsReply::Rejected(_)) => {
                return (!self.open.contains(producer)).then_some(next);
            }
            (
                OffsetsAction::Commit { producer: Some(producer), offsets, .. },
                OffsetsReply::Stored,
            ) => {
                let producer = self.open.get(producer)?.id;
                cluster.count("offset of a transaction");
                for (partition, commit) in offsets {
                    next.pending.retain(|it| (it.producer, it.partition) != (producer, *partition));
                    next.pending.push(Pending {
                        producer,
                        partition: *partition,
                        offset: commit.offset.0,
                    });
                }
            }
            (OffsetsAction::Commit { offsets, .. }, OffsetsReply::Stored) => {
                for (partition, commit) in offsets {
                    next.committed.insert(*partition, commit.offset.0);
                    next.pending.retain(|it| it.partition != *partition);
                }
            }
            (OffsetsAction::Delete(partitions), OffsetsReply::Stored) => {
                next.committed.retain(|partition, _| !partitions.contains(partition));
                next.pending.retain(|it| !partitions.contains(&it.partition));
            }
            (OffsetsAction::Read(partitions), OffsetsReply::Pending(found)) => {
                cluster.count("offset read");
                let agrees = partitions.len() == found.len()
                    && partitions.iter().zip(found).all(|(id, found)| self.agrees(*id, found));
                return (agrees && !call.may_be_stale()).then_some(next);
            }
            (OffsetsAction::Forget { .. }, OffsetsReply::Stored) => {}
            _ => return None,
        }
        Some(next)
    }

    fn after_marker(&self, marker: &TransactionMarker, call: &GroupCall) -> Vec<Self> {
        let producer = marker.producer.id;
        let latest = self.numbers.get(&producer).copied().unwrap_or(0);
        let is_open = self.open.iter().any(|open| open.id == producer);
        let ends_open = is_open && marker.number == latest && marker.kind != MarkerKind::Begin;
        let mut next = self.clone();
        let mut has_more = false;
        if ends_open && marker.kind == MarkerKind::Commit {
            next.commit_step(producer);
            has_more = next.pending.iter().any(|it| it.producer == producer);
        }
        // The coordinator confirms a marker exactly if no offsets remain.
        match &call.reply {
            Some(GroupReply::Done) if has_more => return Vec::new(),
            Some(GroupReply::Offsets(_)) if !has_more => return Vec::new(),
            _ if has_more => return vec![next],
            _ => {}
        }
        next.numbers.insert(producer, marker.number);
        next.open.retain(|open| open.id != producer);
        next.open.extend((marker.kind == MarkerKind::Begin).then_some(marker.producer));
        next.pending.retain(|it| it.producer != producer);
        if ends_open || marker.number > latest {
            return vec![next];
        }
        // The marker is late. With a small limit, the coordinator may have forgotten the producer.
        let may_forget = Limit::OffsetSweepMs.get(Duration::MAX) < Duration::MAX;
        if may_forget && !is_open { vec![self.clone(), next] } else { vec![self.clone()] }
    }

    /// Commits as many of a producer's offsets as one step takes, from the lowest partition on.
    fn commit_step(&mut self, producer: u64) {
        let own = self.pending.iter().filter(|it| it.producer == producer);
        let mut partitions: Vec<_> = own.map(|it| it.partition).collect();
        partitions.sort_unstable();
        partitions.truncate(Limit::TransactionOffsets.get(usize::MAX));
        for pending in std::mem::take(&mut self.pending) {
            if pending.producer == producer && partitions.contains(&pending.partition) {
                self.committed.insert(pending.partition, pending.offset);
                self.pending.retain(|earlier| earlier.partition != pending.partition);
            } else {
                self.pending.push(pending);
            }
        }
    }

    fn agrees(&self, partition: PartitionId, found: &PendingOffset) -> bool {
        found.is_unstable == self.pending.iter().any(|it| it.partition == partition)
            && found.unapplied.as_ref().is_none_or(|commit| self.has(partition, commit.as_ref()))
    }

    fn has(&self, partition: PartitionId, commit: Option<&CommittedOffset>) -> bool {
        self.committed.get(&partition).copied().map(committed_offset).as_ref() == commit
    }
}
