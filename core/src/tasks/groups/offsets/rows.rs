//! The rows of the coordinator's table that hold offsets. These are stored forms.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::broker::log::{CommittedOffset, LatestTransaction};
use crate::cluster::metadata::View;
use crate::ids::{ChangeIndex, PartitionId, SubscriptionId};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::wire;

/// The starts of the keys of commits, of floors, of settled offsets and of transactions.
pub(super) const COMMIT_PREFIX: &[u8] = b"\x02c";
pub(super) const FLOORS_PREFIX: &[u8] = b"\x02f";
pub(super) const SETTLED_PREFIX: &[u8] = b"\x02s";
pub(super) const TRANSACTION_PREFIX: &[u8] = b"\x02t";

/// A group, and the metadata change that created it.
pub(in crate::tasks::groups) type GroupId = (SubscriptionId, ChangeIndex);

/// A commit that has yet to reach its cursor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CommitRow {
    /// The version of a view in which the group has the partition.
    pub(super) view: ChangeIndex,
    pub(super) commit: Option<CommittedOffset>,
}

/// A producer's latest transaction in a group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct TransactionRow {
    pub(super) latest: LatestTransaction,
    /// The offsets of the open transaction, sorted by partition.
    #[serde(with = "wire::tagged::compact")]
    pub(super) offsets: Vec<(PartitionId, CommitRow)>,
    /// The order among open transactions with an offset for the same partition; 0 if absent.
    #[serde(default, with = "wire::tagged::only")]
    pub(super) ranks: BTreeMap<PartitionId, u64>,
}

impl TransactionRow {
    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        let ranked = || wire::decode(value).ok().map(|(row, ranks)| Self { ranks, ..row });
        wire::decode_any(value).ok().or_else(ranked)
    }

    /// At feature level 10, the ranks follow the row if there are any.
    pub(super) fn encode(&self, view: &View) -> Vec<u8> {
        if view.level < SAFE_DEFAULTS_LEVEL && !self.ranks.is_empty() {
            return wire::encode(&(self, &self.ranks));
        }
        wire::encode_at(view.level, self)
    }

    /// Returns the rank of a partition's offset, if the transaction has one.
    pub(super) fn rank(&self, partition: PartitionId) -> Option<u64> {
        self.offsets.binary_search_by_key(&partition, |(id, _)| *id).ok()?;
        Some(self.ranks.get(&partition).copied().unwrap_or(0))
    }

    /// Drops the offsets that rank below `lowest`, and returns their partitions and ranks.
    pub(super) fn drop_below(
        &mut self,
        lowest: impl Fn(PartitionId) -> Option<u64>,
    ) -> Vec<(PartitionId, u64)> {
        let rank = |id: PartitionId| self.ranks.get(&id).copied().unwrap_or(0);
        let dropped = self.offsets.extract_if(.., |(id, _)| Some(rank(*id)) < lowest(*id));
        dropped.map(|(id, _)| (id, rank(id))).collect()
    }
}

/// Builds the key of a group's row for a partition id, a producer id or a serial number.
pub(super) fn key(prefix: &[u8], group: &GroupId, number: u64) -> Vec<u8> {
    [prefix, &wire::encode(&(group, number))].concat()
}

/// Reverses [`key`].
pub(super) fn parse_key(prefix: &[u8], key: &[u8]) -> Option<(GroupId, u64)> {
    wire::decode(key.strip_prefix(prefix)?).ok()
}

/// Returns the range of a group's parsed keys.
pub(super) fn keys_of(group: &GroupId) -> RangeInclusive<(GroupId, u64)> {
    (group.clone(), 0)..=(group.clone(), u64::MAX)
}

/// Whether a view shows that a group was deleted or re-created.
pub(super) fn is_deleted(group: &GroupId, view: &View) -> bool {
    let (id, created) = group;
    view.version >= *created && view.subscriptions.get(id).is_none_or(|it| it.created != *created)
}
