//! Fetches, checks and writes the entries that fill a hole.

use std::time::Duration;

use bytes::Bytes;

use super::{Pass, SINGLE_ENTRY, Step, consecutive};
use crate::broker::log::{Record, WriteBatch};
use crate::broker::replication::message::{APPEND_BYTES_MAX, ReplicaMessage};
use crate::broker::replication::{Action, Replication, ReplicationContext};
use crate::ids::{DiskId, EntryIndex};
use crate::marks::rare_branch;
use crate::small_limits::Limit;
use crate::zoo::is_planted;

/// The time that a replica has to respond. It grows with the pause between passes.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// The time without a leader after which a suspended replica takes entries without a proof.
const TRUST_AFTER: Duration = Duration::from_secs(10);
/// The size of the second request within a hole. Each further one is four times as large.
const SECOND_REQUEST_BYTES: usize = 4 << 10;
/// The most substitutes in one write.
const SUBSTITUTES_MAX: usize = 4_096;

impl Replication {
    /// The other replicas whose nodes are still in the cluster.
    pub(super) fn other_replicas(&self, ctx: &ReplicationContext<'_>) -> Vec<DiskId> {
        let replicas = ctx.view.partitions.get(&self.id).into_iter().flat_map(|it| &it.replicas);
        let is_other = |disk: &DiskId| *disk != self.me.0 && ctx.view.nodes.contains_key(disk);
        replicas.copied().filter(is_other).collect()
    }

    /// Takes the entry that a pass visits from memory, or asks the other replicas in turn.
    pub(super) fn request_patch(&mut self, mut pass: Box<Pass>, ctx: &mut ReplicationContext<'_>) {
        let cached = ctx.replica.cache.entries(pass.index, SINGLE_ENTRY).unwrap_or_default();
        if let Some(record) = cached.into_iter().next() {
            ctx.images.repairs.copied += 1;
            return self.write_patch(pass, vec![record], ctx);
        }
        let mut sources = self.other_replicas(ctx);
        sources.retain(|disk| !pass.silent.contains(disk));
        if is_planted("repair-asks-only-the-leader") {
            let leader = ctx.view.partitions.get(&self.id).and_then(|it| it.led_by());
            sources.retain(|disk| Some(*disk) == leader);
        }
        if sources.is_empty() && ctx.replica.is_suspended() {
            // No replica is left to ask about any hole, so only an accepted loss can fill one.
            let holes = &mut ctx.replica.holes;
            holes.mark_unavailable(pass.index..EntryIndex(u64::MAX));
            let accepted = self.repair.accepted.iter().filter_map(|gap| {
                let hole = holes.next_from(gap.indexes.start.max(pass.index));
                hole.filter(|index| gap.indexes.contains(index))
            });
            match accepted.min().filter(|_| pass.silent.is_empty()) {
                Some(index) => pass.index = index,
                None => return self.finish_pass(*pass, ctx),
            }
        }
        let bytes = match pass.streak.checked_sub(1) {
            // Later entries may be needed as a proof.
            _ if ctx.replica.is_suspended() => APPEND_BYTES_MAX,
            Some(doublings) => APPEND_BYTES_MAX
                .min(Limit::RepairRequestBytes.get(SECOND_REQUEST_BYTES) << (2 * doublings.min(8))),
            None => SINGLE_ENTRY,
        };
        // The last request goes first. A source with other damage in the same atomic batch can
        // still supply the single entry.
        sources.sort_by_key(|disk| ctx.view.is_up(*disk));
        let mut requests: Vec<_> =
            sources.into_iter().flat_map(|to| [(to, SINGLE_ENTRY), (to, bytes)]).collect();
        requests.dedup();
        self.send_request(pass, requests, ctx);
    }

    fn send_request(
        &mut self,
        mut pass: Box<Pass>,
        requests: Vec<(DiskId, usize)>,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let from = pass.index;
        let Some(&(to, bytes)) = requests.last() else {
            let gap = self.repair.accepted.iter().find(|gap| gap.indexes.contains(&from));
            let records = gap.filter(|_| pass.silent.is_empty()).into_iter().flat_map(|gap| {
                let indexes = (from.0..gap.indexes.end.0).map(EntryIndex);
                let holes = indexes.take_while(|index| ctx.replica.holes.is_unavailable(*index));
                holes
                    .take(Limit::Substitutes.get(SUBSTITUTES_MAX))
                    .map(|index| ctx.replica.substitute(gap, index))
            });
            let records: Vec<Record> = records.collect();
            ctx.images.repairs.given_up += records.len() as u64;
            return match records.is_empty() {
                true => self.on_unavailable(pass, ctx),
                false => self.write_patch(pass, records, ctx),
            };
        };
        let message = ReplicaMessage::Lacks { from, bytes_max: bytes as u32 };
        ctx.duties.push(Action::Send { partition: self.id, to, message });
        let patience = if ctx.view.is_up(to) { self.repair.retry.1 } else { Duration::ZERO };
        pass.step = Step::Asking { requests, deadline: ctx.now + RESPONSE_TIMEOUT + patience };
        self.repair.pass = Some(pass);
    }

