//! Checkpoints: the stored form of a partition's state.
//!
//! A checkpoint is a frame, an eight-byte backfill marker and a CRC32C. Frame format 1 holds the
//! fixed fields. Format 2 adds tagged parts, and is written only when there are any, because
//! checkpoints are also sent to peers and to the object store. Format 3 has the layout of format 2,
//! and marks a checkpoint with a part of feature level 4. Formats 4 and 5 do the same for levels 6
//! and 7.
//!
//! A checkpoint holds only committed state, so a truncation never invalidates it. It does not hold
//! the whole dedup window, but names the entry from which recovery rebuilds that.
//!
//! Decoding trusts nothing. The checksum covers the partition id, so another partition's checkpoint
//! is rejected, and the decoded state is checked before it is used. Either failure is an error from
//! which the caller can recover.
//!
//! The backfill marker (P4d) is all ones during a backfill and otherwise all zeros, so the majority
//! of its bits can be read even from a corrupt checkpoint.
//!
//! Four parts belong to cursors: 16 holds the leases, or 24 if one is prefetched; 19 holds the
//! epochs and owners; and 23 holds the latest Kafka commits. Part 27, the bytes of consumers'
//! records that retention does not count, is omitted below 4 KiB in all.
//!
//! Part 29 holds the archive's tombstone horizon (O7). It is optional:
//! a release that does not know it keeps it unchanged. Bit 52 of a compaction's id moves the
//! horizon.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::carried::{Carried, CarriedMessage};
use super::create_times::CreateTimes;
use super::cursor::Cursor;
use super::dedup::DedupWindow;
use super::epoch_cache::LeaderEpochCache;
use super::frame::Envelope;
use super::lanes::Lanes;
use super::producers::{LatestSequence, PRODUCERS_MAX, Producers};
use super::ranges::RangeState;
use super::remote::RemoteLog;
use super::state::{State, first_local};
use super::survivors::Survivors;
use super::time_index::TimeIndex;
use super::transactions::{StoredTransactions, Transactions};
use super::writers::Writers;
use crate::checksum::{crc32c, crc32c_append};
use crate::ids::{EntryIndex, Epoch, Offset, PartitionId, Priority, ProducerId, SubscriptionId};
use crate::time::WallTime;
use crate::wire;
use crate::wire::BadFrame;
use crate::zoo::is_planted;

/// The frame format of a checkpoint that has tagged [`Parts`].
const FORMAT_WITH_PARTS: u8 = 2;
/// The frame format of a checkpoint that has a part of feature level 4.
const FORMAT_WITH_GROUPS_PARTS: u8 = 3;
/// The lowest tag of a part of feature level 4. Such a part is written only if it holds any state.
const GROUPS_PART_MIN: u32 = 17;

/// The frame format of a checkpoint that has a part of feature level 6.
const FORMAT_WITH_KAFKA_PARTS: u8 = 4;

/// The lowest tag of a part of feature level 6.
const KAFKA_PART_MIN: u32 = 21;

/// The frame format of a checkpoint that has a part of feature level 7.
const FORMAT_WITH_OWNERS_PARTS: u8 = 5;
/// The lowest tag of a part of feature level 7.
const OWNERS_PART_MIN: u32 = 24;

/// The tag of the part that holds the ids of deleted entries that are still in the dedup window.
const SAVED_IDS_PART: u32 = 26;

/// The tag of the part that holds the size of the consumers' records in each block of the log.
const CONSUMER_BYTES_PART: u32 = 27;

/// The tag of the part that locates the id lists of the dedup window.
const ID_LISTS_PART: u32 = 28;

/// The tag of the part that holds the tombstone horizon of the archive.
const ARCHIVE_HORIZON_PART: u32 = 29;

/// The tag of the part that holds the recipients of redriven copies. It is optional, and written
/// from feature level 11 on.
const ADDRESSED_PART: u32 = 33;

