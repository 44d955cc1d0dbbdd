//! Checkpoints: the stored form of a partition's state.
//!
//! A checkpoint is a frame, an eight-byte backfill marker and a CRC32C. Frame format 1 holds the
//! fixed fields. Format 2 adds tagged parts, and is written only when there are any, because
//! checkpoints are also sent to peers and to the object store.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::carried::{Carried, CarriedMessage};
use super::cursor::Cursor;
use super::dedup::Window;
use super::epoch_cache::Epochs;
use super::producers::{Newest, PRODUCERS_MAX, Producers};
use super::remote::Archive;
use super::state::{State, first_kept};
use super::time_index::Blocks;
use crate::ids::{EntryIndex, Epoch, Offset, PartitionId, Priority, ProducerId, SubscriptionId};
use crate::level::{BASE_LEVEL, SETTINGS_LEVEL, Versioned};
use crate::time::WallTime;
use crate::wire;
use crate::wire::BadFrame;
use crate::zoo::{Bug, planted};

/// The frame format of a checkpoint that has parts.
const FORMAT_WITH_PARTS: u8 = 2;

/// The tag of the part that holds the carried messages.
const CARRIED_PART: u32 = 15;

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

impl Versioned for Checkpoint {
    fn level(&self) -> u32 {
        if self.bytes.first() == Some(&FORMAT_WITH_PARTS) { SETTINGS_LEVEL } else { BASE_LEVEL }
    }
}

/// The stored form of the state. It omits the dedup window, which is rebuilt from the log.
#[derive(Serialize, Deserialize)]
struct Stored {
    applied: EntryIndex,
    epoch: Epoch,
    epochs: Epochs,
    time: WallTime,
    start: Offset,
    end: Offset,
    chain: u64,
    cursors: BTreeMap<SubscriptionId, Cursor>,
    window_first: Option<EntryIndex>,
    producers: BTreeMap<ProducerId, Newest>,
    delayed: BTreeSet<(WallTime, Offset)>,
    lately: VecDeque<(WallTime, Offset)>,
    ranked: BTreeMap<Offset, Priority>,
    blocks: Blocks,
    archive: Archive,
}

/// The marker after the frame, which says whether the log may lack entries below the checkpoint.
/// The log alone cannot show that, so the marker must be readable even if the checksum fails.
const MARK_WHOLE: [u8; 8] = [0; 8];
const MARK_HOLLOW: [u8; 8] = [0xff; 8];

/// Splits a checkpoint into the checksummed bytes, the marker at their end, and the checksum.
fn split(bytes: &[u8]) -> Option<(&[u8], &[u8; 8], u32)> {
    let (sealed, checksum) = bytes.split_last_chunk::<4>()?;
    let (_, mark) = sealed.split_last_chunk::<8>()?;
    Some((sealed, mark, u32::from_le_bytes(*checksum)))
}

/// Whether a corrupt checkpoint was probably written during a backfill, by the majority of its
/// marker's bits.
pub(super) fn seems_hollow(bytes: &[u8]) -> bool {
    let ones = |mark: &[u8; 8]| u64::from_le_bytes(*mark).count_ones();
    split(bytes).is_none_or(|(_, mark, _)| ones(mark) > 32)
}

impl Stored {
    /// The first entry that is retained on disk.
    fn first_kept(&self) -> Option<EntryIndex> {
        first_kept(&self.blocks, &self.archive)
    }

    /// The first entry that recovery needs.
    fn from(&self) -> EntryIndex {
        self.window_first.unwrap_or(self.applied.next())
    }

