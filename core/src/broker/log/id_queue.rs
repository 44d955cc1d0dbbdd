//! A FIFO queue of ids with lookups that cost one or two cache misses at any length.
//!
//! A hash table maps each id to its position in the queue. A slot is four bytes: the low bits of
//! the entry's number and a tag from its hash. Each id has two candidate buckets of one cache line
//! each. Popping leaves the table alone: the stale number is out of range, so a later id reuses the
//! slot.
//!
//! Ids are unkeyed hashes, so a client can make many collide. An id whose buckets are both full
//! spills into a tree, which bounds the cost and does not slow down other ids. The table grows
//! incrementally, so no operation waits for a million ids to be rehashed.

use std::collections::{BTreeMap, VecDeque, vec_deque};

use crate::ids::IdHash;

/// Slots per bucket: one cache line.
const BUCKET_SLOTS: usize = 16;
/// Average ids per bucket at which the table doubles.
const BUCKET_IDS: usize = 10;
/// Queue length up to which lookups scan linearly, without a table.
const SCANNED_MAX: usize = 8;
/// Ids migrated to a new table per push or pop.
const MIGRATION_STEP: usize = 4;
/// The number of ids that are worth prefetching together.
pub(crate) const PREFETCHED_IDS: usize = 32;
/// Bits of a slot that hold the entry's number. The rest hold the id's tag.
const NUMBER_BITS: u32 = 22;
const NUMBER_MASK: u32 = (1 << NUMBER_BITS) - 1;
/// Number of entries that `NUMBER_BITS` can distinguish. Further entries spill into the tree.
const NUMBERED_MAX: usize = 1 << NUMBER_BITS;
/// A full queue grows by its length divided by this.
const GROWTH_DIVISOR: usize = 3;
/// The queue shrinks when its capacity exceeds its length by this factor.
const SHRINK_FACTOR: usize = 8;

/// An unused slot. A used slot is never zero, because its tag is not.
const EMPTY: u32 = 0;

// Migration must finish well before the new table fills up.
const _: () = assert!(MIGRATION_STEP >= 2);

/// Unique ids in insertion order, each with a value. Shrinking keeps capacity for `KEPT` entries.
///
/// Invariant, checked by [`IdQueue::check`]: every entry can be found by its id.
#[derive(Clone, Debug)]
pub(crate) struct IdQueue<T, const KEPT: usize> {
    entries: VecDeque<Entry<T>>,
    /// The sequence number of the first entry. Later entries are numbered consecutively.
    first: u64,
    /// The hash table from id to entry number. Empty while the queue is short enough to scan.
    table: Table,
    /// The previous table, and the range of entry numbers not yet migrated from it.
    old_table: Option<(Table, u64, u64)>,
    /// The numbers of the entries that found no free slot.
    spilled: BTreeMap<IdHash, u64>,
}

impl<T, const KEPT: usize> IntoIterator for IdQueue<T, KEPT> {
    type Item = (IdHash, T);
    type IntoIter = std::iter::Map<vec_deque::IntoIter<Entry<T>>, fn(Entry<T>) -> Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        self.entries.into_iter().map(|Entry { id, value }| (id_of(id), value))
    }
}

/// An id and its value. The id is stored as two `u64`s, to avoid the alignment padding of `u128`.
#[derive(Clone, Debug)]
pub(crate) struct Entry<T> {
    id: [u64; 2],
    value: T,
}

/// A hash table of cache-line-sized buckets.
#[derive(Clone, Debug, Default)]
struct Table(Vec<Bucket>);

#[derive(Clone, Copy, Debug)]
#[repr(align(64))]
struct Bucket([u32; BUCKET_SLOTS]);

impl<T, const KEPT: usize> Default for IdQueue<T, KEPT> {
    fn default() -> Self {
        Self {
            entries: VecDeque::new(),
            first: 0,
            table: Table::default(),
            old_table: None,
            spilled: BTreeMap::new(),
        }
    }
}