/// The tag of the part that holds the peers of committed transactions. Only records of level 11
/// create it.
const TRANSACTION_PEERS_PART: u32 = 35;

/// The tag of the part that says which ids the dedup window lacks. It is optional, and written from
/// feature level 11 on.
const LOST_IDS_PART: u32 = 37;

/// The tag of the part that holds the lanes of writers. Only entries of level 11 create it.
const LANES_PART: u32 = 39;

/// The tag of the part that holds the transactions.
const TRANSACTIONS_PART: u32 = 21;

/// The tag of the part that holds the index of create times.
const CREATE_TIMES_PART: u32 = 22;

/// The tag of the part that holds the carried messages, if all of them were published.
const CARRIED_PART: u32 = 15;
/// The tag of the part that holds them otherwise. Only records of level 11 create it.
const CARRIED_APPENDED_PART: u32 = 41;
/// The tag of the part that holds the writer table.
const WRITERS_PART: u32 = 17;
/// The tag of the part that holds the state of key range moves.
const RANGES_PART: u32 = 20;
/// The tag of the part that lists the survivors of local compaction.
const SURVIVORS_PART: u32 = 18;

/// Additional state, by tag. The feature that owns a tag encodes its part; a tag is never reused.
pub(crate) type Parts = BTreeMap<u32, Bytes>;

/// A partition's encoded state, with its own checksum.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Checkpoint {
    /// The last entry applied to the state.
    pub applied: EntryIndex,
    /// The first log entry that recovery needs in addition to the checkpoint.
    pub from: EntryIndex,
    /// The encoded state.
    pub bytes: Bytes,
}

/// The stored form of the state. It omits the dedup window, which is rebuilt from the log.
#[derive(Serialize, Deserialize)]
struct StoredState {
    applied: EntryIndex,
    epoch: Epoch,
    epochs: LeaderEpochCache,
    time: WallTime,
    start: Offset,
    end: Offset,
    chain: u64,
    cursors: BTreeMap<SubscriptionId, Cursor>,
    window_first: Option<EntryIndex>,
    producers: BTreeMap<ProducerId, LatestSequence>,
    delayed: BTreeSet<(WallTime, Offset)>,
    lately: VecDeque<(WallTime, Offset)>,
    ranked: BTreeMap<Offset, Priority>,
    blocks: TimeIndex,
    archive: RemoteLog,
}

/// The backfill marker of a complete log. The marker follows the frame and says whether the log may
/// lack entries below the checkpoint. The log alone cannot show that, so the marker must be
/// readable even if the checksum fails.
const MARKER_COMPLETE: [u8; 8] = [0; 8];
const MARKER_BACKFILLING: [u8; 8] = [0xff; 8];

/// Splits a checkpoint into the checksummed bytes, the marker at their end, and the checksum.
fn split(bytes: &[u8]) -> Option<(&[u8], &[u8; 8], u32)> {
    let (sealed, checksum) = bytes.split_last_chunk::<4>()?;
    let (_, marker) = sealed.split_last_chunk::<8>()?;
    Some((sealed, marker, u32::from_le_bytes(*checksum)))
}

/// Whether a corrupt checkpoint was probably written during a backfill, by the majority of its
/// marker's bits.
pub(super) fn likely_needs_backfill(bytes: &[u8]) -> bool {
    let ones = |marker: &[u8; 8]| u64::from_le_bytes(*marker).count_ones();
    split(bytes).is_none_or(|(_, marker, _)| ones(marker) > 32)
}

impl StoredState {
    /// The first entry that is retained on disk.
    fn first_local(&self) -> Option<EntryIndex> {
        first_local(&self.blocks, &self.archive)
    }

    /// The first entry that recovery needs.
    fn recovery_start(&self) -> EntryIndex {
        self.window_first.unwrap_or(self.applied.next())
    }

