//! The state of a pipeline: an ordered map of bytes. Its owner stores the rows, and the pipeline
//! holds only the changes of the current step.
//!
//! Each call lends the stored rows to the pipeline, which reads them by key or by a forward seek. A
//! new leader therefore does not have to scan the state before it continues.
//!
//! Timers and unfinished work are rows too, so they survive a failover. Each kind has its own
//! [`Section`], which is read as a queue in the order of its keys. The pipeline remembers the first
//! key of each queue, so that it can check for due work without a read.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::extensions::Environment;
use super::limit_error::LimitError;
use super::row_error::RowError;
use super::value::{Value, sort_key};
use crate::ids::IdHash;
use crate::wire::{self, BadFrame};

/// The maximum encoded size of the key of a group, a join or a table row, in bytes.
pub const KEY_BYTES_MAX: usize = 480;
/// The bytes that a row counts in addition to its key and value, as in a task's table.
const ROW_OVERHEAD_BYTES: usize = 65;
/// The fuel for passing over a row that the step has deleted. It ends a step that does so often.
const SKIP_FUEL: u64 = 2_000;
/// The length above which [`short_key`] hashes a key.
const SHORT_KEY_BYTES_MAX: usize = 48;

/// The rows that earlier steps have written.
pub(crate) trait StoredRows {
    fn get(&self, key: &[u8]) -> Option<Bytes>;

    /// Returns the first row that has the prefix and is not below `from`, which has it too.
    fn seek(&self, prefix: &[u8], from: &[u8]) -> Option<(Bytes, Bytes)>;
}

/// The first byte of a key. Keys and values are stored forms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Section {
    /// The watermarks and counters.
    Progress = b'p',
    /// The reason why a job has stopped.
    Failure = b'f',
    /// An open group, by the end of its window and its key.
    Group = b'g',
    /// A slice of hopping windows, or an open session, by its key and its start.
    Slice = b's',
    /// A key whose slices or sessions may have a window to close, after the time of that.
    Timer = b'd',
    /// A left row of a join: by key, time and arrival, or by key and identity.
    Left = b'l',
    /// A right row of a join: by key, time and arrival, or by key and message key.
    Right = b'r',
    /// The key of a row of an interval join, after the time at which the row expires.
    JoinExpiry = b'x',
    /// The join key of a joined table's row, by its message key.
    JoinKey = b'k',
    /// A row of the job's table, by its key. It may also hold its group.
    Table = b't',
    /// The key of a table's row, after the end of its window.
    TableExpiry = b'w',
    /// The current version of a changing input's row, by its identity.
    Input = b'i',
    /// A distinct value of an aggregate, by the end of its window, its group and the aggregate.
    Value = b'v',
    /// A result that competes for a row of the table, by that row's key and then best first.
    Candidate = b'c',
    /// The best result of `DISTINCT` so far, by its values.
    Seen = b'n',
    /// The next left row to join again, by the join key whose right rows have changed.
    Refresh = b'j',
    /// The time at which a key expires.
    Deadline = b'e',
    /// A key that may have expired, after the time of that.
    Expiry = b'y',
    /// The next value of an expired group to remove, by the prefix of its values.
    Purge = b'z',
    /// A row that is being joined over several steps, by its side. This and the next three need
    /// feature level 10.
    Deferred = b'q',
    /// The mark of a left row whose matches are stored as pairs, by join key and identity.
    Wide = b'a',
    /// The effects of one match of such a row, by its identity and the right row's message key.
    Pair = b'b',
    /// The next such row to join with a changed right row, by that row's join key and message key.
    PairRefresh = b'h',
}

/// The writes that are not stored yet.
#[derive(Debug, Default)]
pub(super) struct Changes {
    rows: BTreeMap<Bytes, Option<Bytes>>,
    /// An upper bound: overwritten values are not subtracted.
    bytes: usize,
    /// The start of each section that is read as a queue. Polling one then needs no read, and does
    /// not pass over the rows that were deleted from it.
    fronts: BTreeMap<u8, QueueHead>,
    /// The variety of the keys of each section that [`State::may_have_other_family`] has asked for.
    families: BTreeMap<u8, KeyFamilies>,
}

/// The families of the values with which a section's keys start, or have started. The byte after
/// the section tells the family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyFamilies {
    Empty,
    One(u8),
    Several,
}

#[derive(Debug)]
enum QueueHead {
    Empty,
    At(Bytes),
    After(Bytes),
}

/// The stored rows with the changes applied.
pub(super) struct State<'a> {
    stored: &'a dyn StoredRows,
    changes: &'a mut Changes,
    env: &'a Environment<'a>,
}

