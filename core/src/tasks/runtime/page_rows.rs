//! The encoding of a page's rows, and the filter of their keys.
//!
//! A row is the lengths of its key and its value, and then both. Pages end with the process, so
//! this is no stored form.

use std::hash::Hasher as _;

use crate::digest::Digest;

const HEADER_BYTES: usize = 6;
/// The length of the value of a deleted row.
const DELETED: u32 = u32::MAX;
/// The number of keys per 64 bits of a filter, for about 1% of false positives.
const KEYS_PER_WORD: usize = 5;

/// A key, and its value unless the row is deleted.
pub(super) type Write<'a> = (&'a [u8], Option<&'a [u8]>);

/// Sorted rows in one buffer.
#[derive(Debug, Default)]
pub(super) struct PageRows {
    bytes: Vec<u8>,
    starts: Vec<usize>,
}

/// A Bloom filter. An empty one may contain every key.
#[derive(Debug, Default)]
pub(super) struct KeyFilter(Box<[u64]>);

impl PageRows {
    pub(super) fn decode(bytes: Vec<u8>) -> Self {
        let mut starts = Vec::with_capacity(bytes.len() / 64);
        let mut start = 0;
        for write in writes(&bytes) {
            starts.push(start);
            start += encoded_len(write);
        }
        Self { bytes, starts }
    }

    pub(super) fn encoded(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn count(&self) -> usize {
        self.starts.len()
    }

    /// Returns the key of the row at a position.
    #[inline]
    pub(super) fn key_at(&self, at: usize) -> &[u8] {
        self.key_from(self.starts[at])
    }

    /// Returns the first row whose key is not below `from`.
    pub(super) fn seek(&self, from: &[u8]) -> Option<(&[u8], &[u8])> {
        let start = *self.starts.get(self.search(from).unwrap_or_else(|at| at))?;
        let (key, value) = first_write(&self.bytes[start..])?;
        Some((key, value?))
    }

    pub(super) fn apply(&mut self, write: Write<'_>) {
        let found = self.search(write.0);
        let at = found.unwrap_or_else(|at| at);
        let after = at + usize::from(found.is_ok());
        let start = self.start_of(at);
        let end = self.start_of(after);
        let total = self.bytes.len();
        let length = write.1.map_or(0, |_| encoded_len(write));
        if length != end - start {
            let new_total = total + length - (end - start);
            self.bytes.resize(total.max(new_total), 0);
            self.bytes.copy_within(end..total, start + length);
            self.bytes.truncate(new_total);
            self.bytes.shrink_to(4 * new_total);
            self.starts[after..].iter_mut().for_each(|one| *one = *one + new_total - total);
            self.starts.splice(at..after, write.1.map(|_| start));
        }
        if write.1.is_some() {
            encode(write, &mut self.bytes[start..start + length]);
        }
    }

    /// Splits off about half of the bytes. There must be two rows.
    pub(super) fn split_off(&mut self) -> Self {
        let middle = self.starts.partition_point(|start| *start < self.bytes.len() / 2);
        let at = middle.clamp(1, self.count() - 1);
        let upper = self.bytes.split_off(self.starts[at]);
        self.starts.truncate(at);
        self.bytes.shrink_to_fit();
        Self::decode(upper)
    }

    fn start_of(&self, at: usize) -> usize {
        self.starts.get(at).copied().unwrap_or(self.bytes.len())
    }

    fn search(&self, key: &[u8]) -> Result<usize, usize> {
        self.starts.binary_search_by(|start| self.key_from(*start).cmp(key))
    }

    #[inline]
    fn key_from(&self, start: usize) -> &[u8] {
        let length = u16::from_le_bytes([self.bytes[start], self.bytes[start + 1]]);
        &self.bytes[start + HEADER_BYTES..][..usize::from(length)]
    }
}

impl KeyFilter {
    pub(super) fn of(rows: &PageRows) -> Self {
        let mut filter = Self(vec![0; rows.count() / KEYS_PER_WORD + 1].into());
        writes(&rows.bytes).for_each(|(key, _)| filter.insert(key));
        filter
    }

    pub(super) fn insert(&mut self, key: &[u8]) {
        if let Some((word, bits)) = self.place(key) {
            self.0[word] |= bits;
        }
    }

    pub(super) fn may_contain(&self, key: &[u8]) -> bool {
        self.place(key).is_none_or(|(word, bits)| self.0[word] & bits == bits)
    }

    /// All bits of a key are in one word, so that a test touches one cache line.
    fn place(&self, key: &[u8]) -> Option<(usize, u64)> {
        let mut digest = Digest::default();
        digest.write(key);
        let hash = digest.finish();
        let bits = (0..5_u32).fold(0_u64, |bits, part| bits | 1_u64 << (hash >> (6 * part) & 63));
        Some((((hash >> 32) as usize).checked_rem(self.0.len())?, bits))
    }
}

/// Appends a write to a list, and leaves it no spare capacity.
pub(super) fn append(write: Write<'_>, list: &mut Vec<u8>) {
    let start = list.len();
    let length = encoded_len(write);
    list.reserve_exact(length);
    list.resize(start + length, 0);
    encode(write, &mut list[start..]);
}

/// Returns the rows of a page, or the writes of a list.
pub(super) fn writes(mut bytes: &[u8]) -> impl Iterator<Item = Write<'_>> {
    std::iter::from_fn(move || {
        let write = first_write(bytes)?;
        bytes = &bytes[encoded_len(write)..];
        Some(write)
    })
}

pub(super) fn encoded_len(write: Write<'_>) -> usize {
    let (key, value) = write;
    HEADER_BYTES + key.len() + value.map_or(0, <[u8]>::len)
}

fn encode(write: Write<'_>, out: &mut [u8]) {
    let (key, value) = write;
    let (header, body) = out.split_at_mut(HEADER_BYTES);
    header[..2].copy_from_slice(&(key.len() as u16).to_le_bytes());
    header[2..].copy_from_slice(&value.map_or(DELETED, |value| value.len() as u32).to_le_bytes());
    body[..key.len()].copy_from_slice(key);
    body[key.len()..].copy_from_slice(value.unwrap_or_default());
}

fn first_write(bytes: &[u8]) -> Option<Write<'_>> {
    let (&[low, high, value @ ..], body) = bytes.split_first_chunk::<HEADER_BYTES>()?;
    let (key, rest) = body.split_at_checked(u16::from_le_bytes([low, high]).into())?;
    match u32::from_le_bytes(value) {
        DELETED => Some((key, None)),
        length => Some((key, Some(rest.get(..length as usize)?))),
    }
}