    /// Checks the invariants whose violation would make other code panic.
    fn check(&self) -> Result<(), String> {
        let begins = [self.window_first, self.blocks.first(), self.epochs.first()];
        let next = self.applied.next();
        let local_start = self.archive.local_start();
        if local_start.is_some_and(|start| start.first > next || start.offset > self.end) {
            return Err(format!("local log start {local_start:?} is beyond the next entry {next}"));
        }
        let is_there = |index: &EntryIndex| (EntryIndex(1)..=self.applied).contains(index);
        if self.start > self.end || !begins.iter().flatten().all(is_there) {
            let Self { start, end, applied, .. } = self;
            return Err(format!(
                "invalid offsets {start}..{end}, or first entries {begins:?} outside 1..={applied}"
            ));
        }
        let offsets = self.producers.values().map(|newest| newest.offset);
        let distinct: BTreeSet<Offset> = offsets.filter(|offset| *offset < self.end).collect();
        if distinct.len() != self.producers.len() || distinct.len() > PRODUCERS_MAX {
            return Err(format!(
                "{} producers with {} distinct valid offsets",
                self.producers.len(),
                distinct.len()
            ));
        }
        self.epochs.check()?;
        self.blocks.check()?;
        self.archive.check()?;
        self.cursors.values().try_for_each(Cursor::check)
    }
}

impl State {
    /// Encodes the state as a checkpoint whose checksum is bound to the partition.
    pub(crate) fn checkpoint(&self, partition: PartitionId) -> Checkpoint {
        self.encode_checkpoint(partition, self.needs_backfill, self.dedup.first())
    }

    /// Encodes the state as a snapshot for a replica that has yet to backfill the log.
    pub(crate) fn snapshot(&self, partition: PartitionId) -> Checkpoint {
        self.encode_checkpoint(partition, true, self.dedup.first())
    }

    /// Like [`Self::open`], but leaves the dedup window in its stored form, which only the log
    /// can complete. Returns the window's first entry, with which the state is encoded again.
    pub(super) fn open_without_log(
        partition: PartitionId,
        bytes: &[u8],
    ) -> Result<(Self, Option<EntryIndex>), BadCheckpoint> {
        let (mut state, _) = Self::open(partition, bytes)?;
        let (sealed, marker, _) = split(bytes).ok_or(BadCheckpoint::Checksum)?;
        let (stored, parts) = decode(&sealed[..sealed.len() - marker.len()])?;
        let window =
            parts.into_iter().filter(|(id, _)| [SAVED_IDS_PART, ID_LISTS_PART].contains(id));
        state.parts.extend(window);
        state.dedup = DedupWindow::after(state.time);
        Ok((state, stored.window_first))
    }

    pub(super) fn encode_checkpoint(
        &self,
        partition: PartitionId,
        needs_backfill: bool,
        window_first: Option<EntryIndex>,
    ) -> Checkpoint {
        let stored = StoredState {
            applied: self.applied,
            epoch: self.epoch,
            epochs: self.epochs.clone(),
            time: self.time,
            start: self.start,
            end: self.end,
            chain: self.chain,
            cursors: self.cursors.clone(),
            window_first,
            producers: self.producers.to_stored(),
            delayed: self.delayed.clone(),
            lately: self.recently_due.clone(),
            ranked: self.priorities.clone(),
            blocks: self.time_index.clone(),
            archive: self.archive.clone(),
        };
        let from = stored.recovery_start();

        let mut bytes = encode(&stored, &self.encode_parts());
        let marker = if needs_backfill { MARKER_BACKFILLING } else { MARKER_COMPLETE };
        bytes.extend_from_slice(&marker);
        let checksum = checksum(partition, &bytes);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        Checkpoint { applied: self.applied, from, bytes: bytes.into() }
    }

