//! The offsets that match each distinct filter, so that a session that returns reads only its own
//! messages (rule H11).
//!
//! A row is a bitmap of one block of offsets. Its key is a stored form: the filter's id, the
//! partition's id and the block's number. Sessions with the same filter share its rows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use super::index::FilterId;
use super::rows::{self, MARKS, STEP_WRITES_MAX};
use super::sources::{has_deleted_input, is_deleted};
use super::subscription::LogPosition;
use crate::ids::{Offset, PartitionId};
use crate::small_limits::Limit;
use crate::tasks::runtime::TaskContext;
use crate::time::Time;
use crate::zoo::is_planted;

/// The number of offsets in a block.
const BLOCK_OFFSETS: u64 = 256;
/// The size of the marks from which a message is marked once, for all filters.
const BYTES_MAX: Limit<usize> = Limit::new(2 << 30, "mqtt-mark-bytes", &[1, 300]);
/// The most blocks that one listing merges.
const LISTED_BLOCKS_MAX: Limit<usize> = Limit::new(32, "mqtt-listed-blocks", &[1, 2]);
/// The rows that one step of a sweep looks at, and the pause after it.
const SWEEP_ROWS: Limit<usize> = Limit::new(256, "sweep-rows", &[2, 8]);
const SWEEP_STEP_PAUSE: Duration = Duration::from_millis(20);
/// The pause between two sweeps.
const SWEEP_INTERVAL: Limit<Duration> =
    Limit::new(Duration::from_secs(30), "mqtt-sweep-ms", &[200, 2_000]);

type Bitmap = [u8; BLOCK_OFFSETS as usize / 8];

/// The deletion of the marks that all sessions have passed, or that retention has overtaken.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// The key at which the sweep continues.
    from: Vec<u8>,
    /// `None` while there are no marks.
    pub(super) at: Option<Time>,
}

/// Marks a message for the filters that match it.
pub(super) fn mark(filters: &[FilterId], message: &LogPosition, ctx: &mut TaskContext<'_>) {
    let is_coarse =
        filters.len() > STEP_WRITES_MAX.normal() || ctx.paged(MARKS).bytes > BYTES_MAX.get();
    let block = message.offset.0 / BLOCK_OFFSETS;
    let bit = message.offset.0 % BLOCK_OFFSETS;
    for filter in if is_coarse && !filters.is_empty() { &[FilterId::ANY] } else { filters } {
        let key = key_of(*filter, message.partition, block);
        let mut bitmap = ctx.read(&key).map(|row| bitmap_of(&row)).unwrap_or_default();
        bitmap[bit as usize / 8] |= 1 << (bit % 8);
        ctx.put(&key, bitmap.to_vec()).expect("marks have their own limit");
    }
}

/// Returns the partitions among `wanted` in which a filter has marks.
pub(super) fn partitions(
    filter: FilterId,
    wanted: &BTreeSet<PartitionId>,
    ctx: &TaskContext<'_>,
) -> Vec<PartitionId> {
    let seek = |from: u64| {
        let first = key_of(filter, *wanted.range(PartitionId(from)..).next()?, 0);
        let (key, _) = ctx.scan_paged(&first[..first.len() - 16], &first).next()?;
        Some(parse_key(&key)?.1)
    };
    std::iter::successors(seek(0), |id| seek(id.0 + 1)).filter(|id| wanted.contains(id)).collect()
}

/// Lists the offsets below `until` that are marked for any of the filters, each in its own range.
/// Also returns the offset below which the list is complete.
pub(super) fn list(
    partition: PartitionId,
    filters: &[(FilterId, Range<Offset>)],
    mut until: Offset,
    ctx: &TaskContext<'_>,
) -> (Vec<Offset>, Offset) {
    let any =
        filters.iter().map(|(_, range)| range.start).min().map(|from| (FilterId::ANY, from..until));
    let mut blocks: BTreeMap<u64, Vec<Offset>> = BTreeMap::new();
    for &(filter, Range { start: from, end }) in filters.iter().chain(&any) {
        let first = key_of(filter, partition, from.0 / BLOCK_OFFSETS);
        for (key, row) in ctx.scan_paged(&first[..first.len() - 8], &first) {
            let Some((.., block)) =
                parse_key(&key).filter(|it| it.2 * BLOCK_OFFSETS < until.min(end).0)
            else {
                break;
            };
            blocks.entry(block).or_default().extend(offsets_in(block, &row, from..until.min(end)));
            if blocks.len() > LISTED_BLOCKS_MAX.get()
                && let Some((last, _)) = blocks.pop_last()
            {
                until = Offset(last * BLOCK_OFFSETS);
            }
        }
    }
    let mut offsets: Vec<Offset> = blocks.into_values().flatten().collect();
    offsets.sort_unstable();
    offsets.dedup();
    (offsets, until)
}