    pub(super) fn on_request_timeout(
        &mut self,
        mut pass: Box<Pass>,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let mut requests = take_requests(&mut pass);
        pass.silent.extend(requests.last().map(|(to, _)| *to));
        requests.retain(|(to, _)| !pass.silent.contains(to));
        self.send_request(pass, requests, ctx);
    }

    /// Whether a pass waits for this replica's entries from `from` on.
    pub(in super::super) fn awaits_patch(&self, source: DiskId, from: EntryIndex) -> bool {
        self.repair.pass.as_ref().is_some_and(|pass| {
            matches!(&pass.step, Step::Asking { requests, .. }
                if pass.index == from && requests.last().is_some_and(|(to, _)| *to == source))
        })
    }

    /// Handles the response for which `awaits_patch` holds.
    pub(in super::super) fn on_patch(
        &mut self,
        source: DiskId,
        entries: Vec<Bytes>,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let Some(mut pass) = self.repair.pass.take() else { return };
        let mut requests = take_requests(&mut pass);
        let opened = entries.into_iter().map_while(|bytes| Record::open(self.id, bytes).ok());
        let mut records = consecutive(pass.index, opened);
        records.truncate(self.count_originals(source, &records, ctx));
        if records.is_empty() {
            requests.pop();
            return self.send_request(pass, requests, ctx);
        }
        ctx.images.repairs.copied += records.len() as u64;
        self.write_patch(pass, records, ctx);
    }

    /// Returns how many of these consecutive entries are the ones that this log has lost. The
    /// source may hold the entries of a deposed leader at the same indexes.
    fn count_originals(
        &self,
        source: DiskId,
        records: &[Record],
        ctx: &ReplicationContext<'_>,
    ) -> usize {
        let replica = &*ctx.replica;
        let member = ctx.view.partitions.get(&self.id).and_then(|it| it.member(source));
        let is_known = |record: &&Record| {
            let header = record.header();
            let is_wanted = replica.stores(header.index) || replica.holes.contains(header.index);
            is_wanted
                && match replica.epoch_at(header.index) {
                    Some(epoch) => epoch == header.epoch,
                    // The epoch is too old to be remembered.
                    None if header.index <= replica.commit() => {
                        member.is_some_and(|member| member.holds_committed())
                    }
                    None => false,
                }
        };
        let known = records.iter().take_while(is_known).count();
        let Some(recovery) = &replica.suspended else { return known };
        // If all replicas are suspended, there may be no proof. An ISR member's entry is right if
        // it was committed, and the alternative is to give it up.
        let is_trusted = self.repair.leaderless_since.is_some_and(|it| it + TRUST_AFTER <= ctx.now)
            && member.is_some_and(|member| member.holds_committed())
            && records.first().is_some_and(|first| recovery.fits(first));
        known.max(recovery.proven(records, self.repair.stored_epoch)).max(is_trusted.into())
    }

    fn write_patch(
        &mut self,
        mut pass: Box<Pass>,
        records: Vec<Record>,
        ctx: &mut ReplicationContext<'_>,
    ) {
        rare_branch("entry-repaired", Some(self.id));
        pass.close_run(records.first().map(Record::header), ctx.replica);
        let cut_after = is_planted("repair-erases-the-rest").then(|| EntryIndex(pass.index.0 - 1));
        let batch = WriteBatch { cut_after, ..WriteBatch::of(self.id) };
        pass.step = Step::Writing(self.write(batch, records.clone(), ctx), records);
        self.repair.pass = Some(pass);
    }

    /// Whether the write with this number replaces entries, and so adds none to the log.
    pub(crate) fn is_patch(&self, number: u64) -> bool {
        let step = self.repair.pass.as_ref().map(|pass| &pass.step);
        matches!(step, Some(Step::Writing(own, _)) if *own == number)
    }

    /// Continues the pass if its patch is among the writes up to `number`.
    pub(in super::super) fn on_patch_stored(
        &mut self,
        number: u64,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let is_done =
            |pass: &mut Box<Pass>| matches!(pass.step, Step::Writing(own, _) if own <= number);
        let Some(mut pass) = self.repair.pass.take_if(is_done) else { return };
        if let Step::Writing(_, records) = &pass.step {
            let end = EntryIndex(pass.index.0 + records.len() as u64);
            ctx.replica.holes.remove(pass.index..end);
            ctx.replica.suspended.iter_mut().for_each(|recovery| recovery.supply(records));
            (pass.index, pass.streak) = (end, pass.streak.saturating_add(1));
        }
        self.repair.retry.1 /= 2;
        self.visit_next(pass, ctx);
    }
}

fn take_requests(pass: &mut Pass) -> Vec<(DiskId, usize)> {
    if let Step::Asking { requests, .. } = &mut pass.step {
        std::mem::take(requests)
    } else {
        Vec::new()
    }
}