    /// Encodes the tagged parts. Unused features write none, because the highest tag decides the
    /// frame format, and with it the feature level that a reader needs.
    fn encode_parts(&self) -> Parts {
        let mut parts = super::leases::pack(&self.cursors, &self.parts);
        if !self.ranges.is_empty() {
            parts.insert(RANGES_PART, wire::encode_state(&self.ranges).into());
        }
        if !self.writers.is_empty() {
            parts.insert(WRITERS_PART, wire::encode_state(self.writers.stored()).into());
        }
        if !self.lanes.is_empty() && !is_planted("lanes-not-rebuilt") {
            parts.insert(LANES_PART, wire::encode_state(&self.lanes.to_stored()).into());
        }
        super::cursor_change::pack(&self.cursors, &mut parts);
        super::committed_offset::pack(&self.cursors, &mut parts);
        if !self.transactions.is_empty() && !is_planted("transactions-not-rebuilt") {
            parts.insert(TRANSACTIONS_PART, wire::encode_state(self.transactions.stored()).into());
        }
        if !self.transaction_peers.is_empty() {
            let peers = wire::encode_state(&self.transaction_peers);
            parts.insert(TRANSACTION_PEERS_PART, peers.into());
        }
        if let Some(index) = &self.create_times {
            parts.insert(CREATE_TIMES_PART, wire::encode_state(index).into());
        }
        if self.survivors.end().is_some() {
            parts.insert(SURVIVORS_PART, wire::encode_state(&self.survivors).into());
        }
        if !self.carried.is_empty() {
            let messages: Vec<&CarriedMessage> = self.carried.messages().collect();
            match messages.iter().map(|one| one.published()).collect::<Option<Vec<_>>>() {
                Some(published) => {
                    parts.insert(CARRIED_PART, wire::encode_state(&published).into())
                }
                None => parts.insert(CARRIED_APPENDED_PART, wire::encode_state(&messages).into()),
            };
        }
        if let Some(saved) = self.dedup.saved(self.applied.next()) {
            parts.insert(SAVED_IDS_PART, wire::encode_state(&saved).into());
        }
        if let Some(lists) = self.dedup.stored_lists() {
            parts.insert(ID_LISTS_PART, wire::encode_state(&lists).into());
        }
        if let Some(sizes) = self.time_index.stored_exempt_bytes() {
            parts.insert(CONSUMER_BYTES_PART, wire::encode_state(&sizes).into());
        }
        if let Some(horizon) = &self.archive_horizon {
            parts.insert(ARCHIVE_HORIZON_PART, wire::encode_state(horizon).into());
        }
        if !self.addressed.is_empty() && self.may_write_optional_parts {
            parts.insert(ADDRESSED_PART, wire::encode_state(&self.addressed).into());
        }
        if let Some(lost) = self.lost_ids.filter(|_| self.may_write_optional_parts) {
            parts.insert(LOST_IDS_PART, wire::encode_state(&lost).into());
        }
        parts
    }

