//! The on-disk format of the Raft state, and its loading. The state loads completely or not at all.
//!
//! Each value is an encoded frame prefixed by a CRC32C of its kind, index and bytes. A corrupt or
//! misplaced value is thus never mistaken for another value, or for a missing one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut as _, Bytes, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sprawl_core::checksum::{crc32c, crc32c_append};
use sprawl_core::cluster::metadata::{LoggedChange, View, snapshot_level};
use sprawl_core::ids::{ChangeIndex, ClusterId};
use sprawl_core::level::{BASE_LEVEL, Versioned};
use sprawl_core::small_limits::Limit;
use sprawl_core::wire;
use sprawl_core::zoo::is_planted;

use openraft::EntryPayload;

use super::type_config::{Entry, LogId, Members, SnapshotMeta, Vote};
use crate::storage::{Cell, MetadataWrite, ReadError, Storage};

/// Approximate number of log bytes read at a time.
const READ_BYTES: Limit<usize> = Limit::new(4 << 20, "raft-read-bytes", &[1, 300]);
/// Checksum size in bytes.
const CHECKSUM_BYTES: usize = 4;

/// An error loading the metadata. None of it was used.
#[derive(Debug, thiserror::Error)]
pub enum BadMetadata {
    /// The disk could not be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A value is corrupt or missing.
    #[error(
        "the metadata are damaged: {what}: {why}. Nothing was changed. Replace a cluster node by \
         starting it with an empty data directory; restore a single node from a backup"
    )]
    Damaged {
        /// The affected value.
        what: String,
        /// A description of what is wrong with the value.
        why: String,
    },
}

/// The reason why one stored value cannot be decoded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum BadValue {
    #[error("value is too short")]
    TooShort,
    #[error("value is truncated")]
    Truncated,
    #[error("checksum mismatch")]
    Checksum,
    #[error("found entry {0} instead")]
    Misplaced(u64),
    #[error(transparent)]
    Frame(wire::BadFrame),
}

/// A node's Raft id and cluster id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, serde::Deserialize)]
pub(crate) struct Membership {
    pub(crate) node: u64,
    pub(crate) cluster: ClusterId,
}

/// A stored snapshot: its Raft metadata and the encoded view.
#[derive(Clone, Debug)]
pub(super) struct StoredSnapshot {
    pub(super) meta: SnapshotMeta,
    pub(super) view: Bytes,
}

impl StoredSnapshot {
    /// Whether this snapshot covers more of the log than `other`.
    pub(super) fn is_newer_than(&self, other: &Self) -> bool {
        self.meta.last_log_id > other.meta.last_log_id
    }
}

/// The complete persistent state of a Raft member.
#[derive(Default)]
pub(crate) struct StoredState {
    pub(crate) membership: Option<Membership>,
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    pub(super) purged: Option<LogId>,
    pub(super) log: BTreeMap<u64, Entry>,
    pub(super) snapshot: Option<StoredSnapshot>,
}

/// The state that results from applying log entries.
#[derive(Clone, Default)]
pub(crate) struct AppliedState {
    pub(super) last: Option<LogId>,
    pub(super) members: Members,
    pub(crate) view: View,
}

impl StoredState {
    /// Loads and validates the stored state.
    pub(crate) async fn load<S: Storage>(storage: &S) -> Result<Self, BadMetadata> {
        let mut stored = Self {
            membership: read(storage, Cell::Membership, "the membership").await?,
            vote: read(storage, Cell::Vote, "the vote").await?,
            committed: read(storage, Cell::Committed, "the commit index").await?,
            purged: read(storage, Cell::Purged, "the purge index").await?,
            log: log(storage).await?,
            snapshot: snapshot(storage).await?,
        };
        stored.check()?;
        if is_planted("vote-forgotten") {
            stored.vote = None;
        }
        let committed = stored.committed.map_or(0, |committed| committed.index);
        if is_planted("last-entry-dropped")
            && let Some(last) = stored.log.last_entry().filter(|last| *last.key() > committed)
        {
            last.remove();
        }
        Ok(stored)
    }

