//! The offsets that producers commit in transactions (rule Y7).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::floors::{Floors, FloorsRow};
use super::protocol::OffsetsError;
use super::rows::{self, CommitRow, GroupId, TRANSACTION_PREFIX, TransactionRow, keys_of};
use crate::broker::log::TransactionMarker;
use crate::ids::{KafkaProducer, PartitionId};
use crate::small_limits::Limit;
use crate::tasks::runtime::TaskContext;
use crate::time::Time;
use crate::wire;
use crate::zoo::is_planted;

/// The maximum number of offsets of one transaction in one group.
const OFFSETS_MAX: usize = 32_768;
/// The maximum encoded size of those offsets in bytes.
const OFFSETS_BYTES_MAX: usize = 1 << 20;
/// The maximum number of offsets that one step turns into commits.
const STEP_OFFSETS_MAX: Limit<usize> = Limit::new(2_048, "transaction-offsets", &[1, 2]);
/// The maximum size of the other transactions' rows that a commit's step rewrites, in bytes.
const REWRITTEN_BYTES_MAX: Limit<usize> = Limit::new(1 << 20, "rewritten-offset-bytes", &[1]);

/// The least bytes that a rewritten row counts as, which limits their number in a step.
const ROW_COST_MIN: usize = 2 << 10;

/// The interval at which a row is checked, and deleted if its transaction has ended.
const SWEEP_INTERVAL: Limit<Duration> =
    Limit::new(Duration::from_secs(3_600), "offset-sweep-ms", &[500, 3_000]);

/// A group, and a producer id.
type Key = (GroupId, u64);

/// The latest transaction of each producer in each group. Each has a row, so the table bounds them.
#[derive(Debug, Default)]
pub(super) struct TransactionalOffsets {
    /// The rows, each with the time of its next check.
    rows: BTreeMap<Key, (TransactionRow, Time)>,
    sweeps: BTreeSet<(Time, Key)>,
    /// The rows whose stored form may still hold dropped offsets.
    outdated: BTreeSet<Key>,
    floors: Floors,
    /// A producer whose dropped offsets a new coordinator would have restored, against rule Y7.
    unprotected: Option<u64>,
}

impl TransactionalOffsets {
    pub(super) fn load(ctx: &TaskContext<'_>) -> Self {
        let mut loaded = Self { floors: Floors::load(ctx), ..Self::default() };
        for (key, value) in ctx.scan(TRANSACTION_PREFIX) {
            if let Some(key) = rows::parse_key(TRANSACTION_PREFIX, key)
                && let Some(mut row) = TransactionRow::decode(value)
            {
                let dropped = row.drop_below(|partition| loaded.floors.get(&key.0, partition));
                if !dropped.is_empty() {
                    loaded.outdated.insert(key.clone());
                }
                loaded.remember(key, row, ctx.now.since_start);
            }
        }
        loaded
    }

    pub(super) fn is_open(&self, group: &GroupId, producer: u64) -> bool {
        self.rows.get(&(group.clone(), producer)).is_some_and(|(row, _)| row.latest.is_open)
    }

    /// The partitions for which open transactions have offsets.
    pub(super) fn unstable(&self, group: &GroupId) -> BTreeSet<PartitionId> {
        let of_group = self.rows.range(keys_of(group));
        of_group.flat_map(|(_, (row, _))| &row.offsets).map(|(partition, _)| *partition).collect()
    }

    /// Removes and returns a step's worth of offsets, if a marker commits more than that. The
    /// transaction stays open, so the other offsets stay unstable.
    pub(super) fn commit_part(
        &mut self,
        group: &GroupId,
        marker: &TransactionMarker,
        ctx: &mut TaskContext<'_>,
    ) -> Option<Vec<(PartitionId, CommitRow)>> {
        let key = (group.clone(), marker.producer.id);
        let (row, _) = self.rows.get(&key)?;
        if !row.latest.is_committed_by(marker) {
            return None;
        }
        let step = STEP_OFFSETS_MAX.applied_to(row.offsets.len());
        if row.offsets.len() <= step {
            return None;
        }
        let mut part = row.clone();
        let mut offsets = part.offsets.split_off(step);
        if is_planted("offsets-committed-in-part") {
            offsets.clear();
        }
        let rest = TransactionRow { latest: part.latest, offsets, ranks: part.ranks.clone() };
        self.write(key, rest, ctx);
        self.supersede(group, |partition| part.rank(partition), ctx);
        Some(part.offsets)
    }

    /// Applies a marker, and returns the offsets that it commits.
    pub(super) fn on_marker(
        &mut self,
        group: &GroupId,
        marker: &TransactionMarker,
        ctx: &mut TaskContext<'_>,
    ) -> Vec<(PartitionId, CommitRow)> {
        let key = (group.clone(), marker.producer.id);
        let old = self.rows.get(&key).map(|(row, _)| row.clone()).unwrap_or_default();
        let Some(latest) = old.latest.after(marker) else { return Vec::new() };
        self.write(key, TransactionRow { latest, ..TransactionRow::default() }, ctx);
        if !old.latest.is_committed_by(marker) {
            return Vec::new();
        }
        self.supersede(group, |partition| old.rank(partition), ctx);
        old.offsets
    }