    /// Decodes a checkpoint. Also returns the first entry that recovery must read: the start of the
    /// dedup window or, during a backfill, the first retained entry if that is earlier.
    pub(crate) fn open(
        partition: PartitionId,
        bytes: &[u8],
    ) -> Result<(Self, EntryIndex), BadCheckpoint> {
        let (sealed, marker, sum) = split(bytes).ok_or(BadCheckpoint::Checksum)?;
        if sum != checksum(partition, sealed) {
            return Err(BadCheckpoint::Checksum);
        }
        let needs_backfill = match *marker {
            MARKER_BACKFILLING => true,
            MARKER_COMPLETE => false,
            marker => {
                return Err(BadCheckpoint::Inconsistent(format!(
                    "invalid backfill marker {marker:?}"
                )));
            }
        };

        // Each feature removes its part. The rest stay in the state and are written out again.
        let (mut stored, mut parts) = decode(&sealed[..sealed.len() - marker.len()])?;
        super::leases::unpack(&mut stored.cursors, &mut parts)?;
        super::cursor_change::unpack(&mut stored.cursors, &mut parts)?;
        super::committed_offset::unpack(&mut stored.cursors, &mut parts)?;
        stored.check().map_err(BadCheckpoint::Inconsistent)?;
        let carried = take_carried(&mut parts, stored.start)?;
        let writers = take_writers(&mut parts, stored.end)?;
        let survivors = take_survivors(&mut parts, &stored)?;

        // The checkpoint does not say how far a backfill got. Recovery finds that out by reading
        // from the first retained entry on.
        let mut from = stored.recovery_start();
        if needs_backfill && let Some(retained) = stored.first_local().max(survivors.released()) {
            from = from.min(retained);
        }

        let state = Self {
            applied: stored.applied,
            epoch: stored.epoch,
            epochs: stored.epochs,
            time: stored.time,
            start: stored.start,
            end: stored.end,
            chain: if is_planted("chain-not-rebuilt") { 0 } else { stored.chain },
            cursors: stored.cursors,
            dedup: DedupWindow::restore(take(&mut parts, SAVED_IDS_PART)?, stored.time)
                .with_lists(take(&mut parts, ID_LISTS_PART)?),
            lanes: take_lanes(&mut parts)?,
            lost_ids: take(&mut parts, LOST_IDS_PART)?,
            producers: Producers::from_stored(stored.producers),
            writers,
            ranges: take_ranges(&mut parts, stored.end)?,
            transactions: take_transactions(&mut parts, stored.end)?,
            transaction_peers: take(&mut parts, TRANSACTION_PEERS_PART)?.unwrap_or_default(),
            create_times: take_create_times(&mut parts, stored.end)?,
            delayed: if is_planted("checkpoint-forgets-delays") {
                BTreeSet::new()
            } else {
                stored.delayed
            },
            recently_due: stored.lately,
            carried,
            survivors,
            priorities: stored.ranked,
            time_index: stored.blocks.with_exempt_bytes(take(&mut parts, CONSUMER_BYTES_PART)?),
            may_write_optional_parts: false,
            addressed: take(&mut parts, ADDRESSED_PART)?.unwrap_or_default(),
            archive: if is_planted("manifest-not-rebuilt") {
                RemoteLog::default()
            } else {
                stored.archive
            },
            archive_horizon: take(&mut parts, ARCHIVE_HORIZON_PART)?,
            needs_backfill,
            parts,
        };
        Ok((state, from))
    }
}

/// Whether a stored checkpoint of a partition has the right checksum.
#[must_use]
pub fn is_intact_checkpoint(partition: PartitionId, bytes: &[u8]) -> bool {
    split(bytes).is_some_and(|(sealed, _, sum)| sum == checksum(partition, sealed))
}

fn take<T: serde::de::DeserializeOwned>(
    parts: &mut Parts,
    tag: u32,
) -> Result<Option<T>, BadFrame> {
    parts.remove(&tag).map(|part| wire::decode_state(&part)).transpose()
}

fn take_carried(parts: &mut Parts, start: Offset) -> Result<Carried, BadCheckpoint> {
    let published: Vec<CarriedMessage<Envelope>> = take(parts, CARRIED_PART)?.unwrap_or_default();
    let any: Vec<CarriedMessage> = take(parts, CARRIED_APPENDED_PART)?.unwrap_or_default();
    let mut carried = Carried::default();
    for message in published.into_iter().map(CarriedMessage::from).chain(any) {
        if message.offset() >= start {
            return Err(BadCheckpoint::Inconsistent("a carried message is in the log".into()));
        }
        carried.insert(message);
    }
    Ok(carried)
}

fn take_lanes(parts: &mut Parts) -> Result<Lanes, BadCheckpoint> {
    let Some(stored) = take(parts, LANES_PART)? else { return Ok(Lanes::default()) };
    Lanes::from_stored(stored).map_err(BadCheckpoint::Inconsistent)
}

