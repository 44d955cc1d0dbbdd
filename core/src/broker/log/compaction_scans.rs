//! Compaction of any number of keys in bounded memory (rule O7).
//!
//! The input is scanned repeatedly. Each scan follows the keys that fit in memory, and marks their
//! superseded messages. Between scans, only two bits per message are kept. When every key has had
//! its turn, a last pass selects the survivors.

use super::compaction::Compaction;
use super::control::ControlRecord;
use super::entry::{BadEntry, Body, Record};
use super::id_queue::IdQueue;
use crate::ids::PartitionId;
use crate::small_limits::Limit;

/// The maximum number of keys that one scan follows. Each takes about 32 bytes.
const SCAN_KEYS_MAX: Limit<usize> = Limit::new(2_000_000, "compaction-keys", &[3, 8]);

/// Applies a [`Compaction`] to archived segments.
///
/// While [`Self::start_scan`] returns `true`, pass every entry to [`Self::scan`]. Then pass every
/// entry to [`Self::survivors`]. All passes must have the same entries, in order, because a message
/// is identified by its position. Offsets would be too sparse for a bit set.
#[derive(Debug)]
pub struct CompactionScans {
    rules: Compaction,
    partition: PartitionId,
    keys_max: usize,
    /// The position of the next message in this pass.
    position: usize,
    /// The position of the newest message of each key that this scan follows.
    newest: IdQueue<usize, 0>,
    /// The messages whose key some scan has followed.
    followed: BitSet,
    superseded: BitSet,
    needs_scan: bool,
}

impl CompactionScans {
    /// Starts a compaction of this partition's entries.
    #[must_use]
    pub fn new(rules: Compaction, partition: PartitionId) -> Self {
        Self {
            needs_scan: rules.options().by_key,
            rules,
            partition,
            keys_max: SCAN_KEYS_MAX.normal(),
            position: 0,
            newest: IdQueue::default(),
            followed: BitSet::default(),
            superseded: BitSet::default(),
        }
    }

    /// Changes the number of keys that one scan follows. Fewer take less memory, and more scans.
    pub fn scale_keys(&mut self, scale: impl FnOnce(usize) -> usize) {
        self.keys_max = scale(self.keys_max).max(1);
    }

    /// Returns to the first entry. Returns `false` if no further scan is needed.
    pub fn start_scan(&mut self) -> bool {
        self.position = 0;
        self.newest = IdQueue::default();
        std::mem::take(&mut self.needs_scan)
    }

    /// Takes the next entry of a scan.
    ///
    /// # Errors
    ///
    /// Returns [`BadEntry`] if the body cannot be decoded.
    pub fn scan(&mut self, entry: &Record) -> Result<(), BadEntry> {
        for message in entry.expand(self.partition)? {
            if !self.followed.contains(self.position) {
                self.follow(&message)?;
            }
            self.position += 1;
        }
        Ok(())
    }

    fn follow(&mut self, message: &Record) -> Result<(), BadEntry> {
        let Some(key) = self.rules.superseding_key(message)? else { return Ok(()) };
        // A full table stays full, so a scan follows either all messages of a key or none.
        let is_full = SCAN_KEYS_MAX.resized(self.keys_max).is_reached(self.newest.len());
        if is_full && self.newest.find(key).is_none() {
            self.needs_scan = true;
            return Ok(());
        }
        self.followed.insert(self.position);
        if let Some(newest) = self.newest.push(key, self.position) {
            self.superseded.insert(*newest);
            *newest = self.position;
        }
        Ok(())
    }

    /// Takes the next entry of the last pass. Returns the entry if all of its messages are kept,
    /// and otherwise the kept ones, expanded.
    ///
    /// # Errors
    ///
    /// Returns [`BadEntry`] if the body cannot be decoded.
    pub fn survivors(&mut self, entry: &Record) -> Result<Vec<Record>, BadEntry> {
        // Otherwise a tombstone could go while its value stays.
        assert!(!self.needs_scan, "survivors are selected after the last scan");
        // A merge keeps the markers, by which a restore tells transactions apart (rule O14).
        if !self.rules.options().by_key
            && !entry.header().is_message
            && matches!(entry.body(), Ok(Body::Note(ControlRecord::Transaction(_))))
        {
            return Ok(vec![entry.clone()]);
        }
        self.rules.filter_entry(self.partition, entry, |message| {
            let is_newest = !self.superseded.contains(self.position);
            self.position += 1;
            self.rules.keeps_if(message, self.rules.options().tombstone_cutoff, |_| is_newest)
        })
    }
}

#[derive(Debug, Default)]
struct BitSet(Vec<u64>);

impl BitSet {
    fn insert(&mut self, position: usize) {
        let word = position / 64;
        if word >= self.0.len() {
            self.0.resize(word + 1, 0);
        }
        self.0[word] |= 1 << (position % 64);
    }

    fn contains(&self, position: usize) -> bool {
        self.0.get(position / 64).is_some_and(|word| word & (1 << (position % 64)) != 0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::broker::log::compaction::tests::message;
    use crate::broker::log::{CompactionOptions, Timing};
    use crate::ids::Offset;
    use crate::time::WallTime;

    const PARTITION: PartitionId = PartitionId(1);
    const KEYS: &[&str] = &["", "a", "b", "c", "d", "e", "f", "g"];

    proptest! {
        #[test]
        fn many_scans_keep_what_one_scan_keeps(
            writes in prop::collection::vec(
                (prop::sample::select(KEYS), any::<bool>(), prop::bool::weighted(0.1)),
                1..100,
            ),
            keys_max in 1..8_usize,
            tombstone_cutoff in prop::option::of(0..3_000_u64),
        ) {
            let mut records = Vec::new();
            for (number, (key, is_tombstone, is_delayed)) in (0..).zip(writes) {
                let payload = if is_tombstone { "" } else { "value" };
                let due = WallTime(if is_delayed { 9_000 } else { 0 });
                let timing = Timing { due, ..Timing::default() };
                records.push(message(3 * number, key, payload, timing));
            }
            let options = CompactionOptions {
                by_key: true,
                end: records[records.len() - 1].header().offset.next(),
                now: WallTime(5_000),
                tombstone_cutoff: tombstone_cutoff.map(WallTime),
            };
            let rules = || Compaction::new(options).without(&[(Offset(30), Offset(45))]);
            let mut expected = rules();
            records.iter().try_for_each(|record| expected.see(record)).expect("valid entries");

            let mut scans = CompactionScans::new(rules(), PARTITION);
            scans.keys_max = keys_max;
            let mut count = 0;
            while scans.start_scan() {
                records.iter().try_for_each(|record| scans.scan(record)).expect("valid entries");
                prop_assert!(scans.newest.len() <= keys_max);
                count += 1;
            }
            prop_assert_eq!(count, expected.keys().div_ceil(keys_max).max(1));
            for record in &records {
                let kept = scans.survivors(record).expect("a valid entry");
                let wanted = expected.survivors(PARTITION, record).expect("a valid entry");
                prop_assert_eq!(kept, wanted);
            }
        }
    }
}
