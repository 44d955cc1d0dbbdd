//! Compares the results of the store's reads with the model.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use sprawl_core::broker::log::Record;
use sprawl_core::ids::{ChangeIndex, EntryIndex, Offset, PartitionId};
use sprawl_core::time::WallTime;
use sprawl_io::storage::segments::SegmentStore;
use sprawl_io::storage::{ReadError, ReadRange};

use super::model::{CELLS, Model, PARTITIONS, PartitionModel};
use crate::invariants::wording;
use crate::plan::SimRng;

const BYTE_LIMITS: [usize; 5] = [0, 150, 400, 2_000, usize::MAX];
const DIFFERS: &str = "the result differs from the model";

/// Entries, by partition and index.
pub(super) type EntrySet = BTreeSet<(PartitionId, u64)>;

/// Reads everything that a store holds. Fails if an entry is corrupt.
pub(super) fn read_all(store: &SegmentStore) -> Result<Model, String> {
    let mut found = read_values(store).map_err(|error| error.to_string())?;
    for partition in PARTITIONS {
        let entries = read_entries(store, partition)?;
        match found.partitions.get_mut(&partition) {
            Some(log) => log.entries = entries,
            None if entries.is_empty() => {}
            None => return Err(format!("partition {partition} has entries, but is not listed")),
        }
    }
    Ok(found)
}

/// Reads everything but the entries of partitions.
fn read_values(store: &SegmentStore) -> Result<Model, ReadError> {
    let mut found = Model::default();
    let listed = store.partitions();
    for &partition in PARTITIONS.iter().chain(&listed) {
        let checkpoint = store.checkpoint(partition)?;
        let accepted = store.accepted(partition)?;
        if listed.contains(&partition) || checkpoint.is_some() || accepted.is_some() {
            let log = PartitionModel { entries: BTreeMap::new(), checkpoint, accepted };
            found.partitions.insert(partition, log);
        }
    }
    if !found.partitions.keys().eq(&listed) {
        return Err(ReadError::Failed(format!(
            "the store lists the partitions {}, but holds {}",
            wording::list(&listed),
            wording::list(found.partitions.keys())
        )));
    }
    let changes = store.changes(ChangeIndex(0), usize::MAX)?;
    found.changes = changes.into_iter().map(|(index, bytes)| (index.0, bytes)).collect();
    for cell in CELLS {
        found.cells.extend(store.cell(cell)?.map(|bytes| (cell, bytes)));
    }
    Ok(found)
}

fn read_entries(
    store: &SegmentStore,
    partition: PartitionId,
) -> Result<BTreeMap<u64, Record>, String> {
    let mut entries = BTreeMap::new();
    let mut from = EntryIndex(0);
    loop {
        let page = store.scan(partition, from, usize::MAX).map_err(|error| error.to_string())?;
        if page.is_empty() {
            return Ok(entries);
        }
        for (index, bytes) in page {
            if index < from {
                return Err(format!("partition {partition}, entry {index}: scanned out of order"));
            }
            let record = Record::open(partition, bytes)
                .map_err(|error| format!("partition {partition}, entry {index}: {error}"))?;
            entries.insert(index.0, record);
            from = index.next();
        }
    }
}

/// Returns the contents since a check began, the first of which was current then.
type Versions<'a> = &'a dyn Fn() -> Vec<Arc<Model>>;

