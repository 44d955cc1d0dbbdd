//! The offsets that the coordinator serves without asking their data partitions (rule Q8).
//!
//! A row repeats what a cursor holds. A missing row means that the offset is unknown here, never
//! that there is none.
//!
//! A commit is *settled* once its cursor has confirmed it. Keeping it here lets a consumer fetch
//! its offsets while a data partition has no leader. An offset without a row is *imported*, which
//! means that it is read from its cursor. A *sweep* deletes the rows of groups and partitions that
//! no longer exist.
//!
//! A row's key is the byte 2, `s`, the group with the change that created it, and the partition id.
//! The value is a frame: the generation, the metadata version, and the offset with its metadata, if
//! any.
//!
//! # Q8. The coordinator serves settled offsets without their partitions
//!
//! A repeat of a *settled* commit is not passed on to the cursor. Whatever else moves the cursor,
//! such as a reset, sends `Forget` before and after. Groups with HTTP members have no settled
//! offsets.
//!
//! *Without it:* one leaderless partition keeps a consumer from fetching its offsets, and the
//! periodic commits of an idle group grow the data partition without bound. *Without `Forget`:* a
//! consumer resumes at its old offset after a reset.

use std::collections::{BTreeMap, BTreeSet};

use super::commits::{Key, is_obsolete, request_for};
use super::rows::{self, CommitRow, GroupId, SETTLED_PREFIX};
use crate::broker::command::{CommandResponse, CursorAction};
use crate::broker::log::CommittedOffset;
use crate::broker::request::Response;
use crate::ids::{Generation, PartitionId, RequestId, SubscriptionId};
use crate::small_limits::Limit;
use crate::tasks::runtime::TaskContext;
use crate::time::Time;
use crate::wire;
use crate::zoo::is_planted;

/// The size of the rows from which none is added. Further offsets are read from their cursors.
const BYTES_MAX: Limit<usize> = Limit::new(2 << 30, "settled-offset-bytes", &[1, 200]);
/// The maximum numbers of imports that wait, and that are in flight.
const QUEUED_MAX: Limit<usize> = Limit::new(65_536, "queued-imports", &[1, 2]);
const IN_FLIGHT_MAX: Limit<usize> = Limit::new(64, "offset-imports", &[1, 2]);
/// The most rows that one step deletes.
const SWEPT_MAX: Limit<usize> = Limit::new(512, "sweep-rows", &[2, 8]);

/// The generation of a group's HTTP members, while it has none. Such members move cursors without
/// the coordinator, so a row counts only in the generation in which it was written.
pub(in crate::tasks::groups) type Vacancy = Option<Generation>;

/// The work on the rows of settled offsets. The offsets themselves are only in the table.
#[derive(Debug, Default)]
pub(super) struct Settled {
    /// The cursors to read.
    queued: BTreeMap<Key, Generation>,
    /// The reads in flight. A change of the offset voids a read.
    in_flight: BTreeMap<RequestId, Option<(Key, Generation)>>,
    /// The groups that may have obsolete rows.
    unswept: BTreeSet<SubscriptionId>,
}

impl Settled {
    pub(super) fn load(ctx: &TaskContext<'_>) -> Self {
        let mut settled = Self::default();
        let mut from = Vec::new();
        while let Some((key, _)) = ctx.scan_paged(SETTLED_PREFIX, &from).next() {
            // One row of each group is enough. No encoded number starts with 0xff.
            let id = parse_key(&key).map(|((id, _), _)| id);
            from = [&id.as_ref().map_or_else(|| key.to_vec(), prefix_of)[..], &[0xff]].concat();
            settled.unswept.extend(id);
        }
        settled
    }

    pub(super) fn get(
        key: &Key,
        vacancy: Vacancy,
        ctx: &TaskContext<'_>,
    ) -> Option<Option<CommittedOffset>> {
        let (generation, row) = decode(&ctx.read(&row_key(key))?)?;
        (vacancy == Some(generation)).then_some(row.commit)
    }

