//! The checkers of `--groups` plans: consumer groups, key range moves, atomic appends, compaction
//! and tasks. They compare what clients saw with the committed logs, which are rebuilt from the
//! disk writes.

mod batches;
mod committed_log;
mod consumption;
mod cursor_moves;
mod fences;
mod key_ranges;
mod pages;
mod tasks;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sprawl_core::broker::Shard;
use sprawl_core::broker::event::ShardEffect;
use sprawl_core::broker::log::Record;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::topic::Routing;
use sprawl_core::ids::{Offset, PartitionId, TopicName};
use sprawl_core::tasks::TaskHost;

use batches::BatchChecker;
pub(crate) use batches::BatchTag;
pub(crate) use committed_log::CommittedLogs;
pub(crate) use consumption::{Consumption, Exchange, KeyOrder, Pull};
pub(crate) use cursor_moves::CursorMoves;
pub(crate) use fences::Fences;
pub(crate) use key_ranges::KeyedLog;
pub(crate) use pages::{check_page, newest_offsets, undeleted_offsets};
pub(crate) use tasks::TaskChecker;

use super::Findings;

/// The topic that grows, splits and merges.
pub(crate) const KEYED_TOPIC: &str = "groups.keyed";
/// The topic of atomic appends.
pub(crate) const BATCH_TOPIC: &str = "groups.batches";
/// The compacted topic.
pub(crate) const TABLE_TOPIC: &str = "groups.table";

/// The position of a message.
pub(crate) type Position = (PartitionId, Offset);

/// The checkers of a run. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct GroupChecks(Arc<Mutex<GroupHistory>>);

/// The state behind [`GroupChecks`].
#[derive(Default)]
pub(crate) struct GroupHistory {
    view: Arc<View>,
    pub(crate) logs: CommittedLogs,
    pub(crate) keyed: KeyedLog,
    pub(crate) batches: BatchChecker,
    pub(crate) tasks: TaskChecker,
    /// The deliveries and acknowledgements of each subscription and group.
    pub(crate) consumers: BTreeMap<&'static str, Consumption>,
    /// The generations and owners of each group.
    pub(crate) fences: BTreeMap<&'static str, Fences>,
    /// The commits and resets of the one group that has any.
    pub(crate) moves: CursorMoves,
}

/// Whether the committed log of a topic is recorded.
pub(crate) fn is_checked(topic: &TopicName) -> bool {
    topic.is_internal() || [KEYED_TOPIC, BATCH_TOPIC, TABLE_TOPIC].contains(&topic.as_str())
}

impl GroupChecks {
    pub(crate) fn lock(&self) -> MutexGuard<'_, GroupHistory> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl GroupHistory {
    /// Checks a metadata view that is newer than all earlier ones.
    pub(crate) fn on_view(&mut self, view: &Arc<View>, findings: &Findings) {
        if let Some(topic) = view.topics.keys().find(|topic| topic.as_str() == KEYED_TOPIC) {
            let numbers = 0..view.topics[topic].partitions.len() as u32;
            match view.settings.routing(topic) {
                Routing::Range => {
                    let ranges = numbers.map(|number| view.key_ranges(topic, number)).collect();
                    self.keyed.on_ranges(ranges, view.settings.range_moves(topic), findings);
                }
                Routing::Modulo => self.keyed.on_modulo_moves(view.settings.range_moves(topic)),
            }
        }
        self.view = view.clone();
    }

    /// Records a shard's writes, and checks the entries that it is the first to commit.
    pub(crate) fn on_shard_step(
        &mut self,
        shard: &Shard,
        effects: &[ShardEffect],
        findings: &Findings,
    ) {
        let view = self.view.clone();
        let checked = |id| view.partitions.get(&id).filter(|one| is_checked(&one.topic));
        for effect in effects {
            if let ShardEffect::Store(store) = effect
                && checked(store.partition).is_some()
            {
                self.logs.on_write(store.partition, &store.records);
                let last = store.records.last().filter(|it| !is_repair(shard, store.partition, it));
                batches::check_boundary("a disk write", last, findings);
            }
        }
        for replica in shard.touched() {
            let Some(partition) = checked(replica.id()) else { continue };
            let epoch_at = |index| replica.epoch_at(index);
            let committed = self.logs.advance(partition.id, replica.commit(), epoch_at, findings);
            batches::check_boundary("the commit index", committed.last(), findings);
            for record in &committed {
                self.on_commit(&partition.topic, partition.id, partition.number, record, findings);
            }
        }
    }

    fn on_commit(
        &mut self,
        topic: &TopicName,
        id: PartitionId,
        number: u32,
        record: &Record,
        findings: &Findings,
    ) {
        match topic.as_str() {
            KEYED_TOPIC => self.keyed.on_commit(id, number, record, findings),
            BATCH_TOPIC => self.batches.on_commit(id, record, findings),
            _ if topic.is_internal() => tasks::check_writer(id, record, findings),
            _ => {}
        }
    }

    /// Checks the tables of a node's tasks.
    pub(crate) fn on_task_step(&mut self, host: &TaskHost, findings: &Findings) {
        for task in host.tasks() {
            // The log of a deleted topic is no longer recorded, but a leader with an older view may
            // still commit to it.
            if !self.view.partitions.contains_key(&task.partition) {
                continue;
            }
            let whole = || host.whole_table(task.partition).expect("a loaded task");
            self.tasks.on_step(task, whole, self.logs.messages(task.partition), findings);
        }
    }
}

/// Whether a written entry replaces one that the log already has, with the rest of its batch.
fn is_repair(shard: &Shard, of: PartitionId, entry: &Record) -> bool {
    let index = entry.header().index;
    shard.partitions().stored_entries(of, index).is_some_and(|stored| stored.start == index)
        || shard.touched().any(|replica| replica.id() == of && replica.damaged().is_some())
}