    /// Checks that there is no gap between the snapshot and the log, or within the log.
    fn check(&self) -> Result<(), BadMetadata> {
        let covered = self.snapshot.as_ref().and_then(|snapshot| snapshot.meta.last_log_id);
        if self.purged > covered {
            return Err(damaged("the log", "purged entries are not covered by a snapshot"));
        }
        let mut next = self.purged.map_or(0, |purged| purged.index + 1);
        for &index in self.log.keys() {
            if index != next {
                return Err(damaged("the log", &format!("entry {next} is missing")));
            }
            next += 1;
        }
        let end = covered.map_or(0, |covered| covered.index + 1).max(next);
        if self.committed.is_some_and(|committed| committed.index >= end) {
            return Err(damaged(
                "the log",
                &format!("it ends at index {end}, before the commit index"),
            ));
        }
        if self.membership.is_none() && (end > 0 || self.vote.is_some()) {
            return Err(damaged("the membership", "it is missing although a log or vote exists"));
        }
        Ok(())
    }

    /// The cluster that the node belongs to.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.membership.map(|membership| membership.cluster)
    }

    /// Applies the entries that are known to be committed.
    pub(crate) fn applied(&self) -> Result<AppliedState, BadMetadata> {
        let committed = self.committed.map_or(0, |committed| committed.index + 1);
        self.applied_below(committed)
    }

    /// Applies the whole log, including entries that may be uncommitted. The result covers every
    /// change that this node can have seen committed.
    pub(crate) fn apply_all(&self) -> Result<AppliedState, BadMetadata> {
        self.applied_below(u64::MAX)
    }

    fn applied_below(&self, below: u64) -> Result<AppliedState, BadMetadata> {
        let mut applied = AppliedState::default();
        if let Some(StoredSnapshot { meta, view }) = &self.snapshot {
            let view = View::restore(view);
            let view = view.map_err(|error| damaged("the snapshot", &error.to_string()))?;
            applied = AppliedState {
                last: meta.last_log_id,
                members: meta.last_membership.clone(),
                view,
            };
        }
        let next = applied.last.map_or(0, |last| last.index + 1);
        if next < below {
            self.log.range(next..below).for_each(|(_, entry)| {
                applied.apply(entry);
            });
        }
        Ok(applied)
    }
}

impl AppliedState {
    /// The ids of the voters.
    pub(super) fn voters(&self) -> impl Iterator<Item = u64> {
        self.members.membership().voter_ids()
    }

    /// The voter sets: one normally, and two during a joint configuration. A quorum needs a
    /// majority of each.
    pub(super) fn voter_sets(&self) -> &[BTreeSet<u64>] {
        self.members.membership().get_joint_config()
    }

    /// Applies the next entry. Returns its change, if it has one.
    pub(super) fn apply<'a>(&mut self, entry: &'a Entry) -> Option<&'a LoggedChange> {
        self.last = Some(entry.log_id);
        match &entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Normal(logged) => {
                self.view.apply(self.view.change_index(entry.log_id.index), &logged.change);
                Some(logged)
            }
            EntryPayload::Membership(members) => {
                self.members = Members::new(Some(entry.log_id), members.clone());
                None
            }
        }
    }
}

fn damaged(what: &str, why: &str) -> BadMetadata {
    BadMetadata::Damaged { what: what.to_owned(), why: why.to_owned() }
}

/// The checksum seed for a value of this kind and index.
fn checksum_seed(kind: u8, index: u64) -> u32 {
    let mut seed = [kind; 9];
    seed[1..].copy_from_slice(&index.to_le_bytes());
    crc32c(&seed)
}

const ENTRY: u8 = b'e';

fn kind(cell: Cell) -> u8 {
    match cell {
        Cell::Membership => b'm',
        Cell::Vote => b'v',
        Cell::Committed => b'c',
        Cell::Purged => b'p',
        Cell::Snapshot => b's',
    }
}

fn add_checksum(seed: u32, frame: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(CHECKSUM_BYTES + frame.len());
    bytes.put_u32_le(crc32c_append(seed, frame));
    bytes.put_slice(frame);
    bytes.freeze()
}

/// Verifies a value's checksum, and returns its frame.
fn verify_checksum(seed: u32, bytes: &[u8]) -> Result<&[u8], BadValue> {
    let (checksum, frame) =
        bytes.split_first_chunk::<CHECKSUM_BYTES>().ok_or(BadValue::TooShort)?;
    if u32::from_le_bytes(*checksum) == crc32c_append(seed, frame) {
        Ok(frame)
    } else {
        Err(BadValue::Checksum)
    }
}