/// Checks one `changes`, `scan`, `read` and `seek`, each with random bounds. Writes may run
/// meanwhile.
pub(super) fn check_sample(
    store: &SegmentStore,
    versions: Versions<'_>,
    rng: &mut SimRng,
) -> Result<(), String> {
    let model = versions().swap_remove(0);
    let end = model.changes.last_key_value().map_or(1, |(last, _)| last + 1);
    let from = rng.range(0, end);
    let bytes_max = rng.pick(&BYTE_LIMITS);
    let expected = |model: &Arc<Model>| {
        let changes = model.changes.range(from..).map(|(at, one)| (ChangeIndex(*at), one.clone()));
        within(changes, bytes_max, |(_, bytes)| bytes.len())
    };
    let found = store.changes(ChangeIndex(from), bytes_max);
    agree(found, versions().iter().map(expected))
        .map_err(|detail| format!("changes from {from}, {bytes_max} bytes: {detail}"))?;

    let partition = rng.pick(&PARTITIONS);
    let log = model.partitions.get(&partition).filter(|log| !log.entries.is_empty());
    let Some(log) = log else { return Ok(()) };
    let logs = || LogVersions::of(partition, &versions());
    let (start, end) = rng.pick(&log.ranges());
    let from = rng.range(start - 1, end);
    let found = store.scan(partition, EntryIndex(from), bytes_max);
    logs().check_scan(from, bytes_max, found).map_err(|detail| {
        format!("scan of {partition} from {from}, {bytes_max} bytes: {detail}")
    })?;

    let first = if rng.percent(50) { start } else { rng.range(start, end) };
    let below = if rng.percent(50) { end } else { rng.range(first, end) };
    let first = EntryIndex(first);
    let below = EntryIndex(below);
    let oldest = log.entries[&start].header();
    let newest = log.entries[&(end - 1)].header();
    let from = Offset(rng.range(oldest.offset.0.saturating_sub(2), newest.offset.0 + 2));
    let count_max = rng.pick(&[1, 2, 5, usize::MAX]);
    let range = ReadRange { partition, from, first, below, count_max, bytes_max };
    let found = store.read(range);
    logs()
        .check_read(range, found)
        .map_err(|detail| format!("{}: {detail}", describe_read(range)))?;

    let at = WallTime(rng.range(oldest.time.0.saturating_sub(1), newest.time.0 + 1));
    let found = store.seek(partition, at, first, below);
    logs().check_seek(at, first.0..below.0, found).map_err(|detail| {
        format!(
            "a seek of time {} ms in entries {first}..{below} of partition {partition}: {detail}",
            at.0
        )
    })
}

/// The contents of one log during a read, which may see parts of several.
struct LogVersions(Vec<PartitionModel>);

impl LogVersions {
    fn of(partition: PartitionId, versions: &[Arc<Model>]) -> Self {
        let log =
            |model: &Arc<Model>| model.partitions.get(&partition).cloned().unwrap_or_default();
        let mut logs: Vec<_> = versions.iter().map(log).collect();
        logs.dedup();
        Self(logs)
    }

    /// Whether trims were the only changes to these entries. A node uses the result of a read only
    /// then, because committed entries are never replaced.
    fn is_only_trimmed(&self, indexes: &Range<u64>) -> bool {
        self.0.windows(2).all(|pair| {
            let start = pair[1].start().clamp(indexes.start, indexes.end);
            let kept = pair[0].entries.range(start..indexes.end);
            kept.eq(pair[1].entries.range(indexes.clone()))
        })
    }