    /// Drops the pending offsets that rank below a commit, which they would otherwise rewind.
    pub(super) fn supersede(
        &mut self,
        group: &GroupId,
        committed: impl Fn(PartitionId) -> Option<u64>,
        ctx: &mut TaskContext<'_>,
    ) {
        let mut spent = 0;
        let mut floors = FloorsRow::new();
        for (key, (row, _)) in self.rows.range_mut(keys_of(group)) {
            let dropped = row.drop_below(&committed);
            if dropped.is_empty() {
                continue;
            }
            // The commit itself must fit the step, so a row beyond the budget is rewritten later.
            let value = row.encode(ctx.view);
            let total = spent + value.len().max(ROW_COST_MIN);
            let budget = REWRITTEN_BYTES_MAX.applied_to(total);
            if total <= budget {
                spent = total;
                let name = rows::key(TRANSACTION_PREFIX, &key.0, key.1);
                ctx.put(&name, value).expect("a smaller row fits the step and the table");
            } else {
                self.outdated.insert(key.clone());
                for (partition, rank) in dropped {
                    let floor = floors.entry(partition).or_default();
                    *floor = (rank + 1).max(*floor);
                }
            }
        }
        if !is_planted("offset-floors-not-stored") {
            self.floors.add(group, floors, ctx);
        }
    }

    /// Rewrites one outdated row, or deletes the floors if there is none.
    pub(super) fn rewrite_outdated(&mut self, ctx: &mut TaskContext<'_>) {
        let Some(key) = self.outdated.pop_first() else { return self.floors.delete(ctx) };
        let Some((row, _)) = self.rows.get(&key) else { return };
        let name = rows::key(TRANSACTION_PREFIX, &key.0, key.1);
        if let Some(value) = ctx.get(&name)
            && let Some(mut stored) = TransactionRow::decode(value)
        {
            stored.drop_below(|partition| self.floors.get(&key.0, partition));
            if stored.offsets.len() != row.offsets.len() {
                self.unprotected = Some(key.1);
            }
        }
        if ctx.put(&name, row.encode(ctx.view)).is_err() {
            self.outdated.insert(key);
        }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        match self.unprotected {
            Some(id) => Err(format!("a failover would change the offsets of producer {id}")),
            None => Ok(()),
        }
    }

    /// Adds offsets to a producer's open transaction.
    pub(super) fn add(
        &mut self,
        group: &GroupId,
        producer: KafkaProducer,
        added: Vec<(PartitionId, CommitRow)>,
        ctx: &mut TaskContext<'_>,
    ) -> Result<(), OffsetsError> {
        let key = (group.clone(), producer.id);
        let (row, _) = self.rows.get(&key).ok_or(OffsetsError::NoTransaction)?;
        if producer.epoch < row.latest.epoch {
            return Err(OffsetsError::ProducerFenced);
        }
        if producer.epoch > row.latest.epoch || !row.latest.is_open {
            return Err(OffsetsError::NoTransaction);
        }
        let others = self.rows.range(keys_of(group)).filter(|(other, _)| other.1 != producer.id);
        let mut ranks = row.ranks.clone();
        for (_, (other, _)) in others.filter(|(_, (other, _))| !other.offsets.is_empty()) {
            for (id, rank) in added.iter().filter_map(|(id, _)| Some((*id, other.rank(*id)?))) {
                let own = ranks.entry(id).or_default();
                *own = (rank + 1).max(*own);
            }
        }
        // A floor must not void the offsets that are sent after its commit.
        for (id, _) in &added {
            if let Some(floor) = self.floors.get(group, *id) {
                let own = ranks.entry(*id).or_default();
                *own = floor.max(*own);
            }
        }
        let merged: BTreeMap<_, _> = row.offsets.iter().cloned().chain(added).collect();
        let row =
            TransactionRow { latest: row.latest, offsets: merged.into_iter().collect(), ranks };
        if row.offsets.len() > OFFSETS_MAX || wire::length(&row) > OFFSETS_BYTES_MAX {
            return Err(OffsetsError::TooLarge);
        }
        self.write(key, row, ctx);
        Ok(())
    }

    /// Checks the row that is due, if any.
    pub(super) fn sweep(&mut self, ctx: &mut TaskContext<'_>) {
        let now = ctx.now.since_start;
        if self.sweeps.first().is_none_or(|(at, _)| *at > now) {
            return;
        }
        let Some((_, key)) = self.sweeps.pop_first() else { return };
        let Some((row, _)) = self.rows.remove(&key) else { return };
        if row.latest.is_open && !rows::is_deleted(&key.0, ctx.view)
            || ctx.delete(&rows::key(TRANSACTION_PREFIX, &key.0, key.1)).is_err()
        {
            self.remember(key, row, now);
        }
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        if !self.outdated.is_empty() || !self.floors.is_empty() {
            return Some(Time(0));
        }
        self.sweeps.first().map(|(at, _)| *at)
    }

    fn write(&mut self, key: Key, row: TransactionRow, ctx: &mut TaskContext<'_>) {
        let stored = ctx.put(&rows::key(TRANSACTION_PREFIX, &key.0, key.1), row.encode(ctx.view));
        stored.expect("a transaction's row fits the step and the table");
        self.remember(key, row, ctx.now.since_start);
    }

    fn remember(&mut self, key: Key, row: TransactionRow, now: Time) {
        let at = now + SWEEP_INTERVAL.get();
        if let Some((_, before)) = self.rows.insert(key.clone(), (row, at)) {
            self.sweeps.remove(&(before, key.clone()));
        }
        self.sweeps.insert((at, key));
    }
}
