//! The content of one simulated file, in the page cache and on the disk.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use bytes::Bytes;

use crate::plan::SimRng;

/// Corruption of one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    /// One bit of the byte at this position is inverted.
    BitFlip(usize),
    /// Reads of the sector that holds this position fail.
    UnreadableSector(usize),
    /// The file ends at this position.
    Shortened(usize),
}

#[derive(Clone, Default)]
pub(super) struct Inode {
    sector_bytes: usize,
    /// The content that reads return.
    cache: Vec<u8>,
    durable: Vec<u8>,
    /// The sectors that the next sync writes.
    dirty: BTreeSet<usize>,
    /// The shortest length to which the file was truncated since the last sync.
    truncated_to: Option<usize>,
    unreadable: Vec<Range<usize>>,
}

impl Inode {
    pub(super) fn new(sector_bytes: usize) -> Self {
        Self { sector_bytes, ..Self::default() }
    }

    pub(super) fn content(&self) -> &[u8] {
        &self.cache
    }

    pub(super) fn read(&self, position: usize, length: usize) -> io::Result<Bytes> {
        let start = position.min(self.cache.len());
        let end = position.saturating_add(length).min(self.cache.len());
        if self.unreadable.iter().any(|bad| start.max(bad.start) < end.min(bad.end)) {
            return Err(io::Error::other("the sector is unreadable"));
        }
        Ok(Bytes::copy_from_slice(&self.cache[start..end]))
    }

    pub(super) fn write(&mut self, position: usize, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let end = position + bytes.len();
        self.cache.resize(end.max(self.cache.len()), 0);
        self.cache[position..end].copy_from_slice(bytes);
        self.dirty.extend(position / self.sector_bytes..end.div_ceil(self.sector_bytes));
    }

    /// Shortens the file. The system may already have written the removed part to the disk.
    pub(super) fn truncate(&mut self, length: usize, rng: &mut SimRng) {
        if length < self.cache.len() && rng.percent(50) {
            self.durable.resize(self.durable.len().max(self.cache.len()), 0);
            self.write_back(|| true);
        }
        self.cache.resize(length, 0);
        self.truncated_to = Some(self.truncated_to.map_or(length, |earlier| earlier.min(length)));
        let sectors = length.div_ceil(self.sector_bytes);
        self.dirty.retain(|sector| *sector < sectors);
    }

    pub(super) fn sync(&mut self) {
        if let Some(length) = self.truncated_to.take() {
            self.durable.truncate(length);
        }
        self.durable.resize(self.cache.len(), 0);
        self.write_back(|| true);
        self.dirty.clear();
    }

    /// Writes only some sectors but marks all as clean, as Linux does after a write error.
    pub(super) fn fail_sync(&mut self, rng: &mut SimRng) {
        self.durable.resize(self.durable.len().max(self.cache.len()), 0);
        self.write_back(|| rng.percent(50));
        self.dirty.clear();
    }

    /// Keeps an arbitrary part of the unsynced changes, and drops the cache.
    pub(super) fn lose_power(&mut self, rng: &mut SimRng) {
        if let Some(length) = self.truncated_to.take()
            && rng.percent(50)
        {
            self.durable.truncate(length);
        }
        let old = self.durable.len() as u64;
        let new = self.cache.len() as u64;
        let between = rng.range(old.min(new), old.max(new));
        self.durable.resize(rng.pick(&[old, between, new, new]) as usize, 0);
        let kept_percent = rng.pick(&[0, 50, 80, 95, 100]);
        self.write_back(|| rng.percent(kept_percent));
        self.dirty.clear();
        self.cache.clone_from(&self.durable);
    }

    /// Corrupts the file, and returns the affected positions.
    pub(super) fn damage(&mut self, damage: Damage, rng: &mut SimRng) -> Range<usize> {
        match damage {
            Damage::BitFlip(position) => {
                let bit = 1_u8 << rng.range(0, 7);
                let bytes = [self.cache.get_mut(position), self.durable.get_mut(position)];
                bytes.into_iter().flatten().for_each(|byte| *byte ^= bit);
                position..position + 1
            }
            Damage::UnreadableSector(position) => {
                let start = position - position % self.sector_bytes;
                self.make_unreadable(start..start + self.sector_bytes);
                start..start + self.sector_bytes
            }
            Damage::Shortened(length) => {
                self.cache.truncate(length);
                self.durable.truncate(length);
                length..usize::MAX
            }
        }
    }

    pub(super) fn make_unreadable(&mut self, positions: Range<usize>) {
        self.unreadable.push(positions);
    }

    /// Replaces bytes in the cache and on the disk, within their lengths.
    pub(super) fn overwrite(&mut self, position: usize, bytes: &[u8]) {
        for content in [&mut self.cache, &mut self.durable] {
            content.iter_mut().skip(position).zip(bytes).for_each(|(old, new)| *old = *new);
        }
    }

    /// Copies dirty sectors to the disk, within its current length. They stay dirty.
    fn write_back(&mut self, mut is_written: impl FnMut() -> bool) {
        let length = self.cache.len().min(self.durable.len());
        for sector in &self.dirty {
            let start = (sector * self.sector_bytes).min(length);
            let end = (start + self.sector_bytes).min(length);
            if is_written() {
                self.durable[start..end].copy_from_slice(&self.cache[start..end]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The contents that power losses leave of a synced `aa` after `change`.
    fn outcomes(change: impl Fn(&mut Inode, &mut SimRng)) -> BTreeSet<Vec<u8>> {
        let outcome = |seed| {
            let mut inode = Inode::new(2);
            let mut rng = SimRng::new(seed, 0);
            inode.write(0, b"aa");
            inode.sync();
            change(&mut inode, &mut rng);
            inode.lose_power(&mut rng);
            inode.cache
        };
        (0..1_000).map(outcome).collect()
    }

    #[test]
    fn power_loss_tears_only_unsynced_writes() {
        let outcomes = outcomes(|inode, _| inode.write(2, b"bbcc"));
        assert!(outcomes.iter().all(|content| content.starts_with(b"aa")));
        for expected in [&b"aa"[..], b"aab", b"aa\0\0cc", b"aabbcc"] {
            assert!(outcomes.contains(expected), "{expected:?}");
        }
    }

    #[test]
    fn power_loss_may_undo_a_truncation() {
        let outcomes = outcomes(|inode, rng| inode.truncate(0, rng));
        assert!(outcomes.contains(&b""[..]) && outcomes.contains(&b"aa"[..]));
    }

    #[test]
    fn sectors_of_a_failed_sync_are_durable_only_if_written_again() {
        let after_failure = |rewritten: &'static [u8]| {
            outcomes(move |inode, rng| {
                inode.write(2, b"bb");
                inode.fail_sync(rng);
                inode.write(2, rewritten);
                inode.sync();
            })
        };
        assert!(after_failure(b"").contains(&b"aa\0\0"[..]));
        assert_eq!(after_failure(b"bb"), BTreeSet::from([b"aabb".to_vec()]));
    }
}