    /// A scan returns only stored entries. It may stop early at a gap, or if the log has changed.
    fn check_scan(
        &self,
        from: u64,
        bytes_max: usize,
        found: Result<Vec<(EntryIndex, Bytes)>, ReadError>,
    ) -> Result<(), String> {
        let found = found.map_err(|error| error.to_string())?;
        let expected = |log: &PartitionModel| {
            let entries = log.entries.range(from..);
            let entries = entries.map(|(at, one)| (EntryIndex(*at), one.bytes().clone()));
            within(entries, bytes_max, |(_, bytes)| bytes.len())
        };
        if let [log] = &self.0[..] {
            let mut expected = expected(log);
            let next = found.last().zip(expected.get(found.len()));
            if next.is_some_and(|((last, _), (next, _))| last.next() != *next) {
                expected.truncate(found.len());
            }
            return agree(Ok(found), [expected]);
        }
        let holds = |log: &PartitionModel, (index, bytes): &(EntryIndex, Bytes)| {
            log.entries.get(&index.0).is_some_and(|record| record.bytes() == bytes)
        };
        // Whether a version had `entry` as the first one from `from` on.
        let is_next = |from: u64, entry: &(EntryIndex, Bytes)| {
            let starts = |log: &PartitionModel| log.entries.range(from..entry.0.0).next().is_none();
            from <= entry.0.0 && self.0.iter().any(|log| holds(log, entry) && starts(log))
        };
        let is_gap = |pair: &[(EntryIndex, Bytes)]| pair[0].0.next() != pair[1].0;
        // A gap must have been there while both of its sides were.
        let is_real = |pair: &[(EntryIndex, Bytes)]| {
            !is_gap(pair) || self.0.iter().any(|log| pair.iter().all(|entry| holds(log, entry)))
        };
        let is_valid = match found.first() {
            Some(first) => is_next(from, first),
            None => self.0.iter().any(|log| expected(log).is_empty()),
        };
        let follows =
            |pair: &[(EntryIndex, Bytes)]| is_real(pair) && is_next(pair[0].0.0 + 1, &pair[1]);
        if is_valid && found.windows(2).all(follows) { Ok(()) } else { Err(DIFFERS.to_owned()) }
    }

    /// A read that a trim overtakes may stop early, but must not fail.
    fn check_read(
        &self,
        range: ReadRange,
        found: Result<Vec<Record>, ReadError>,
    ) -> Result<(), String> {
        if !self.is_only_trimmed(&(range.first.0..range.below.0)) {
            return Ok(());
        }
        let length = found.as_ref().map_or(0, Vec::len);
        let start = self.0.iter().map(PartitionModel::start).max().unwrap_or(0);
        let expected = |log: &PartitionModel| {
            let mut expected = expected_read(log, range);
            let last = expected.iter().take(length).next_back();
            if last.is_some_and(|last| last.header().index.0 + 1 < start) {
                expected.truncate(length);
            }
            expected
        };
        agree(found, self.0.iter().map(expected))
    }

    fn check_seek(
        &self,
        at: WallTime,
        indexes: Range<u64>,
        found: Result<Option<Offset>, ReadError>,
    ) -> Result<(), String> {
        let expected = |log: &PartitionModel| {
            let mut headers = log.entries.range(indexes.clone()).map(|(_, record)| record.header());
            headers.find(|header| header.time >= at).map(|header| header.offset)
        };
        if self.is_only_trimmed(&indexes) {
            agree(found, self.0.iter().map(expected))
        } else {
            Ok(())
        }
    }
}

/// Checks that a store with corrupt entries returns no wrong data and hides no entry. Returns the
/// entries that it reports as unreadable.
pub(super) fn find_unreadable(store: &SegmentStore, model: &Model) -> Result<EntrySet, String> {
    let mut values = model.clone();
    values.partitions.values_mut().for_each(|log| log.entries.clear());
    values.compare(&read_values(store).map_err(|error| error.to_string())?)?;
    let mut all = EntrySet::new();
    for (&partition, log) in &model.partitions {
        let unreadable = scan_each(store, partition, log)?;
        read_each(store, partition, log, &unreadable)?;
        all.extend(unreadable.into_iter().map(|index| (partition, index)));
    }
    Ok(all)
}