    /// Records what a cursor holds, or else removes the row. Returns `false` if the step is full.
    pub(super) fn put(
        key: &Key,
        row: &CommitRow,
        vacancy: Vacancy,
        ctx: &mut TaskContext<'_>,
    ) -> bool {
        let name = row_key(key);
        let old_bytes = ctx.read(&name).map(|old| old.len());
        if old_bytes.is_some() && is_planted("settled-offset-kept") {
            return true;
        }
        let has_room = ctx.paged(SETTLED_PREFIX).bytes < BYTES_MAX.get();
        let value = vacancy.map(|generation| wire::encode(&(generation, row)));
        match value.filter(|value| has_room || Some(value.len()) <= old_bytes) {
            Some(value) => ctx.put(&name, value).is_ok(),
            None => old_bytes.is_none() || ctx.delete(&name).is_ok(),
        }
    }

    /// Forgets an offset, because its cursor changes without the coordinator.
    pub(super) fn forget(&mut self, key: &Key, ctx: &mut TaskContext<'_>) {
        self.cancel_import(key);
        if ctx.read(&row_key(key)).is_some() {
            ctx.delete(&row_key(key)).expect("the offsets of one request fit a step");
        }
    }

    /// Schedules a read of a cursor. If it fails, the next request for the offset repeats it.
    pub(super) fn import(&mut self, key: Key, vacancy: Vacancy) {
        if let Some(generation) = vacancy
            && !QUEUED_MAX.is_reached(self.queued.len())
        {
            self.queued.insert(key, generation);
        }
    }

    pub(super) fn cancel_import(&mut self, key: &Key) {
        self.queued.remove(key);
        for read in self.in_flight.values_mut() {
            read.take_if(|(of, _)| of == key);
        }
    }

    pub(super) fn on_groups_changed<'a>(&mut self, ids: impl Iterator<Item = &'a SubscriptionId>) {
        self.unswept.extend(ids.cloned());
    }

    pub(super) fn on_response(&mut self, id: RequestId, of: &Response, ctx: &mut TaskContext<'_>) {
        if let Some(Some((key, generation))) = self.in_flight.remove(&id)
            && let Response::Command(response) = of
            && let CommandResponse::Offset(commit) = &**response
        {
            let row = CommitRow { view: ctx.view.version, commit: commit.clone() };
            if !is_obsolete(&key, &row, ctx.view) {
                Self::put(&key, &row, Some(generation), ctx);
            }
        }
    }

    pub(super) fn on_timer(&mut self, ctx: &mut TaskContext<'_>) {
        while self.in_flight.len() < IN_FLIGHT_MAX.get()
            && let Some((key, generation)) = self.queued.pop_first()
        {
            let request = request_for(&key, CursorAction::ReadOffset, ctx.view);
            if let Some(id) = request.and_then(|request| ctx.request(request)) {
                self.in_flight.insert(id, Some((key, generation)));
            }
        }
        let Some(id) = self.unswept.pop_first() else { return };
        let obsolete = ctx.scan_paged(&prefix_of(&id), &[]).filter(|(key, value)| {
            let row = parse_key(key).zip(decode(value));
            row.is_none_or(|(key, (_, row))| is_obsolete(&key, &row, ctx.view))
        });
        let keys: Vec<Vec<u8>> =
            obsolete.take(SWEPT_MAX.get()).map(|(key, _)| key.to_vec()).collect();
        if !keys.iter().all(|key| ctx.delete(key).is_ok()) || keys.len() == SWEPT_MAX.get() {
            self.unswept.insert(id);
        }
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        let imports = !self.queued.is_empty() && self.in_flight.len() < IN_FLIGHT_MAX.get();
        (imports || !self.unswept.is_empty()).then_some(Time(0))
    }
}

fn prefix_of(group: &SubscriptionId) -> Vec<u8> {
    [SETTLED_PREFIX, &wire::encode(group)].concat()
}

fn row_key(key: &Key) -> Vec<u8> {
    let (group, partition) = key;
    rows::key(SETTLED_PREFIX, group, partition.0)
}

fn parse_key(key: &[u8]) -> Option<(GroupId, PartitionId)> {
    rows::parse_key(SETTLED_PREFIX, key).map(|(group, id)| (group, PartitionId(id)))
}

fn decode(value: &[u8]) -> Option<(Generation, CommitRow)> {
    wire::decode(value).ok()
}