impl<T, const KEPT: usize> IdQueue<T, KEPT> {
    /// Creates a queue that takes this many ids without growing.
    pub(crate) fn with_capacity(ids: usize) -> Self {
        let mut queue = Self { entries: VecDeque::with_capacity(ids), ..Self::default() };
        if ids > SCANNED_MAX {
            queue.table = Table::new(ids.div_ceil(BUCKET_IDS).next_power_of_two().max(2));
        }
        queue
    }

    /// The number of ids.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The value of an id, if present.
    pub(crate) fn find(&self, id: IdHash) -> Option<&T> {
        self.position(id).map(|at| &self.entries[at].value)
    }

    /// Loads the buckets of ids into the cache. Their cache misses then overlap, instead
    /// of delaying one lookup after the other.
    pub(crate) fn prefetch(&self, ids: impl Iterator<Item = IdHash> + Clone) {
        self.table.prefetch(ids.clone().map(words));
        if let Some((table, ..)) = &self.old_table {
            table.prefetch(ids.map(words));
        }
    }

    /// The value of the first id.
    pub(crate) fn front(&self) -> Option<&T> {
        self.entries.front().map(|entry| &entry.value)
    }

    /// The length of the prefix of values that meet a condition.
    pub(crate) fn count_before(&self, is_before: impl Fn(&T) -> bool) -> usize {
        self.entries.partition_point(|entry| is_before(&entry.value))
    }

    /// The value at a position.
    pub(crate) fn get(&self, at: usize) -> Option<&T> {
        self.entries.get(at).map(|entry| &entry.value)
    }

    /// The ids from a position on, with their values.
    pub(crate) fn iter_from(&self, at: usize) -> impl DoubleEndedIterator<Item = (IdHash, &T)> {
        self.entries.range(at..).map(|entry| (id_of(entry.id), &entry.value))
    }

    /// Appends an id. If it is already present, changes nothing and returns its value.
    pub(crate) fn push(&mut self, id: IdHash, value: T) -> Option<&mut T> {
        if let Some(at) = self.position(id) {
            return Some(&mut self.entries[at].value);
        }
        if self.entries.len() == self.entries.capacity() {
            // A ring touches all of its capacity, so doubling would waste up to half of the memory.
            self.entries.reserve_exact(1 + self.entries.len() / GROWTH_DIVISOR);
        }
        self.entries.push_back(Entry { id: words(id), value });
        if self.entries.len() > self.table.ids_max() {
            self.grow();
        }
        self.index_entry(self.first + self.entries.len() as u64 - 1);
        self.migrate(MIGRATION_STEP);
        None
    }