impl Section {
    /// The prefixes of the sections that grow with the input.
    pub(crate) const PAGED: &'static [&'static [u8]] = &[
        &[Self::Group as u8],
        &[Self::Slice as u8],
        &[Self::Timer as u8],
        &[Self::Left as u8],
        &[Self::Right as u8],
        &[Self::JoinExpiry as u8],
        &[Self::JoinKey as u8],
        &[Self::Table as u8],
        &[Self::TableExpiry as u8],
        &[Self::Input as u8],
        &[Self::Value as u8],
        &[Self::Candidate as u8],
        &[Self::Seen as u8],
        &[Self::Refresh as u8],
        &[Self::Deadline as u8],
        &[Self::Expiry as u8],
        &[Self::Purge as u8],
        &[Self::Deferred as u8],
        &[Self::Wide as u8],
        &[Self::Pair as u8],
        &[Self::PairRefresh as u8],
    ];

    pub(crate) fn key(self, parts: &[&[u8]]) -> Vec<u8> {
        let mut key = Vec::with_capacity(1 + parts.iter().map(|part| part.len()).sum::<usize>());
        key.push(self as u8);
        parts.iter().for_each(|part| key.extend_from_slice(part));
        key
    }
}

impl KeyFamilies {
    fn with(self, family: u8) -> Self {
        if self == Self::Empty || self == Self::One(family) {
            Self::One(family)
        } else {
            Self::Several
        }
    }
}

impl Changes {
    /// Writes a row, or deletes it.
    pub(super) fn set(&mut self, key: Bytes, value: Option<Bytes>) {
        if let Some(front) = self.fronts.get_mut(&key[0]) {
            match (&*front, &value) {
                (QueueHead::At(first) | QueueHead::After(first), Some(_)) if *first < key => {}
                (_, Some(_)) => *front = QueueHead::At(key.clone()),
                (QueueHead::At(first), None) if *first == key => {
                    *front = QueueHead::After(key.clone())
                }
                (_, None) => {}
            }
        }
        if value.is_some()
            && let Some(families) = self.families.get_mut(&key[0])
        {
            *families = families.with(key[1]);
        }
        self.bytes += row_bytes(&key, value.as_deref().unwrap_or_default());
        self.rows.insert(key, value);
    }

    /// The first key of a section.
    pub(super) fn first(&self, section: Section, stored: &dyn StoredRows) -> Option<Bytes> {
        let from: &[u8] = match self.fronts.get(&(section as u8)) {
            Some(QueueHead::Empty) => return None,
            Some(QueueHead::At(key)) => return Some(key.clone()),
            Some(QueueHead::After(key)) => key,
            None => &[],
        };
        self.seek(&[section as u8], from, stored, || ()).map(|(key, _)| key)
    }

    /// The number of changed rows, and an upper bound of their size.
    pub(super) fn size(&self) -> (usize, usize) {
        (self.rows.len(), self.bytes)
    }

    pub(super) fn take(&mut self) -> Vec<(Bytes, Option<Bytes>)> {
        self.bytes = 0;
        std::mem::take(&mut self.rows).into_iter().collect()
    }

    fn seek(
        &self,
        prefix: &[u8],
        from: &[u8],
        stored: &dyn StoredRows,
        on_skip: impl Fn(),
    ) -> Option<(Bytes, Bytes)> {
        let mut from = from.max(prefix).to_vec();
        loop {
            let next = stored.seek(prefix, &from);
            let end = next.as_ref().map_or(Bound::Unbounded, |(key, _)| Bound::Included(&key[..]));
            let written = (self.rows.range::<[u8], _>((Bound::Included(&from[..]), end)))
                .take_while(|(key, _)| key.starts_with(prefix))
                .find_map(|(key, value)| value.clone().map(|value| (key.clone(), value)));
            match (written, next) {
                (None, Some((key, _))) if self.rows.contains_key(&key) => from = successor(&key),
                (written, next) => return written.or(next),
            }
            on_skip();
        }
    }
}

impl<'a> State<'a> {
    pub(super) fn new(
        stored: &'a dyn StoredRows,
        changes: &'a mut Changes,
        env: &'a Environment<'a>,
    ) -> Self {
        Self { stored, changes, env }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.changes.rows.get(key).cloned().unwrap_or_else(|| self.stored.get(key))
    }

    pub(super) fn read<T: DeserializeOwned>(&self, key: &[u8]) -> Option<T> {
        self.decode(&self.get(key)?)
    }

    /// Decodes a stored value. A failure is reported, so that the step does not commit.
    pub(super) fn decode<T: DeserializeOwned>(&self, stored: &[u8]) -> Option<T> {
        self.try_decode(stored).ok()
    }

    /// Like [`Self::decode`], but also returns the error.
    pub(super) fn try_decode<T: DeserializeOwned>(&self, stored: &[u8]) -> Result<T, BadFrame> {
        wire::decode(stored).inspect_err(|_| self.env.report_damaged_state())
    }

