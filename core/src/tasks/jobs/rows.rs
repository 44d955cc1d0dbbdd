//! The rows that a job's task keeps besides those of its operators. Keys and values are stored
//! forms. The operators' keys start with a lower-case letter.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::streams::{Section, StoredRows};
use crate::tasks::runtime::{TableLayout, TaskContext, row_bytes};
use crate::wire;

/// The definition that the state belongs to, with its revision.
pub(super) const INSTALLED: &[u8] = b"D";
/// The stage of a replacement, until it is complete.
pub(super) const STAGE: &[u8] = b"R";
/// The key of the next group whose result a replaced table computes again. It needs level 11.
pub(super) const PROJECTION: &[u8] = b"P";
/// A key of a replaced table's topic, by its hash, while the new plan has not written it.
pub(super) const LEFTOVER: &[u8] = b"L";
/// The key ranges by which results are routed.
pub(super) const ROUTES: &[u8] = b"O";
/// The partition count by which results are routed, with modulo routing. It needs level 11.
pub(super) const MODULO_ROUTES: &[u8] = b"M";
/// The newest result of a lane, by the lane's input.
pub(super) const SAMPLE: &[u8] = b"S";
/// The same for the lane's newest input row, as if WHERE had kept it.
pub(super) const UNFILTERED: &[u8] = b"U";
/// The job's number of resumes when the task last left out a row.
pub(super) const INCOMPLETE: &[u8] = b"I";
/// The newest reported gap of each input, while the task has a stored failure.
pub(super) const GAPS: &[u8] = b"G";

/// The starts of the keys of paged rows.
pub(super) const PAGED: [&[u8]; Section::PAGED.len() + 1] = {
    let mut all = [LEFTOVER; Section::PAGED.len() + 1];
    all.split_at_mut(Section::PAGED.len()).0.copy_from_slice(Section::PAGED);
    all
};

pub(super) const LAYOUT: TableLayout =
    TableLayout { paged: &PAGED, has_own_limits: true, holder_of: None };

/// A write for a step, where `None` deletes the row.
pub(super) type Write = (Bytes, Option<Bytes>);

impl StoredRows for TaskContext<'_> {
    fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.read(key)
    }

    fn seek(&self, prefix: &[u8], from: &[u8]) -> Option<(Bytes, Bytes)> {
        self.scan_paged(prefix, from).next()
    }
}

pub(super) fn read<T: DeserializeOwned>(key: &[u8], ctx: &TaskContext<'_>) -> Option<T> {
    wire::decode_any(ctx.get(key)?).ok()
}

/// Whether a row exists, but cannot be decoded.
pub(super) fn is_damaged<T: DeserializeOwned>(key: &[u8], ctx: &TaskContext<'_>) -> bool {
    ctx.get(key).is_some() && read::<T>(key, ctx).is_none()
}

pub(super) fn write(key: &[u8], value: &impl Serialize) -> Write {
    (Bytes::copy_from_slice(key), Some(wire::encode(value).into()))
}

/// Like [`write`], with tagged fields if the cluster's level allows them.
pub(super) fn write_tagged(key: &[u8], value: &impl Serialize, ctx: &TaskContext<'_>) -> Write {
    (Bytes::copy_from_slice(key), Some(wire::encode_at(ctx.view.level, value).into()))
}

pub(super) fn deletion(key: &[u8]) -> Write {
    (Bytes::copy_from_slice(key), None)
}

/// The size of the operators' state.
pub(super) fn state_bytes(ctx: &TaskContext<'_>) -> u64 {
    let key = Section::Progress.key(&[]);
    // The table adds a byte to each key.
    let progress = ctx.read(&key).map_or(0, |row| row_bytes(&key, &row) + 1);
    let paged: usize = Section::PAGED.iter().map(|prefix| ctx.paged(prefix).bytes).sum();
    (progress + paged) as u64
}