    /// All ids with their values, in insertion order.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (IdHash, &T)> {
        self.iter_from(0)
    }

    /// Gives an entry another id, which must be absent. The entry keeps its position.
    pub(crate) fn rename(&mut self, old: IdHash, new: IdHash) {
        if let Some(at) = self.position(old) {
            self.spilled.remove(&old);
            self.entries[at].id = words(new);
            self.index_entry(self.first + at as u64);
        }
    }

    /// Removes the first id.
    pub(crate) fn pop(&mut self) -> Option<T> {
        let entry = self.entries.pop_front()?;
        self.first += 1;
        if !self.spilled.is_empty() {
            self.spilled.remove(&id_of(entry.id));
        }
        self.migrate(MIGRATION_STEP);
        let capacity = self.entries.capacity();
        if capacity > KEPT && self.entries.len() < capacity / SHRINK_FACTOR {
            self.shrink();
        }
        Some(entry.value)
    }

    pub(crate) fn capacity(&self) -> usize {
        self.entries.capacity()
    }

    /// Releases the spare capacity, if that is most of it.
    pub(crate) fn release_spare(&mut self) {
        if self.entries.capacity() > 2 * self.entries.len() {
            self.shrink();
            self.entries.shrink_to_fit();
        }
    }

    /// Removes the first id if it equals `id`.
    pub(crate) fn pop_if(&mut self, id: IdHash) -> Option<T> {
        if self.entries.front()?.id == words(id) { self.pop() } else { None }
    }

    /// Checks that the first, middle and last entries can be found.
    pub(crate) fn check(&self) -> Result<(), String> {
        let end = self.entries.len();
        for at in [0, end / 2, end.saturating_sub(1)] {
            if let Some(entry) = self.entries.get(at)
                && self.position(id_of(entry.id)) != Some(at)
            {
                return Err(format!("entry {at} of {end} cannot be found by its id"));
            }
        }
        Ok(())
    }

    fn position(&self, id: IdHash) -> Option<usize> {
        let id = words(id);
        if self.table.0.is_empty() {
            return self.entries.iter().position(|entry| entry.id == id);
        }
        let found = self.position_in(&self.table, id);
        let found = found.or_else(|| self.position_in(&self.old_table.as_ref()?.0, id));
        found.or_else(|| {
            let spilled = (!self.spilled.is_empty()).then(|| self.spilled.get(&id_of(id)));
            spilled.flatten().map(|number| (number - self.first) as usize)
        })
    }

    fn position_in(&self, table: &Table, id: [u64; 2]) -> Option<usize> {
        let buckets = table.buckets(id).map(|bucket| &table.0[bucket]);
        let tagged = |bucket: &Bucket| bucket.select(|slot| slot >> NUMBER_BITS == tag(id));
        let mut candidates = tagged(buckets[0]) | tagged(buckets[1]) << BUCKET_SLOTS;
        while candidates != 0 {
            let slot = candidates.trailing_zeros() as usize;
            let at = self.position_of(buckets[slot / BUCKET_SLOTS].0[slot % BUCKET_SLOTS]);
            if self.entries.get(at).is_some_and(|entry| entry.id == id) {
                return Some(at);
            }
            candidates &= candidates - 1;
        }
        None
    }

    /// The queue position that a slot refers to; past the end if the entry was popped.
    fn position_of(&self, slot: u32) -> usize {
        (slot.wrapping_sub(self.first as u32) & NUMBER_MASK) as usize
    }

    /// Inserts an entry into the table, if there is one.
    fn index_entry(&mut self, number: u64) {
        if self.table.0.is_empty() {
            return;
        }
        let at = (number - self.first) as usize;
        let id = self.entries[at].id;
        let slot = (number as u32 & NUMBER_MASK) | tag(id) << NUMBER_BITS;
        // The slot of a popped entry is free too.
        let first = self.first as u32;
        let len = self.entries.len().min(NUMBERED_MAX) as u32;
        let is_free = |slot: u32| (slot == EMPTY) | (slot.wrapping_sub(first) & NUMBER_MASK >= len);
        let [one, other] =
            self.table.buckets(id).map(|bucket| (bucket, self.table.0[bucket].select(is_free)));
        let (bucket, free) = if other.1.count_ones() > one.1.count_ones() { other } else { one };
        match Some(free).filter(|free| *free != 0 && at < NUMBERED_MAX) {
            Some(free) => self.table.0[bucket].0[free.trailing_zeros() as usize] = slot,
            None => {
                self.spilled.insert(id_of(id), number);
            }
        }
    }

    /// Starts a table of twice the size, or the first table.
    fn grow(&mut self) {
        self.migrate(usize::MAX);
        // The last entry is not indexed yet.
        let end = self.first + self.entries.len() as u64 - 1;
        let doubled = Table::new(2 * self.table.0.len().max(1));
        let old_table = std::mem::replace(&mut self.table, doubled);
        self.old_table = Some((old_table, self.first, end));
        if self.entries.len() <= 2 * SCANNED_MAX {
            // There was no previous table.
            self.migrate(usize::MAX);
        }
    }

    /// Migrates up to `count_max` entries from the previous table.
    fn migrate(&mut self, count_max: usize) {
        let Some((_, from, end)) = self.old_table else { return };
        let from = from.max(self.first);
        let until = from.saturating_add(count_max as u64).min(end);
        if from / PREFETCHED_IDS as u64 != until / PREFETCHED_IDS as u64 {
            let next = self.entries.iter().skip(until.saturating_sub(self.first) as usize);
            self.table.prefetch(next.take(PREFETCHED_IDS).map(|entry| entry.id));
        }
        for number in from..until {
            let id = id_of(self.entries[(number - self.first) as usize].id);
            if !self.spilled.contains_key(&id) {
                self.index_entry(number);
            }
        }
        if until >= end {
            self.old_table = None;
        } else if let Some((_, from, _)) = &mut self.old_table {
            *from = until;
        }
    }

    /// Releases unused capacity and rebuilds the table.
    fn shrink(&mut self) {
        let len = self.entries.len();
        self.entries.shrink_to((2 * len).max(KEPT));
        self.old_table = None;
        self.spilled = BTreeMap::new();
        self.table = Table::default();
        if len > SCANNED_MAX {
            self.table = Table::new((2 * len).div_ceil(BUCKET_IDS).next_power_of_two());
            (0..len as u64).for_each(|at| self.index_entry(self.first + at));
        }
    }
}