    /// The first row with a prefix that is not below `from`.
    pub(super) fn seek(&self, prefix: &[u8], from: &[u8]) -> Option<(Bytes, Bytes)> {
        self.changes.seek(prefix, from, self.stored, || self.env.spend(SKIP_FUEL))
    }

    /// The rows with a prefix, sorted by key, without the keys below `from`.
    pub(super) fn scan(
        &self,
        prefix: &[u8],
        mut from: Vec<u8>,
    ) -> impl Iterator<Item = (Bytes, Bytes)> {
        std::iter::from_fn(move || self.seek(prefix, &from).inspect(|row| from = successor(&row.0)))
    }

    /// The first key of a section.
    pub(super) fn first(&mut self, section: Section) -> Option<Bytes> {
        let first = self.changes.first(section, self.stored);
        self.changes
            .fronts
            .insert(section as u8, first.clone().map_or(QueueHead::Empty, QueueHead::At));
        first
    }

    /// Whether a section whose keys start with a value may have one of another family than the
    /// first value of `key`. Only the first call for a section reads it.
    pub(super) fn may_have_other_family(&mut self, section: Section, key: &[u8]) -> bool {
        let families = match self.changes.families.get(&(section as u8)) {
            Some(known) => *known,
            None => {
                let found = self.read_families(section);
                self.changes.families.insert(section as u8, found);
                found
            }
        };
        families.with(key[0]) == KeyFamilies::Several
    }

    fn read_families(&self, section: Section) -> KeyFamilies {
        let prefix = [section as u8];
        let Some((first, _)) = self.seek(&prefix, &[]) else { return KeyFamilies::Empty };
        match self.seek(&prefix, &[section as u8, first[1].saturating_add(1)]) {
            Some(_) => KeyFamilies::Several,
            None => KeyFamilies::One(first[1]),
        }
    }

    /// The first key of a section whose keys start with a time, and that time, if it is not after
    /// `now`.
    pub(super) fn due(&mut self, section: Section, now: i64) -> Option<(i64, Bytes)> {
        let key = self.first(section)?;
        Some((read_time(&key[1..]).filter(|time| *time <= now)?, key))
    }

    pub(super) fn put(&mut self, key: impl Into<Bytes>, value: Bytes) {
        self.changes.set(key.into(), Some(value));
    }

    pub(super) fn write(&mut self, key: impl Into<Bytes>, value: &impl Serialize) {
        // The copy has no spare capacity.
        self.put(key, Bytes::copy_from_slice(&wire::encode(value)));
    }

    pub(super) fn delete(&mut self, key: &[u8]) {
        self.changes.set(Bytes::copy_from_slice(key), None);
    }

    /// Deletes a row if it exists, and returns its value.
    pub(super) fn take(&mut self, key: &[u8]) -> Option<Bytes> {
        self.get(key).inspect(|_| self.delete(key))
    }
}

/// The first key after `key`.
pub(super) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

pub(super) fn row_bytes(key: &[u8], value: &[u8]) -> usize {
    key.len() + value.len() + ROW_OVERHEAD_BYTES
}

/// Encodes a time as bytes that sort in the same order.
pub(super) fn time_key(time: i64) -> [u8; 8] {
    (time ^ i64::MIN).to_be_bytes()
}

/// Decodes the time at the start of `bytes`.
pub(super) fn read_time(bytes: &[u8]) -> Option<i64> {
    bytes.first_chunk().map(|time| i64::from_be_bytes(*time) ^ i64::MIN)
}

/// Encodes values as part of a key, unless they are too long.
pub(super) fn bounded_key(values: &[Value]) -> Result<Vec<u8>, RowError> {
    let key = sort_key(values);
    check_key_length(&key)?;
    Ok(key)
}

pub(super) fn check_key_length(key: &[u8]) -> Result<(), RowError> {
    if key.len() > KEY_BYTES_MAX {
        return Err(LimitError::Key { bytes: key.len(), bytes_max: KEY_BYTES_MAX }.into());
    }
    Ok(())
}

/// Encodes bytes of any length as the last part of a key. Short ones are not hashed, so that
/// consecutive ids share a page.
pub(super) fn short_key(bytes: &[u8]) -> Vec<u8> {
    match bytes.len() {
        length @ ..=SHORT_KEY_BYTES_MAX => [&[length as u8][..], bytes].concat(),
        _ => [&[u8::MAX][..], &IdHash::of(bytes).0.to_be_bytes()].concat(),
    }
}

/// Reverses the order of encoded values, none of which is a prefix of another.
pub(super) fn invert(key: &mut [u8]) {
    key.iter_mut().for_each(|byte| *byte = !*byte);
}