impl Sweep {
    /// Schedules a sweep if there are marks.
    pub(super) fn schedule(&mut self, ctx: &TaskContext<'_>) {
        if self.at.is_none() && ctx.paged(MARKS).rows > 0 {
            self.at = Some(ctx.now.since_start + SWEEP_INTERVAL.get());
        }
    }

    /// Starts a sweep if an input was deleted, while the cursors still tell what was unread.
    pub(super) fn on_view(&mut self, ctx: &TaskContext<'_>) {
        if has_deleted_input(ctx) {
            self.at = self.at.map(|_| Time(0));
        }
    }

    /// Runs one step. `needed_from` returns the lowest offset that a reader of a filter wants.
    pub(super) fn run(
        &mut self,
        needed_from: impl Fn(FilterId, PartitionId) -> Option<Offset>,
        ctx: &mut TaskContext<'_>,
    ) {
        let mut known = None;
        for _ in 0..SWEEP_ROWS.get() {
            let next = ctx.scan_paged(MARKS, &self.from).next();
            let Some(((filter, id, block), key, row)) =
                next.and_then(|(key, row)| Some((parse_key(&key)?, key, row)))
            else {
                *self = Self::default();
                return self.schedule(ctx);
            };
            known.take_if(|(of, _)| *of != (filter, id));
            let lowest = || ((filter, id), lowest_needed(filter, id, &needed_from, ctx));
            let (_, needed) = *known.get_or_insert_with(lowest);
            let unread = needed.map(|from| offsets_in(block, &row, from..Offset(u64::MAX)));
            let unread: Vec<Offset> = unread.into_iter().flatten().collect();
            let is_retained = unread.last().is_some_and(|last| Some(*last) >= ctx.input_start(id));
            if is_retained && !is_deleted(id, ctx) {
                // The later blocks are needed too.
                self.from = key_of(filter, id, u64::MAX);
                continue;
            }
            let lost = if filter == FilterId::ANY { 0 } else { unread.len() as u64 };
            rows::count(|all| &mut all.lost, lost, ctx);
            rows::delete(&key, ctx);
            self.from = key.to_vec();
        }
        self.at = Some(ctx.now.since_start + SWEEP_STEP_PAUSE);
    }
}

/// Returns the lowest offset whose mark is needed, if any is.
fn lowest_needed(
    filter: FilterId,
    partition: PartitionId,
    needed_from: impl Fn(FilterId, PartitionId) -> Option<Offset>,
    ctx: &TaskContext<'_>,
) -> Option<Offset> {
    if is_planted("mqtt-marks-swept-early") {
        None
    } else if filter == FilterId::ANY || !ctx.view.partitions.has_known(partition) {
        Some(Offset(0))
    } else {
        needed_from(filter, partition)
    }
}

fn key_of(filter: FilterId, partition: PartitionId, block: u64) -> Vec<u8> {
    [MARKS, &filter.0.to_be_bytes(), &partition.0.to_be_bytes(), &block.to_be_bytes()].concat()
}

fn parse_key(key: &[u8]) -> Option<(FilterId, PartitionId, u64)> {
    let (filter, rest) = key.strip_prefix(MARKS)?.split_first_chunk()?;
    let partition = rest.first_chunk()?;
    let block = rest.last_chunk()?;
    let filter = FilterId(u128::from_be_bytes(*filter));
    Some((filter, PartitionId(u64::from_be_bytes(*partition)), u64::from_be_bytes(*block)))
}

fn bitmap_of(row: &[u8]) -> Bitmap {
    row.try_into().unwrap_or_default()
}

fn offsets_in(
    block: u64,
    row: &[u8],
    range: Range<Offset>,
) -> impl Iterator<Item = Offset> + use<> {
    let bitmap = bitmap_of(row);
    let bits =
        (0..BLOCK_OFFSETS).filter(move |bit| bitmap[*bit as usize / 8] & (1 << (bit % 8)) > 0);
    bits.map(move |bit| Offset(block * BLOCK_OFFSETS + bit)).filter(move |one| range.contains(one))
}