impl Bucket {
    /// Returns one bit for each slot that `is_selected`. This compiles to vector instructions.
    fn select(&self, is_selected: impl Fn(u32) -> bool) -> u32 {
        let mut bits = 0;
        for (at, slot) in self.0.iter().enumerate() {
            bits |= u32::from(is_selected(*slot)) << at;
        }
        bits
    }
}

impl Table {
    fn new(buckets: usize) -> Self {
        Self(vec![Bucket([EMPTY; BUCKET_SLOTS]); buckets])
    }

    /// The number of ids that the table is sized for; at least `SCANNED_MAX`.
    fn ids_max(&self) -> usize {
        (self.0.len() * BUCKET_IDS).max(SCANNED_MAX)
    }

    fn prefetch(&self, ids: impl Iterator<Item = [u64; 2]>) {
        if !self.0.is_empty() {
            let slots = ids.flat_map(|id| self.buckets(id)).map(|bucket| self.0[bucket].0[0]);
            std::hint::black_box(slots.fold(0, |all, slot| all ^ slot));
        }
    }

    /// The two candidate buckets of an id. Uses the low half of the hash, because a partition owns
    /// a range of the high half.
    fn buckets(&self, id: [u64; 2]) -> [usize; 2] {
        let of = |hash: u64| (((hash & u64::from(u32::MAX)) * self.0.len() as u64) >> 32) as usize;
        [of(id[1]), of(id[1] >> 32)]
    }
}

/// The bits of an id that are stored in its slot. Never zero, so that no used slot is [`EMPTY`].
fn tag(id: [u64; 2]) -> u32 {
    (id[0] as u32 >> NUMBER_BITS).max(1)
}

fn words(id: IdHash) -> [u64; 2] {
    [(id.0 >> 64) as u64, id.0 as u64]
}