    /// Checks the invariants whose violation would make other code panic.
    fn check(&self) -> Result<(), String> {
        let begins = [self.window_first, self.blocks.first(), self.epochs.first()];
        let (next, seam) = (self.applied.next(), self.archive.seam());
        if seam.is_some_and(|seam| seam.first > next || seam.offset > self.end) {
            return Err(format!("local log start {seam:?} is beyond the next entry {next}"));
        }
        let is_there = |index: &EntryIndex| (EntryIndex(1)..=self.applied).contains(index);
        if self.start > self.end || !begins.iter().flatten().all(is_there) {
            let Self { start, end, applied, .. } = self;
            return Err(format!("invalid offsets {start}..{end}, or first entries {begins:?} outside 1..={applied}"));
        }
        let offsets = self.producers.values().map(|newest| newest.offset);
        let distinct: BTreeSet<Offset> = offsets.filter(|offset| *offset < self.end).collect();
        if distinct.len() != self.producers.len() || distinct.len() > PRODUCERS_MAX {
            return Err(format!("{} producers with {} distinct valid offsets", self.producers.len(), distinct.len()));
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
        self.sealed(partition, self.is_hollow)
    }

    /// Encodes the state as a snapshot for a replica that has yet to backfill the log.
    pub(crate) fn hollow(&self, partition: PartitionId) -> Checkpoint {
        self.sealed(partition, true)
    }

    fn sealed(&self, partition: PartitionId, is_hollow: bool) -> Checkpoint {
        let stored = Stored {
            applied: self.applied,
            epoch: self.epoch,
            epochs: self.epochs.clone(),
            time: self.time,
            start: self.start,
            end: self.end,
            chain: self.chain,
            cursors: self.cursors.clone(),
            window_first: self.window.first(),
            producers: self.producers.to_stored(),
            delayed: self.delayed.clone(),
            lately: self.lately.clone(),
            ranked: self.ranked.clone(),
            blocks: self.blocks.clone(),
            archive: self.archive.clone(),
        };
        let from = stored.from();
        let mut parts = super::leases::pack(&self.cursors, &self.parts);
        if !self.carried.is_empty() {
            let messages: Vec<&CarriedMessage> = self.carried.messages().collect();
            parts.insert(CARRIED_PART, wire::encode_state(&messages).into());
        }
        let mut bytes = encode(&stored, &parts);
        bytes.extend_from_slice(if is_hollow { &MARK_HOLLOW } else { &MARK_WHOLE });
        let checksum = checksum(partition, &bytes);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        Checkpoint { applied: self.applied, from, bytes: bytes.into() }
    }

    /// Decodes a checkpoint. Also returns the first entry that recovery must read: the start of the
    /// dedup window or, during a backfill, the first retained entry if that is earlier.
    pub(crate) fn open(
        partition: PartitionId,
        bytes: &[u8],
    ) -> Result<(Self, EntryIndex), BadCheckpoint> {
        let (sealed, mark, sum) = split(bytes).ok_or(BadCheckpoint::Checksum)?;
        if sum != checksum(partition, sealed) {
            return Err(BadCheckpoint::Checksum);
        }
        let is_hollow = match *mark {
            MARK_HOLLOW => true,
            MARK_WHOLE => false,
            mark => return Err(BadCheckpoint::Contradiction(format!("invalid backfill marker {mark:?}"))),
        };
        let (mut stored, mut parts) = decode(&sealed[..sealed.len() - mark.len()])?;
        super::leases::unpack(&mut stored.cursors, &mut parts)?;
        stored.check().map_err(BadCheckpoint::Contradiction)?;
        let mut carried = Carried::default();
        if let Some(part) = parts.remove(&CARRIED_PART) {
            let messages: Vec<CarriedMessage> = wire::decode_state(&part)?;
            if messages.iter().any(|message| message.offset() >= stored.start) {
                return Err(BadCheckpoint::Contradiction("a carried message is in the log".into()));
            }
            messages.into_iter().for_each(|message| carried.insert(message));
        }
        let retained = stored.first_kept().filter(|_| is_hollow);
        let from = retained.map_or(stored.from(), |retained| retained.min(stored.from()));
        let state = Self {
            applied: stored.applied,
            epoch: stored.epoch,
            epochs: stored.epochs,
            time: stored.time,
            start: stored.start,
            end: stored.end,
            chain: if planted(Bug::ChainNotRebuilt) { 0 } else { stored.chain },
            cursors: stored.cursors,
            window: Window::after(stored.time),
            producers: Producers::from_stored(stored.producers),
            delayed: stored.delayed,
            lately: stored.lately,
            carried,
            ranked: stored.ranked,
            blocks: stored.blocks,
            archive: if planted(Bug::ManifestNotRebuilt) {
                Archive::default()
            } else {
                stored.archive
            },
            is_hollow,
            parts,
        };
        Ok((state, from))
    }
}

fn encode(stored: &Stored, parts: &Parts) -> Vec<u8> {
    if parts.is_empty() {
        wire::encode_state(stored)
    } else {
        wire::encode_state_as(FORMAT_WITH_PARTS, &(stored, parts))
    }
}

fn decode(frame: &[u8]) -> Result<(Stored, Parts), BadFrame> {
    if frame.first() == Some(&FORMAT_WITH_PARTS) {
        wire::decode_state_as(FORMAT_WITH_PARTS, frame)
    } else {
        Ok((wire::decode_state(frame)?, Parts::new()))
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
    Contradiction(String),
}

fn checksum(partition: PartitionId, frame: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&partition.0.to_le_bytes()), frame)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::{Note, Step, Timing, What};
    use crate::ids::{ChangeIndex, IdHash, NUMBER_MAX, Sequence};