/// Encodes an entry as a write.
pub(super) fn write_entry(entry: &Entry) -> MetadataWrite {
    let index = entry.log_id.index;
    let bytes = add_checksum(checksum_seed(ENTRY, index), &wire::encode(entry));
    MetadataWrite::Entry(ChangeIndex(index), bytes)
}

/// Encodes a cell's new value as a write.
pub(super) fn write_cell<T: Serialize>(cell: Cell, value: &T) -> MetadataWrite {
    MetadataWrite::Cell(cell, add_checksum(checksum_seed(kind(cell), 0), &wire::encode(value)))
}

/// Encodes a snapshot as a write, with its metadata and view in a single value.
pub(super) fn write_snapshot(StoredSnapshot { meta, view }: &StoredSnapshot) -> MetadataWrite {
    let head = wire::encode(meta);
    let mut bytes = BytesMut::with_capacity(CHECKSUM_BYTES + head.len() + view.len());
    bytes.put_u32_le(u32::try_from(head.len()).expect("a frame's length fits in u32"));
    bytes.put_slice(&head);
    bytes.put_slice(view);
    MetadataWrite::Cell(
        Cell::Snapshot,
        add_checksum(checksum_seed(kind(Cell::Snapshot), 0), &bytes),
    )
}

/// Decodes the entry stored at an index.
pub(super) fn read_entry(ChangeIndex(index): ChangeIndex, bytes: &[u8]) -> Result<Entry, BadValue> {
    let frame = verify_checksum(checksum_seed(ENTRY, index), bytes)?;
    let entry: Entry = wire::decode(frame).map_err(BadValue::Frame)?;
    match entry.log_id.index {
        own if own == index => Ok(entry),
        other => Err(BadValue::Misplaced(other)),
    }
}

/// Decodes a cell's value.
pub(super) fn read_cell<T: DeserializeOwned>(cell: Cell, bytes: &[u8]) -> Result<T, BadValue> {
    let frame = verify_checksum(checksum_seed(kind(cell), 0), bytes)?;
    wire::decode(frame).map_err(BadValue::Frame)
}

async fn read<S: Storage, T: DeserializeOwned>(
    storage: &S,
    cell: Cell,
    what: &str,
) -> Result<Option<T>, BadMetadata> {
    let Some(bytes) = storage.cell(cell).await? else {
        return Ok(None);
    };
    match read_cell(cell, &bytes) {
        Err(_) if is_planted("damage-taken-for-none") => Ok(None),
        read => read.map(Some).map_err(|why| damaged(what, &why.to_string())),
    }
}

async fn snapshot<S: Storage>(storage: &S) -> Result<Option<StoredSnapshot>, BadMetadata> {
    let read = storage.cell(Cell::Snapshot).await?.as_ref().map(read_snapshot);
    read.transpose().map_err(|why| damaged("the snapshot", &why.to_string()))
}

fn read_snapshot(bytes: &Bytes) -> Result<StoredSnapshot, BadValue> {
    let body = verify_checksum(checksum_seed(kind(Cell::Snapshot), 0), bytes)?;
    let (length, rest) = body.split_first_chunk::<4>().ok_or(BadValue::TooShort)?;
    let length = u32::from_le_bytes(*length) as usize;
    let (head, view) = rest.split_at_checked(length).ok_or(BadValue::Truncated)?;
    let meta = wire::decode(head).map_err(BadValue::Frame)?;
    Ok(StoredSnapshot { meta, view: bytes.slice_ref(view) })
}

impl Versioned for MetadataWrite {
    fn level(&self) -> u32 {
        match self {
            Self::Entry(index, bytes) => match read_entry(*index, bytes) {
                Ok(Entry { payload: EntryPayload::Normal(logged), .. }) => logged.level(),
                Ok(_) | Err(_) => BASE_LEVEL,
            },
            Self::Cell(Cell::Snapshot, bytes) => {
                read_snapshot(bytes).map_or(BASE_LEVEL, |snapshot| snapshot_level(&snapshot.view))
            }
            Self::Cell(..) | Self::Truncate(_) | Self::Purge(_) => BASE_LEVEL,
        }
    }
}