fn id_of([high, low]: [u64; 2]) -> IdHash {
    IdHash(u128::from(high) << 64 | u128::from(low))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{Config, FileFailurePersistence};

    use super::*;

    const REGRESSIONS: &str =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../proptest-regressions/id_queue.txt");

    /// A reference model of [`IdQueue`], built on a tree.
    #[derive(Default)]
    struct Model {
        order: VecDeque<IdHash>,
        values: BTreeMap<IdHash, u64>,
    }

    #[derive(Clone, Debug)]
    enum Operation {
        /// Pushes a range of ids, given as start and count.
        Push(u64, u64),
        Pop(usize),
        PopIf(u64),
    }

    fn operations() -> impl Strategy<Value = Vec<Operation>> {
        let number = 0..3_000_u64;
        let step = prop_oneof![
            4 => (number.clone(), 1..400_u64)
                .prop_map(|(from, count)| Operation::Push(from, count)),
            3 => (1..300_usize).prop_map(Operation::Pop),
            1 => (2_000..4_000_usize).prop_map(Operation::Pop),
            1 => number.prop_map(Operation::PopIf),
        ];
        prop::collection::vec(step, 1..60)
    }

    /// Maps a number to an id: either a random hash, or one that collides in a few buckets.
    fn id(number: u64, is_random: bool) -> IdHash {
        let hash = IdHash::of(&number.to_le_bytes());
        if is_random {
            hash
        } else {
            IdHash(hash.0 & !u128::from(u64::MAX) | u128::from(number % 3))
        }
    }

    proptest! {
        #![proptest_config(Config {
            cases: 8,
            failure_persistence: Some(Box::new(FileFailurePersistence::Direct(REGRESSIONS))),
            ..Config::default()
        })]

        #[test]
        fn behaves_as_a_queue_and_a_map(steps in operations(), is_random in any::<bool>()) {
            let mut queue = IdQueue::<u64, 16>::default();
            let mut model = Model::default();
            for (value, step) in (0..).zip(steps) {
                match step {
                    Operation::Push(from, count) => for number in from..from + count {
                        let id = id(number, is_random);
                        let known = queue.push(id, value).copied();
                        prop_assert_eq!(known, model.values.get(&id).copied());
                        if known.is_none() {
                            model.values.insert(id, value);
                            model.order.push_back(id);
                        }
                    },
                    Operation::Pop(count) => for _ in 0..count {
                        let first = model.order.pop_front();
                        let wanted = first.and_then(|id| model.values.remove(&id));
                        prop_assert_eq!(queue.pop(), wanted);
                    },
                    Operation::PopIf(number) => {
                        let id = id(number, is_random);
                        let first = model.order.pop_front_if(|first| *first == id);
                        let wanted = first.and_then(|id| model.values.remove(&id));
                        prop_assert_eq!(queue.pop_if(id), wanted);
                    }
                }
                prop_assert_eq!(queue.len(), model.order.len());
                let first = model.order.front().map(|id| &model.values[id]);
                prop_assert_eq!(queue.front(), first);
                for number in 0..3_400 {
                    let id = id(number, is_random);
                    prop_assert_eq!(queue.find(id), model.values.get(&id), "{}", number);
                }
                prop_assert_eq!(queue.check(), Ok(()));
            }
        }
    }

    #[test]
    fn ids_are_found_after_numbers_wrap_around() {
        // The lookups after 49,188 ids see entries on both sides of the wrap.
        assert_recent_ids_are_found(NUMBERED_MAX as u64 - 49_000, 100_000);
    }

    #[test]
    fn ids_are_found_after_numbers_wrap_around_at_full_size() {
        assert_recent_ids_are_found(0, 3 * NUMBERED_MAX as u64);
    }

    /// Passes `count` ids through a queue whose entries are numbered from `first`.
    fn assert_recent_ids_are_found(first: u64, count: u64) {
        let mut queue = IdQueue::<u64, 16> { first, ..IdQueue::default() };
        let id = |number: u64| IdHash(u128::from(number.wrapping_mul(0x9e37_79b9_7f4a_7c15)) << 3);
        for number in 0..count {
            assert_eq!(queue.push(id(number), number), None);
            if number >= 1_000 {
                assert_eq!(queue.pop(), Some(number - 1_000));
            }
            if number % 4_099 == 0 {
                let oldest = number.saturating_sub(999);
                (oldest..=number).for_each(|old| assert_eq!(queue.find(id(old)), Some(&old)));
                assert_eq!(queue.find(id(number + 1)), None);
            }
        }
        assert!(queue.table.0.len() <= 256, "{} buckets", queue.table.0.len());
    }

    #[test]
    fn only_colliding_ids_spill_into_the_tree() {
        let mut queue = IdQueue::<u64, 16>::default();
        (0..100_000).for_each(|number| assert!(queue.push(id(number, true), number).is_none()));
        assert!(queue.spilled.len() < 10, "{} spilled", queue.spilled.len());
        let mut queue = IdQueue::<u64, 16>::default();
        (0..100_000).for_each(|number| assert!(queue.push(id(number, false), number).is_none()));
        assert!(queue.spilled.len() > 99_000, "{} spilled", queue.spilled.len());
    }

    #[test]
    fn drained_queue_releases_capacity() {
        let mut queue = IdQueue::<u64, 16>::default();
        (0..100_000).for_each(|number| assert!(queue.push(id(number, true), number).is_none()));
        (0..99_990).for_each(|number| assert_eq!(queue.pop(), Some(number)));
        assert!(queue.entries.capacity() <= 256, "{}", queue.entries.capacity());
        assert!(queue.table.0.len() <= 64, "{}", queue.table.0.len());
        (99_990..100_000).for_each(|old| assert_eq!(queue.find(id(old, true)), Some(&old)));
    }
}