/// Scans from each entry and from each gap. Returns the indexes of the unreadable entries.
fn scan_each(
    store: &SegmentStore,
    partition: PartitionId,
    log: &PartitionModel,
) -> Result<BTreeSet<u64>, String> {
    let mut unreadable = BTreeSet::new();
    let gaps = log.ranges().into_iter().map(|(_, end)| end).chain([0]);
    for from in log.entries.keys().copied().chain(gaps) {
        let found = store.scan(partition, EntryIndex(from), 0).map(|page| page.into_iter().next());
        match (found, log.entries.range(from..).next()) {
            (Ok(None), None) => {}
            (Err(ReadError::Unreadable(..)), Some((&index, _))) => {
                unreadable.insert(index);
            }
            (Ok(Some((at, bytes))), Some((&index, expected))) if at.0 == index => {
                // A scan leaves the verification to its caller.
                match Record::open(partition, bytes).ok().filter(|one| one.header().index == at) {
                    Some(record) if record == *expected => {}
                    Some(_) => return Err(format!("partition {partition}, entry {at} is wrong")),
                    None => {
                        unreadable.insert(index);
                    }
                }
            }
            (found, expected) => {
                let found = match found {
                    Ok(Some((index, _))) => format!("entry {index}"),
                    Ok(None) => "nothing".to_owned(),
                    Err(error) => format!("an error: {error}"),
                };
                let expected = expected.map(|(index, _)| format!("entry {index}"));
                return Err(format!(
                    "a scan of partition {partition} from entry {from} should start with {}, but \
                     returned {found}",
                    wording::optional(expected, "nothing")
                ));
            }
        }
    }
    Ok(unreadable)
}

/// Reads from each message. A read fails only at an unreadable one, and stops only before one.
fn read_each(
    store: &SegmentStore,
    partition: PartitionId,
    log: &PartitionModel,
    unreadable: &BTreeSet<u64>,
) -> Result<(), String> {
    for (start, end) in log.ranges() {
        let entries = log.entries.range(start..end);
        for (&index, record) in entries.filter(|(_, record)| record.header().is_message) {
            let first = EntryIndex(start);
            let below = EntryIndex(end);
            let from = Offset(record.header().offset.0 + index % record.count());
            let range =
                ReadRange { partition, from, first, below, count_max: 3, bytes_max: usize::MAX };
            let found = store.read(range);
            let stop = unreadable.range(index..end).next().copied().unwrap_or(end);
            if stop == index && matches!(found, Err(ReadError::Unreadable(..))) {
                continue;
            }
            if stop == index {
                return Err(format!(
                    "{} gave no error for the unreadable entry {index}",
                    describe_read(range)
                ));
            }
            agree(found, [expected_read(log, ReadRange { below: EntryIndex(stop), ..range })])
                .map_err(|detail| format!("{}: {detail}", describe_read(range)))?;
        }
    }
    Ok(())
}

fn expected_read(log: &PartitionModel, range: ReadRange) -> Vec<Record> {
    let records = log.entries.range(range.first.0..range.below.0).map(|(_, record)| record);
    let mut count = 0;
    let wanted = records.filter(|one| one.count_from(range.from) > 0).take_while(|one| {
        let before = count;
        count += one.count_from(range.from);
        before < range.count_max
    });
    within(wanted.cloned(), range.bytes_max, Record::len)
}

/// Takes the items that fit in `bytes_max`, but at least one.
fn within<T>(
    items: impl Iterator<Item = T>,
    bytes_max: usize,
    size: impl Fn(&T) -> usize,
) -> Vec<T> {
    let mut taken = Vec::new();
    let mut bytes = 0;
    for item in items {
        bytes += size(&item);
        if bytes > bytes_max && !taken.is_empty() {
            break;
        }
        taken.push(item);
    }
    taken
}

/// Checks that a read has returned one of the expected results.
fn agree<T: PartialEq>(
    found: Result<T, ReadError>,
    expected: impl IntoIterator<Item = T>,
) -> Result<(), String> {
    let found = found.map_err(|error| error.to_string())?;
    if expected.into_iter().any(|one| one == found) { Ok(()) } else { Err(DIFFERS.to_owned()) }
}

fn describe_read(range: ReadRange) -> String {
    let ReadRange { partition, from, first, below, count_max, bytes_max } = range;
    format!(
        "a read of up to {count_max} messages and {bytes_max} bytes from offset {from}, in entries \
         {first}..{below} of partition {partition}"
    )
}