async fn log<S: Storage>(storage: &S) -> Result<BTreeMap<u64, Entry>, BadMetadata> {
    let mut log: BTreeMap<u64, Entry> = BTreeMap::new();
    loop {
        let next = log.last_key_value().map_or(0, |(last, _)| last + 1);
        let part = storage.changes(ChangeIndex(next), READ_BYTES.get()).await?;
        if part.is_empty() {
            return Ok(log);
        }
        for (index, bytes) in part {
            let entry = read_entry(index, &bytes);
            let entry =
                entry.map_err(|why| damaged(&format!("entry {index}"), &why.to_string()))?;
            log.insert(index.0, entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry as _;
    use sprawl_core::cluster::metadata::Change;

    use crate::raft::type_config::TypeConfig;

    use super::*;

    fn log_id(index: u64) -> LogId {
        LogId::new(openraft::alias::CommittedLeaderIdOf::<TypeConfig>::new(1), index)
    }

    fn stored(log: std::ops::Range<u64>) -> StoredState {
        let entry = |index| (index, Entry::new_blank(log_id(index)));
        let membership = Some(Membership { node: 0, cluster: ClusterId(1) });
        StoredState { membership, log: log.map(entry).collect(), ..StoredState::default() }
    }

    #[test]
    fn consistent_state_is_accepted() {
        assert!(StoredState::default().check().is_ok());
        assert!(stored(0..5).check().is_ok());
        let meta = SnapshotMeta { last_log_id: Some(log_id(7)), ..Default::default() };
        let snapshot = Some(StoredSnapshot { meta, view: Bytes::new() });
        let purged = Some(log_id(4));
        assert!(StoredState { snapshot, purged, ..stored(5..9) }.check().is_ok());
    }

    #[test]
    fn missing_parts_are_reported_as_corruption() {
        let mut hole = stored(0..5);
        hole.log.remove(&2);
        let no_beginning = stored(2..5);
        let no_snapshot = StoredState { purged: Some(log_id(4)), ..stored(5..9) };
        let no_end = StoredState { committed: Some(log_id(5)), ..stored(0..5) };
        let no_member = StoredState { membership: None, ..stored(0..1) };
        for (what, damaged) in [
            ("a hole", hole),
            ("no beginning", no_beginning),
            ("no snapshot", no_snapshot),
            ("no end", no_end),
            ("no membership", no_member),
        ] {
            assert!(matches!(damaged.check(), Err(BadMetadata::Damaged { .. })), "{what}");
        }
    }

    #[test]
    fn entry_keeps_its_form_and_declares_the_level_of_that_form() {
        for (level, needed) in [(10, BASE_LEVEL), (11, 11)] {
            let change = LoggedChange::new(Change::Revive { nodes: Vec::new() }, level);
            let write = write_entry(&Entry::new(log_id(7), EntryPayload::Normal(change)));
            assert_eq!(write.level(), needed);
            let MetadataWrite::Entry(index, bytes) = write else { panic!("not an entry") };
            let again = write_entry(&read_entry(index, &bytes).expect("a valid entry"));
            assert!(matches!(again, MetadataWrite::Entry(_, same) if same == bytes));
        }
    }

    #[test]
    fn checksum_detects_misplaced_and_corrupt_values() {
        let sealed = add_checksum(checksum_seed(ENTRY, 7), b"entry");
        assert_eq!(verify_checksum(checksum_seed(ENTRY, 7), &sealed), Ok(&b"entry"[..]));
        assert!(verify_checksum(checksum_seed(ENTRY, 8), &sealed).is_err(), "another index");
        assert!(
            verify_checksum(checksum_seed(kind(Cell::Vote), 7), &sealed).is_err(),
            "another kind"
        );
        for at in 0..sealed.len() {
            let mut bytes = sealed.to_vec();
            bytes[at] ^= 1;
            assert!(
                verify_checksum(checksum_seed(ENTRY, 7), &bytes).is_err(),
                "bit flip at byte {at}"
            );
            assert!(
                verify_checksum(checksum_seed(ENTRY, 7), &sealed[..at]).is_err(),
                "truncated at byte {at}"
            );
        }
    }
}