    const PARTITION: PartitionId = PartitionId(7);

    #[track_caller]
    fn refused(change: impl FnOnce(&mut State)) -> BadCheckpoint {
        let mut state = State::default();
        change(&mut state);
        let stored = state.checkpoint(PARTITION).bytes;
        State::open(PARTITION, &stored).map(|(state, _)| state).expect_err("the checkpoint should be rejected")
    }

    #[test]
    fn a_number_that_is_never_reached_is_damage_whatever_the_checksum_says() {
        let beyond = NUMBER_MAX + 1;
        let cursor = Cursor::at(ChangeIndex(1), Offset(beyond));
        let of_frame = [
            refused(|state| state.applied = EntryIndex(beyond)),
            refused(|state| state.end = Offset(beyond)),
            refused(|state| state.time = WallTime(beyond)),
            refused(|state| state.epoch = Epoch(beyond)),
            refused(|state| state.delayed = [(WallTime(1), Offset(beyond))].into()),
            refused(|state| drop(state.cursors.insert("s".parse().expect("a name"), cursor))),
        ];
        for found in of_frame {
            assert!(matches!(found, BadCheckpoint::Frame(BadFrame::Malformed(_))), "{found:?}");
        }
    }

    #[test]
    fn parts_round_trip_and_raise_the_level() {
        let mut state = State::default();
        assert_eq!(state.checkpoint(PARTITION).level(), BASE_LEVEL);
        state.parts.insert(7, Bytes::from_static(b"part"));
        let checkpoint = state.checkpoint(PARTITION);
        assert_eq!(checkpoint.level(), SETTINGS_LEVEL);
        let (opened, _) = State::open(PARTITION, &checkpoint.bytes).expect("a valid checkpoint");
        assert_eq!(opened.parts, state.parts);
    }

    #[test]
    fn a_state_that_contradicts_itself_is_damage() {
        let found = [
            refused(|state| state.start = Offset(1)),
            refused(|state| {
                let mut cursor = Cursor::at(ChangeIndex(1), Offset(5));
                cursor.contradict();
                state.cursors.insert("s".parse().expect("a name"), cursor);
            }),
            refused(|state| {
                for number in [2, 1] {
                    let (index, time) = (EntryIndex(number), WallTime(20_000 * number));
                    state.blocks.add(index, Offset(0), time, 1 << 20);
                }
            }),
        ];
        for found in found {
            assert!(matches!(found, BadCheckpoint::Contradiction(_)), "{found:?}");
        }
    }

    #[test]
    fn checkpoint_bytes_are_stable() {
        let (epoch, time) = (Epoch(2), WallTime(1_000));
        let mut state = State::default();
        let subscription = "s".parse().expect("a name");
        let cursor = Note::CursorFixed { subscription, created: ChangeIndex(3), at: Offset(0) };
        let sequence = Sequence { producer: "p".parse().expect("a name"), number: 4 };
        let timing = Timing { due: WallTime(5_000), expires: None, priority: Priority::MAX };
        let message = What::Message(IdHash::of(b"id"), timing, Some(sequence));
        for what in [What::Note(cursor), message] {
            let (index, offset) = (state.applied.next(), state.end);
            state.apply(&Step { index, epoch, offset, time, checksum: 6, bytes: 70, what });
        }
        let plain = state.checkpoint(PARTITION).bytes;
        state.parts.insert(7, Bytes::from_static(b"part"));
        let with_parts = state.hollow(PARTITION).bytes;
        insta::assert_snapshot!(format!("format-1 {plain:x}\nformat-2 {with_parts:x}"));
    }
}
