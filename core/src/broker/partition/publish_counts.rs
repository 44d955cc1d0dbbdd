//! Counts messages as published when they commit.
//!
//! The responses cannot serve for this: a topic's durability level may allow one before the commit,
//! and an entry may commit after its request has timed out.

use std::collections::VecDeque;

use super::partition_log::PartitionLog;
use crate::broker::context::Context;
use crate::broker::log::{Header, Record};
use crate::broker::replication::message::EntryId;

/// This node's appends that have not committed, in log order. Each has an entry of its own, so the
/// limit on uncommitted bytes bounds them.
#[derive(Debug, Default)]
pub(super) struct UncountedAppends(VecDeque<UncountedAppend>);

#[derive(Debug)]
struct UncountedAppend {
    last: EntryId,
    messages: u64,
    bytes: usize,
}

impl UncountedAppends {
    pub(super) fn shrink_to_fit(&mut self) {
        self.0.shrink_to_fit();
    }

    /// Remembers the number and the payload size of the messages in newly appended `records`.
    pub(super) fn push(&mut self, records: &[Record], messages: u64, bytes: usize) {
        let Some(record) = records.last() else { return };
        let Header { index, epoch, .. } = *record.header();
        // These are from an earlier leader epoch, and their entries have been truncated.
        while self.0.back().is_some_and(|append| append.last.index >= index) {
            self.0.pop_back();
        }
        self.0.push_back(UncountedAppend { last: EntryId { epoch, index }, messages, bytes });
    }
}

impl PartitionLog {
    /// Counts the appends that have committed, and drops those that another leader has replaced.
    pub(super) fn count_published(&mut self, ctx: &mut Context<'_>) {
        let commit = self.replica.commit();
        while let Some(append) = self.uncounted.0.pop_front_if(|it| it.last.index <= commit) {
            let UncountedAppend { last, messages, bytes } = append;
            if self.replica.epoch_at(last.index) == Some(last.epoch) {
                ctx.counters().published += messages;
                ctx.counters().published_bytes += bytes as u64;
                ctx.meter(|meter| meter.on_published(self.view.id, messages, bytes));
            }
        }
    }
}
