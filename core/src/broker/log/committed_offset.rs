//! The offsets that Kafka clients commit, as a part of their group's cursor (rule Q6).
//!
//! Unlike the cursor's floor, such an offset may lie outside the log, and retention does not move
//! it. That lets a consumer notice that messages were removed before it read them.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::cursor::Cursor;
use crate::ids::{ChangeIndex, Epoch, Offset, PartitionId, SubscriptionId};
use crate::wire::{self, BadFrame};

/// The maximum length of the metadata of a committed offset, in bytes.
pub const OFFSET_METADATA_BYTES_MAX: usize = 4_096;

/// The tag of the checkpoint part that holds the commits.
const COMMITS_TAG: u32 = 23;

/// An offset that a Kafka client has committed. This is a stored form: it cannot gain fields.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CommittedOffset {
    /// The next offset to consume.
    pub offset: Offset,
    /// The client's text, which the broker does not interpret.
    pub metadata: String,
    /// The leader epoch that the client gave, which the broker does not interpret either.
    pub leader_epoch: Option<u32>,
}

impl CommittedOffset {
    /// Creates a commit without metadata or a leader epoch.
    #[must_use]
    pub fn new(offset: Offset) -> Self {
        Self { offset, metadata: String::new(), leader_epoch: None }
    }
}

/// The position of a commit in the order of its group's commits. A cursor ignores a commit unless
/// its stamp is above that of the previous one.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct CommitStamp {
    /// The coordinator's partition. One that replaces a lost partition has a higher id.
    pub coordinator: PartitionId,
    /// The coordinator's leader epoch.
    pub epoch: Epoch,
    /// A number that rises within the epoch.
    pub number: u64,
}

/// A commit or a deletion of an offset, as a control record.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OffsetRecord {
    /// The group.
    pub subscription: SubscriptionId,
    /// The metadata change that created the group. The record does not apply to a re-created one.
    pub created: ChangeIndex,
    /// The stamp.
    pub stamp: CommitStamp,
    /// The new offset; `None` deletes it.
    pub commit: Option<CommittedOffset>,
}

/// The latest commit of a cursor.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct LatestCommit {
    pub(crate) stamp: CommitStamp,
    pub(crate) commit: Option<CommittedOffset>,
    /// Whether an acknowledgement or a reset has moved the cursor since. Its floor then counts.
    pub(crate) is_superseded: bool,
}

impl LatestCommit {
    /// Copies the commit for a restored partition that ends at `end`, with the lowest stamp.
    pub(super) fn inherit(&self, end: Offset) -> Self {
        let is_beyond = self.commit.as_ref().is_some_and(|commit| commit.offset > end);
        let commit = self.commit.clone();
        Self {
            stamp: CommitStamp::default(),
            commit,
            is_superseded: self.is_superseded || is_beyond,
        }
    }
}

/// A cursor's [`LatestCommit`], if it has one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct CommitSlot(pub(super) Option<Box<LatestCommit>>);

/// Adds the commits of the cursors to a checkpoint's parts, if any cursor has one.
pub(super) fn pack(cursors: &BTreeMap<SubscriptionId, Cursor>, parts: &mut BTreeMap<u32, Bytes>) {
    let commits = cursors.iter().filter_map(|(id, cursor)| Some((id, cursor.latest_commit()?)));
    let commits: BTreeMap<_, _> = commits.collect();
    if !commits.is_empty() {
        parts.insert(COMMITS_TAG, wire::encode_state(&commits).into());
    }
}

/// Moves the commits out of a checkpoint's parts and into their cursors.
pub(super) fn unpack(
    cursors: &mut BTreeMap<SubscriptionId, Cursor>,
    parts: &mut BTreeMap<u32, Bytes>,
) -> Result<(), BadFrame> {
    let Some(part) = parts.remove(&COMMITS_TAG) else { return Ok(()) };
    for (id, commit) in wire::decode_state::<BTreeMap<SubscriptionId, LatestCommit>>(&part)? {
        if let Some(cursor) = cursors.get_mut(&id) {
            cursor.set_latest_commit(Some(commit));
        }
    }
    Ok(())
}