fn take_ranges(parts: &mut Parts, end: Offset) -> Result<RangeState, BadCheckpoint> {
    let Some(part) = parts.remove(&RANGES_PART) else { return Ok(RangeState::default()) };
    let ranges: RangeState = wire::decode_state(&part)?;
    ranges.check(end).map_err(BadCheckpoint::Inconsistent)?;
    Ok(ranges)
}

fn take_transactions(parts: &mut Parts, end: Offset) -> Result<Transactions, BadCheckpoint> {
    let Some(part) = parts.remove(&TRANSACTIONS_PART) else { return Ok(Transactions::default()) };
    let stored: StoredTransactions = wire::decode_state(&part)?;
    stored.check(end).map_err(BadCheckpoint::Inconsistent)?;
    Ok(Transactions::from_stored(stored))
}

fn take_create_times(
    parts: &mut Parts,
    end: Offset,
) -> Result<Option<Box<CreateTimes>>, BadCheckpoint> {
    let Some(part) = parts.remove(&CREATE_TIMES_PART) else { return Ok(None) };
    let index: Box<CreateTimes> = wire::decode_state(&part)?;
    index.check(end).map_err(BadCheckpoint::Inconsistent)?;
    Ok(Some(index))
}

fn take_survivors(parts: &mut Parts, stored: &StoredState) -> Result<Survivors, BadCheckpoint> {
    let Some(part) = parts.remove(&SURVIVORS_PART) else { return Ok(Survivors::default()) };
    let survivors: Survivors = wire::decode_state(&part)?;
    survivors.check(stored.applied, stored.end).map_err(BadCheckpoint::Inconsistent)?;
    Ok(survivors)
}

fn take_writers(parts: &mut Parts, end: Offset) -> Result<Writers, BadCheckpoint> {
    let Some(part) = parts.remove(&WRITERS_PART) else { return Ok(Writers::default()) };
    let writers = Writers::from_stored(wire::decode_state(&part)?);
    writers.check_stored(end).map_err(BadCheckpoint::Inconsistent)?;
    Ok(writers)
}

fn encode(stored: &StoredState, parts: &Parts) -> Vec<u8> {
    match parts.keys().next_back() {
        None => wire::encode_state(stored),
        Some(OWNERS_PART_MIN..) => {
            wire::encode_state_as(FORMAT_WITH_OWNERS_PARTS, &(stored, parts))
        }
        Some(KAFKA_PART_MIN..) => wire::encode_state_as(FORMAT_WITH_KAFKA_PARTS, &(stored, parts)),
        Some(GROUPS_PART_MIN..) => {
            wire::encode_state_as(FORMAT_WITH_GROUPS_PARTS, &(stored, parts))
        }
        Some(_) => wire::encode_state_as(FORMAT_WITH_PARTS, &(stored, parts)),
    }
}

fn decode(frame: &[u8]) -> Result<(StoredState, Parts), BadFrame> {
    match frame.first() {
        Some(&format @ (FORMAT_WITH_PARTS..=FORMAT_WITH_OWNERS_PARTS)) => {
            wire::decode_state_as(format, frame)
        }
        _ => Ok((wire::decode_state(frame)?, Parts::new())),
    }
}

/// Error for a corrupt checkpoint. If the log is complete, recovery rebuilds the state from it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadCheckpoint {
    #[error("checkpoint checksum mismatch")]
    Checksum,
    #[error(transparent)]
    Frame(#[from] BadFrame),
    #[error("inconsistent checkpoint: {0}")]
    Inconsistent(String),
}

fn checksum(partition: PartitionId, frame: &[u8]) -> u32 {
    crc32c_append(crc32c(&partition.0.to_le_bytes()), frame)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::{ControlRecord, DeltaKind, StateDelta, Timing};
    use crate::ids::{ChangeIndex, IdHash, NUMBER_MAX, Sequence};

    const PARTITION: PartitionId = PartitionId(7);

    #[track_caller]
    fn open_error(change: impl FnOnce(&mut State)) -> BadCheckpoint {
        let mut state = State::default();
        change(&mut state);
        let stored = state.checkpoint(PARTITION).bytes;
        State::open(PARTITION, &stored)
            .map(|(state, _)| state)
            .expect_err("the checkpoint should be rejected")
    }

    #[test]
    fn out_of_range_number_is_rejected_despite_valid_checksum() {
        let beyond = NUMBER_MAX + 1;
        let cursor = Cursor::at(ChangeIndex(1), Offset(beyond));
        let of_frame = [
            open_error(|state| state.applied = EntryIndex(beyond)),
            open_error(|state| state.end = Offset(beyond)),
            open_error(|state| state.time = WallTime(beyond)),
            open_error(|state| state.epoch = Epoch(beyond)),
            open_error(|state| state.delayed = [(WallTime(1), Offset(beyond))].into()),
            open_error(|state| drop(state.cursors.insert("s".parse().expect("a name"), cursor))),
        ];
        for error in of_frame {
            assert!(matches!(error, BadCheckpoint::Frame(BadFrame::Malformed(_))), "{error:?}");
        }
    }

    #[test]
    fn parts_round_trip_and_choose_the_frame_format() {
        let mut state = State::default();
        assert_eq!(state.checkpoint(PARTITION).bytes[0], wire::FORMAT);
        for (tag, format) in [(7, FORMAT_WITH_PARTS), (99, FORMAT_WITH_OWNERS_PARTS)] {
            state.parts.insert(tag, Bytes::from_static(b"part"));
            let checkpoint = state.checkpoint(PARTITION);
            assert_eq!(checkpoint.bytes[0], format);
            let (opened, _) =
                State::open(PARTITION, &checkpoint.bytes).expect("a valid checkpoint");
            assert_eq!(opened.parts, state.parts);
        }
    }

    #[test]
    fn inconsistent_checkpoint_is_rejected() {
        let error = [
            open_error(|state| state.start = Offset(1)),
            open_error(|state| {
                let mut cursor = Cursor::at(ChangeIndex(1), Offset(5));
                cursor.corrupt();
                state.cursors.insert("s".parse().expect("a name"), cursor);
            }),
            open_error(|state| {
                for number in [2, 1] {
                    let index = EntryIndex(number);
                    let time = WallTime(20_000 * number);
                    state.time_index.add(index, Offset(0), time, 1 << 20);
                }
            }),
        ];
        for error in error {
            assert!(matches!(error, BadCheckpoint::Inconsistent(_)), "{error:?}");
        }
    }

    #[test]
    fn checkpoint_bytes_are_stable() {
        let time = WallTime(1_000);
        let mut state = State::default();
        let subscription = "s".parse().expect("a name");
        let cursor =
            ControlRecord::CursorFixed { subscription, created: ChangeIndex(3), at: Offset(0) };
        let sequence = Sequence { producer: "p".parse().expect("a name"), number: 4 };
        let timing = Timing { due: WallTime(5_000), expires: None, priority: Priority::MAX };
        let message = DeltaKind::Message(Some(IdHash::of(b"id")), timing, Some(sequence));
        for kind in [DeltaKind::Control(cursor), message] {
            let index = state.applied.next();
            let offset = state.end;
            state.apply(&StateDelta {
                index,
                epoch: Epoch(2),
                offset,
                time,
                checksum: 6,
                bytes: 70,
                kind,
                batch: None,
                pack: None,
                recipient: None,
                slot_prefix: 0,
                created: time,
            });
        }
        let plain = state.checkpoint(PARTITION).bytes;
        state.parts.insert(7, Bytes::from_static(b"part"));
        let with_parts = state.snapshot(PARTITION).bytes;
        insta::assert_snapshot!(format!("format-1 {plain:x}\nformat-2 {with_parts:x}"));
    }
}
